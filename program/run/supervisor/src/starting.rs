//! The file `run.lock` in the data directory. `run` locks it while it starts, so that `run --attach` knows when to wait.
//!
//! The engine's own lock cannot tell that: it is taken late, and a process that tries it makes a start at that moment fail.

use std::fs::{File, OpenOptions, TryLockError};
use std::path::Path;

const FILE: &str = "run.lock";

/// Marks the directory until the result is dropped. Returns None for a faulty directory, which the node's start will explain.
pub(super) fn mark(directory: &Path) -> Option<File> {
    let file = options().create(true).open(directory.join(FILE)).ok()?;
    // Shared, because a second `run` must not wait here. The node's start refuses it.
    file.lock_shared().ok().map(|()| file)
}

/// May also return true while another process asks the same.
pub(super) fn is_marked(directory: &Path) -> bool {
    let file = options().open(directory.join(FILE));
    file.is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)))
}

fn options() -> OpenOptions {
    let mut options = OpenOptions::new();
    // NFS needs both for these locks.
    options.read(true).write(true);
    options
}
