//! Turns a data directory into what a client needs to reach its cluster and no other: the members' addresses, and the ids.

use std::fs::File;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_common::directory::resolve;
use parking_lot::Mutex;

use crate::client::{ClusterId, Expected, Identity, LockFile, Membership, ask_unless_absent, introduce};
use crate::error::{Error, Result};
use crate::fork::{Inherited, PerProcess};
use crate::limits;
use crate::net::Address;
use crate::node::directory::cluster_identity::{ClusterIdentity, parse_file};
use crate::node::directory::disk_probe::DiskProbe;
use crate::node::directory::files;
use crate::node::directory::inspect::addresses;
use crate::tls::Tls;

/// How long ids are used before the directory is read again.
const FRESH: Duration = Duration::from_millis(200);

/// The directories that this process or its parent was allowed to access when `note_opened` was called.
static OPENED: Inherited<Vec<PathBuf>> = Inherited::new();
static CHANGING: PerProcess<Mutex<()>> = PerProcess::new();

/// Returns a client's address list for a data directory, or for a file in the format of cluster.yaml.
pub(crate) fn list(path: &Path) -> Result<String> {
    // A symbolic link to cluster.yaml or info.yaml leads to the data directory. A file of another name may list any cluster.
    let file = resolve(path)
        .ok()
        .filter(|it| it.ends_with("cluster.yaml") || it.ends_with(files::INFO));
    let dir = file.as_deref().and_then(Path::parent).unwrap_or(path);
    check_id_is_readable(dir)?;
    let mut entries = addresses(path)?;
    if let Some(membership) = membership(dir) {
        entries.push(membership.to_string());
        entries.extend(resolve(dir).map(|dir| LockFile(dir.join(files::LOCK)).to_string()));
    }
    Ok(entries.join(","))
}

/// Fails if the directory may have an id that this process cannot learn. Its addresses alone could lead to any cluster.
fn check_id_is_readable(dir: &Path) -> Result<()> {
    let file = dir.join(files::CLUSTER_ID);
    let (cause, remedy) = match (file.try_exists(), files::read_checked(dir, files::CLUSTER_ID)) {
        (Err(error), _) if error.kind() != ErrorKind::PermissionDenied => return Ok(()),
        (_, Ok(text)) if text.as_deref().is_none_or(|it| parse_file(it).is_some()) => return Ok(()),
        // The directory's own node has the port then, and its status can report the file.
        _ if files::check_unlocked(dir).is_err() => return Ok(()),
        _ => match File::open(&file) {
            Err(error) => (error.to_string(), "run this as the file's owner"),
            Ok(_) => ("it is damaged".to_owned(), "start the node, or follow dqlitepy doctor"),
        },
    };
    Err(Error::internal(format!(
        "cannot read the cluster's id from {}: {cause}. Another cluster may have its addresses. What to do: {remedy}. Or name the \
         addresses instead, or set cluster_id in `open` or in a marker",
        file.display()
    )))
}

/// Returns true if the directory has the file `cluster-id`, even a damaged one.
pub(crate) fn has_id_file(dir: &Path) -> bool {
    dir.join(files::CLUSTER_ID).exists()
}

/// Returns None if the directory has no cluster id, like a new one or one of go-dqlite.
pub(crate) fn membership(dir: &Path) -> Option<Membership> {
    Some(Membership {
        cluster: ClusterIdentity::load(dir).id()?,
        node: files::load_info(dir).ok().flatten().map_or(0, |me| me.id),
    })
}

fn is_closed(dir: &Path) -> bool {
    File::open(dir.join(files::CLUSTER_ID)).is_err_and(|it| it.kind() == ErrorKind::PermissionDenied)
}

/// Lets this process and its children follow the directory after they have changed their user.
pub(crate) fn note_opened(dir: &Path) {
    let _changing = CHANGING.get().lock();
    let mut opened = OPENED.get().unwrap_or_default();
    if !opened.iter().any(|it| it == dir) && !is_closed(dir) {
        opened.push(dir.to_owned());
        OPENED.set(Some(opened));
    }
}

/// Fails if a client would have nothing but the addresses to find the directory's cluster, because it may not read the id.
pub(crate) fn check_access(dir: &Path, pinned: Option<ClusterId>) -> Result<()> {
    let was_opened = || OPENED.get().is_some_and(|all| all.iter().any(|it| it == dir));
    match pinned.is_none() && is_closed(dir) && !was_opened() {
        true => check_id_is_readable(dir),
        false => Ok(()),
    }
}

/// Expects the directory's current cluster. The last known id stays in use if the directory is deleted, or its disk hangs. A
/// process that cannot learn the id, such as a child that has changed its user, stays with the first cluster that it uses.
pub(crate) fn follow(dir: &Path) -> Expected {
    let last = Mutex::new((membership(dir), Instant::now()));
    let key = dir.to_string_lossy().into_owned();
    let (dir, disk) = (dir.to_owned(), DiskProbe::default());
    let stored = Box::new(Expected::Current(Arc::new(move || {
        let (known, read_at) = *last.lock();
        if known.is_some() && read_at.elapsed() < FRESH {
            return known;
        }
        let dir = dir.clone();
        let found = disk.within(limits::QUICK, move || membership(&dir)).flatten();
        let mut last = last.lock();
        *last = (found.or(last.0), Instant::now());
        last.0
    })));
    Expected::OrFirst { stored, key }
}

/// Returns true if the node at `address` proves that its cluster is unrelated to that of `dir`, even by a recovery. Node ids cannot
/// show this, because they are derived from addresses.
pub(crate) fn is_stranger(dir: &Path, address: &str, tls: Option<&Tls>) -> bool {
    let lineage = |it: Identity| [vec![it.id], it.recovered_from()].concat();
    let compare = || {
        let ours = lineage(ClusterIdentity::load(dir).get()?);
        let node = ask_unless_absent(&Address::parse_peer(address, "address").ok()?, tls, introduce).ok()??;
        Some(lineage(node.identity?).iter().all(|id| !ours.contains(id)))
    };
    compare().unwrap_or(false)
}
