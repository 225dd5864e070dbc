//! Detects another node that is using the data directory without locking it. dqlite before 1.16.5, as in Debian 12's go-dqlite,
//! takes no lock.

use std::fs::{self, File, Metadata};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::client::{Conn, Member, ask_unless_absent, members, stall};
use crate::error::{Error, Kind, Result};
use crate::net::{Address, Stream};
use crate::node::config::Config;
use crate::node::directory::files::{self, Entry};
use crate::sys;

/// How long a running dqlite node may take to answer on its Unix socket. After that time it counts as stalled.
const ANSWER: Duration = Duration::from_secs(2);

/// Fails if another node is running on the data directory. `known` is the content of info.yaml. Changes nothing.
pub(crate) fn check(config: &Config, known: Option<&Entry>) -> Result<()> {
    let dir = &config.dir;
    if !dir.exists() {
        return Ok(());
    }
    let may_be_in_use = |error: Error| error.at(format!("data_dir {} may be in use", dir.display()));
    let asked = known.filter(|_| !files::has_lock_file(dir));
    if has_open_log(dir)? || asked.map_or(Ok(false), |known| answers(known, config).map_err(may_be_in_use))? {
        return Err(files::in_use(dir));
    }
    Ok(())
}

/// Returns true if another process has a log segment open for writing. A node keeps a segment open after its first write.
fn has_open_log(dir: &Path) -> Result<bool> {
    let names = files::list(dir)?;
    let mut segments = names.iter().filter(|name| files::is_open_segment(name));
    Ok(segments.any(|name| {
        File::open(dir.join(name)).is_ok_and(|segment| sys::has_writer(&segment) && !is_open_here(&segment))
    }))
}

/// Returns true if this process has the log segment open through a file descriptor other than `segment`. Such a descriptor does
/// not prove that the data directory is in use. It may be left over from a node that failed in this process, because a failed
/// node never closes its log.
fn is_open_here(segment: &File) -> bool {
    let file_of = |found: Metadata| (found.dev(), found.ino());
    let (Ok(wanted), Ok(own)) = (segment.metadata().map(file_of), fs::read_dir("/proc/self/fd")) else {
        return true;
    };
    let files = own.flatten().filter_map(|entry| fs::metadata(entry.path()).ok());
    // Once for `segment` itself.
    files.map(file_of).filter(|file| *file == wanted).count() > 1
}

/// Returns true if the node described by info.yaml (`known`) answers at its address, or on the Unix socket that go-dqlite opens
/// when it uses TLS. This detects an idle follower, which `has_open_log` misses.
///
/// Call it only if the directory has no lock file. If there is one, check the lock instead, because an answer may come from
/// another member that has taken over the address.
fn answers(known: &Entry, config: &Config) -> Result<bool> {
    let is_known = |member: &Member| (member.id, &member.address) == (known.id, &known.address);
    let name = format!("dqlite-{}", known.id);
    if let Ok(stream) = SocketAddr::from_abstract_name(&name).and_then(|name| UnixStream::connect_addr(&name)) {
        match members(&mut Conn::new(Stream::from_unix(stream)), Instant::now() + ANSWER) {
            Ok(listed) if listed.iter().any(is_known) => return Ok(true),
            Err(error) if error.kind() == Kind::Timeout => return Err(stall(format!("the socket @{name}"))),
            _ => {}
        }
    }
    let Ok(address) = Address::parse_peer(&known.address, "address") else {
        return Ok(false);
    };
    let listed = ask_unless_absent(&address, config.tls.as_deref(), members)?;
    Ok(listed.iter().flatten().any(is_known))
}
