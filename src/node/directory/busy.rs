//! Lets only one node at a time start in a data directory. A node waits while another one is starting or stopping in that
//! directory.

use std::path::{Path, PathBuf};

use parking_lot::{Condvar, Mutex};

use crate::fork::PerProcess;

/// The data directories in which a node is starting or stopping. Locking is per directory, so that one hanging disk does not
/// block nodes on other disks.
static BUSY: PerProcess<Mutex<Vec<PathBuf>>> = PerProcess::new();
static ENDED: PerProcess<Condvar> = PerProcess::new();

/// An in-process lock on a data directory. No other node of this process can start in that directory until the guard is dropped.
pub(crate) struct DirectoryGuard(PathBuf);

impl DirectoryGuard {
    /// Waits until the directory is free, and locks it. Returns None if the cancellation check `unwanted` returns true first.
    pub(crate) fn wait(dir: &Path, unwanted: impl Fn() -> bool) -> Option<Self> {
        let dir = real(dir);
        let mut busy = BUSY.get().lock();
        while !unwanted() {
            if !busy.contains(&dir) {
                busy.push(dir.clone());
                return Some(Self(dir));
            }
            ENDED.get().wait(&mut busy);
        }
        None
    }

    /// Marks the directory as busy while a node stops. Neither waits nor accesses the disk, so `dir` must be canonical.
    pub(crate) fn take(dir: &Path) -> Self {
        BUSY.get().lock().push(dir.to_owned());
        Self(dir.to_owned())
    }

    pub(crate) fn is_taken(dir: &Path) -> bool {
        let dir = real(dir);
        BUSY.get().lock().contains(&dir)
    }

    /// Wakes all threads that wait to lock a data directory, so that each checks whether its node's startup was cancelled.
    pub(crate) fn wake_all() {
        drop(BUSY.get().lock());
        ENDED.get().notify_all();
    }
}

impl Drop for DirectoryGuard {
    fn drop(&mut self) {
        let mut busy = BUSY.get().lock();
        if let Some(at) = busy.iter().position(|dir| *dir == self.0) {
            busy.swap_remove(at);
        }
        ENDED.get().notify_all();
    }
}

/// Returns the canonical path of a directory whose last component may not exist yet.
fn real(dir: &Path) -> PathBuf {
    let through_parent = || Some(dir.parent()?.canonicalize().ok()?.join(dir.file_name()?));
    let real = dqlitepy_common::directory::resolve(dir).ok().or_else(through_parent);
    real.unwrap_or_else(|| dir.to_owned())
}
