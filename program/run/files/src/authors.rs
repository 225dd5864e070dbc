//! Decides who has made a local file differ: an operator, or the program and a power loss.
//!
//! The index and `run.busy` name the files that the program may have damaged. No clock can make one of those count as an edit.

use std::collections::HashSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlitepy_folder::lock;

use crate::busy::{ATTRIBUTES, ORDERED, WATCHED};
use crate::entry::{Known, SECOND, changed};
use crate::kinds::is_sqlite;
use crate::order::shape;
use crate::replica::Replica;
use crate::tree::{Place, parents};

/// Returns true if the last active host keeps what it has at a path, and stores it for all hosts.
pub(crate) fn is_edited(replica: &Replica, path: &Path, boot: i64) -> bool {
    let Ok(Some((place, found))) = replica.find(path) else {
        return false;
    };
    // Writes that bypass the mount have no notes. Placing a file changes the times of its directory, and the ctime of its other names.
    let is_recent = changed(&found) > boot && (changed(&found) < replica.started || shape(&found).1 > boot);
    let (index, is_busy) = (&replica.index, |key| lock(&replica.gate.order.busy).may_have(key));
    let may_be_damaged = |Known { entry, inode, .. }| {
        index.is_unflushed(path)
            || is_busy(inode)
            || parents(path).any(|above| index.get(above).is_some_and(|it| is_busy(it.inode)))
            || (is_busy(ATTRIBUTES) && replica.holds(path, &place, &found, &entry).unwrap_or(true))
    };
    is_recent && !(index.has_booted && index.get(path).map_or_else(|| is_busy(ORDERED), may_be_damaged))
}

/// Returns the stored files that the program was changing through the mount when this host lost its role, by their inodes.
/// The cluster has had all that was synced of them, unless it was restored or recovered since.
pub(crate) fn unsynced_files(replica: &Replica) -> HashSet<u64> {
    let (index, busy) = (&replica.index, lock(&replica.gate.order.busy));
    // A power loss may have kept the bytes of an edit, and lost its ctime.
    if index.has_booted || !busy.may_discard || busy.may_have(WATCHED) {
        return HashSet::new();
    }
    index.inodes().filter(|inode| busy.has(*inode)).collect()
}

/// Returns true for one of those files that nobody has touched afterwards. Only the ctime shows that, since `cp -p` sets the mtime.
pub(crate) fn has_only_unsynced_writes(replica: &Replica, path: &Path, place: &Place, found: &Metadata) -> bool {
    replica.unsynced.as_ref().is_some_and(|it| it.contains(&found.ino()))
        && replica.index.get(path).is_some_and(|it| it.inode == found.ino())
        && found.is_file()
        && lock(&replica.gate.order.busy).is_as_left(found)
        // A file that is about to be imported may have been synced to this disk only.
        && !is_sqlite(place, found)
}

pub(crate) fn boot_time() -> i64 {
    let status = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let seconds = status
        .lines()
        .find_map(|line| line.strip_prefix("btime ")?.parse::<i64>().ok());
    seconds.unwrap_or(i64::MAX).saturating_mul(SECOND)
}
