//! Keeps the locks of `flock` in force when `run` puts another file at a path.
//!
//! Such a lock belongs to an inode. So the path's former file stays open as its *anchor* while a program uses it, and all later
//! locks of that path are taken on the anchor.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::host::lock;
use crate::plain::is_sqlite;
use crate::protocol::PLACEHOLDER_SIZE;
use crate::refusal::{Answer, Refusal};
use crate::users::open_files;

pub(crate) struct Flocks {
    root: PathBuf,
    anchors: Mutex<BTreeMap<String, Arc<File>>>,
}

/// Holds the lock of a program that has a snapshot or a replacement.
pub(crate) struct Holder {
    pub(crate) file: File,
    _anchor: Arc<File>,
}

impl Flocks {
    pub(crate) fn new(root: &Path) -> Self {
        Self {
            root: root.to_owned(),
            anchors: Mutex::default(),
        }
    }

    /// Returns a new holder for a path that has a placeholder or a source.
    pub(crate) fn holder(&self, relative: &str) -> Answer<Holder> {
        self.close_unused();
        let (mut anchors, path) = (lock(&self.anchors), self.root.join(relative));
        let file = open_regular(&path)?;
        if file.metadata()?.len() != PLACEHOLDER_SIZE && !is_sqlite(&path) {
            return Err(Refusal::restless());
        }
        let anchor = anchors.entry(relative.to_owned()).or_insert_with(|| Arc::new(file));
        Ok(Holder {
            file: File::open(format!("/proc/self/fd/{}", anchor.as_raw_fd()))?,
            _anchor: Arc::clone(anchor),
        })
    }

    /// Runs `replace`, which puts another file at the path where a plain folder would keep the inode.
    pub(crate) fn preserve<T>(&self, relative: &str, replace: impl FnOnce() -> T) -> T {
        let mut anchors = lock(&self.anchors);
        let (former, result) = (open_regular(&self.root.join(relative)), replace());
        if let Ok(former) = former {
            let known = anchors.get(relative);
            if known.is_none_or(|anchor| !is_locked(anchor) && is_locked(&former)) {
                anchors.insert(relative.to_owned(), Arc::new(former));
            }
            drop(anchors);
            self.close_unused();
        }
        result
    }

    /// Follows a rename, or without `to` a deletion. Without `from`, the new file comes from outside.
    pub(crate) fn rename(&self, from: Option<&str>, to: Option<&str>) {
        let mut anchors = lock(&self.anchors);
        let moved = from.and_then(|from| anchors.remove(from));
        if let Some(to) = to {
            anchors.remove(to);
            anchors.extend(moved.map(|anchor| (to.to_owned(), anchor)));
        }
    }

    pub(crate) fn is_locked(&self, relative: &str) -> bool {
        lock(&self.anchors).get(relative).is_some_and(|it| is_locked(it))
    }

    pub(crate) fn close_unused(&self) {
        let open = LazyCell::new(|| open_files(&self.root));
        // Programs reach a placeholder only through a holder, which spares the search.
        let is_open = |file: &File| {
            file.metadata()
                .is_ok_and(|it| it.len() != PLACEHOLDER_SIZE && open.contains(&(it.dev(), it.ino())))
        };
        lock(&self.anchors).retain(|_, it| Arc::strong_count(it) > 1 || is_open(it) || is_locked(it));
    }
}

pub(crate) fn open_regular(path: &Path) -> io::Result<File> {
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK)
        .open(path)?;
    match file.metadata()?.is_file() {
        true => Ok(file),
        false => Err(io::Error::from_raw_os_error(libc::EBUSY)),
    }
}

fn is_locked(file: &File) -> bool {
    let is_locked = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    let _ = file.unlock();
    is_locked
}
