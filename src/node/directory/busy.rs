//! Makes a start wait while another start or a stop is under way in the same directory.

use std::path::{Path, PathBuf};

use parking_lot::{Condvar, Mutex};

use crate::net::fork::PerProcess;

/// The directories in which a start or a stop is in progress. A second start in the same directory waits and then
/// attaches; a hanging disk blocks no start elsewhere.
static BUSY: PerProcess<Mutex<Vec<PathBuf>>> = PerProcess::new();
static ENDED: PerProcess<Condvar> = PerProcess::new();

/// An in-process lock on a directory. Other starts in that directory wait until the guard is dropped.
pub(crate) struct DirectoryGuard(PathBuf);

impl DirectoryGuard {
    /// Waits until the directory is free, and takes it. Returns None if `unwanted` becomes true first.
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

    /// Takes the directory for a stop, without waiting and without using the disk. `dir` must be canonical.
    pub(crate) fn take(dir: &Path) -> Self {
        BUSY.get().lock().push(dir.to_owned());
        Self(dir.to_owned())
    }

    /// Wakes the waiting starts, so that they check whether they were cancelled.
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
    let real = dir.canonicalize().ok().or_else(through_parent);
    real.unwrap_or_else(|| dir.to_owned())
}
