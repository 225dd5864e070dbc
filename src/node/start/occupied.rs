//! Detects a node that runs on a data directory without locking it, as engines before 1.16.5 do (go-dqlite of Debian 12).

use std::fs::{self, File, Metadata};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixStream};
use std::path::Path;
use std::time::{Duration, Instant};

use crate::client::{Conn, Member, members};
use crate::error::Result;
use crate::net::sys;
use crate::net::{Address, Stream};
use crate::node::config::Config;
use crate::node::directory::files::{self, Entry};

/// The timeout for connecting to the address in info.yaml, which may be unreachable if the directory is a copy.
const CONNECT: Duration = Duration::from_millis(300);

/// The timeout for a listening process to report its members. It is generous, so that a busy node is not mistaken for an absent
/// one.
const ANSWER: Duration = Duration::from_secs(5);

/// Fails if another node is running on the data directory. `known` is the content of info.yaml. Changes nothing.
pub(crate) fn check(config: &Config, known: Option<&Entry>) -> Result<()> {
    let dir = &config.dir;
    let is_asked = !files::has_lock_file(dir);
    if dir.exists() && (has_open_log(dir)? || known.is_some_and(|known| is_asked && answers(known, config))) {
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

/// Returns true if this process has the segment open. A failed node never closes its log, but its directory may be used
/// again.
fn is_open_here(segment: &File) -> bool {
    let file_of = |found: Metadata| (found.dev(), found.ino());
    let (Ok(wanted), Ok(own)) = (segment.metadata().map(file_of), fs::read_dir("/proc/self/fd")) else {
        return true;
    };
    let files = own.flatten().filter_map(|entry| fs::metadata(entry.path()).ok());
    // Once for `segment` itself.
    files.map(file_of).filter(|file| *file == wanted).count() > 1
}

/// Returns true if the node described by info.yaml answers. This detects an idle follower without open segments. Call it only if
/// no newer engine has used the directory, because the address may otherwise belong to another member. With TLS, go-dqlite's
/// engine listens on a Unix socket named after the node.
fn answers(known: &Entry, config: &Config) -> bool {
    let is_known = |member: &Member| (member.id, &member.address) == (known.id, &known.address);
    let lists_it = |stream: Stream| {
        members(&mut Conn::new(stream), Instant::now() + ANSWER).is_ok_and(|members| members.iter().any(is_known))
    };
    let local = SocketAddr::from_abstract_name(format!("dqlite-{}", known.id))
        .and_then(|name| UnixStream::connect_addr(&name))
        .is_ok_and(|stream| lists_it(Stream::from_unix(stream)));
    local
        || Address::parse_peer(&known.address, "address")
            .and_then(|address| Stream::connect(&address, config.tls.as_deref(), Instant::now() + CONNECT))
            .is_ok_and(lists_it)
}
