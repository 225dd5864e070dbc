//! Makes a start wait while another start or a stop is under way in the same directory.

use std::path::{Path, PathBuf};

use parking_lot::{Condvar, Mutex};

use crate::net::fork::PerProcess;

/// The directories in which a start or a stop is under way. Of two starts in the same one the second attaches to what the first
/// made; a node whose disk does not answer keeps no other from starting.
static BUSY: PerProcess<Mutex<Vec<PathBuf>>> = PerProcess::new();
static ENDED: PerProcess<Condvar> = PerProcess::new();

/// As long as it is there, a start in the same directory waits.
pub(crate) struct DirectoryGuard(PathBuf);

impl DirectoryGuard {
    /// None if it is not wanted any more.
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

    /// For a stop, which waits for nobody, and asks no disk for the real name: `dir` is that.
    pub(crate) fn take(dir: &Path) -> Self {
        BUSY.get().lock().push(dir.to_owned());
        Self(dir.to_owned())
    }

    /// Who waits looks whether it still does.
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

/// By whatever name it was given; the last part of it may not exist yet.
fn real(dir: &Path) -> PathBuf {
    let through_parent = || Some(dir.parent()?.canonicalize().ok()?.join(dir.file_name()?));
    let real = dir.canonicalize().ok().or_else(through_parent);
    real.unwrap_or_else(|| dir.to_owned())
}
