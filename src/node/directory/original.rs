//! Tells a node's own directory from a copy of it. A copy has the same ids and members, so it would lead to the original cluster.

use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlitepy_common::directory::has_service_run_in;
use dqlitepy_os::flock;

use crate::node::directory::claims::Claims;
use crate::node::directory::files;

/// Returns true if a node runs in this very directory, or a service has run there since the host's boot.
pub(super) fn is_proven(dir: &Path) -> bool {
    // Ignore the lock of a node that is still starting, because a start in a copy also holds it briefly before it fails.
    let is_starting = || File::open(dir).is_ok_and(|dir| Claims(dir).sees_loading());
    has_service_run_in(dir) || (is_locked(dir) && !is_starting() && is_locked(dir))
}

fn is_locked(dir: &Path) -> bool {
    let lock = dir.join(files::LOCK);
    // A copy of hard links shares the file, so its lock does not tell in which directory the node runs.
    let is_own = lock.metadata().is_ok_and(|it| it.nlink() == 1);
    is_own && flock::is_held(&lock)
}
