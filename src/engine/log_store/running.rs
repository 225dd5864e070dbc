//! Lets a node's other threads reach its running log store. They know only the directory's path.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use rustix::fs::{CWD, StatxFlags, statx};
use rustix::io::Errno;

use crate::fork::PerProcess;
use crate::raft_log::{Disk, LogStore};
use crate::store::Store;

static LOGS: PerProcess<Mutex<Vec<Weak<RunningLog>>>> = PerProcess::new();

pub(crate) struct RunningLog {
    dir: PathBuf,
    disk: Arc<dyn Disk>,
    pub(crate) store: Arc<LogStore>,
    /// The page store, whose thread watches the log's files too.
    pub(crate) pages: OnceLock<Weak<Store>>,
    /// What the node has last written to the file `starts`. The lock is held during that write.
    pub(in crate::engine) starts: Mutex<Option<Vec<u8>>>,
    has_written: AtomicBool,
    /// The directory's change time before the last write.
    changed: Mutex<Option<(i64, u32)>>,
}

impl RunningLog {
    pub(super) fn register(dir: &Path, disk: Arc<dyn Disk>, store: Arc<LogStore>) -> Arc<Self> {
        let log = Arc::new(Self {
            dir: dir.to_owned(),
            disk,
            store,
            pages: OnceLock::new(),
            starts: Mutex::new(None),
            has_written: AtomicBool::new(false),
            changed: Mutex::new(None),
        });
        let mut logs = LOGS.get().lock();
        logs.retain(|it| it.strong_count() > 0);
        logs.push(Arc::downgrade(&log));
        log
    }

    /// Returns the running log of the directory. A failed node's log is never freed, so the newest log is chosen.
    pub(crate) fn of(dir: &Path) -> Option<Arc<Self>> {
        LOGS.get()
            .lock()
            .iter()
            .filter_map(Weak::upgrade)
            .rfind(|it| it.dir == dir)
    }

    /// Fails if the files are no longer this node's.
    pub(crate) fn may_change(&self) -> io::Result<()> {
        self.disk.may_change()
    }

    /// Wakes the thread that watches the files.
    pub(crate) fn wake(&self) {
        self.pages.get().and_then(Weak::upgrade).inspect(|pages| pages.wake());
    }

    /// Updates `LogStore::has_lost_files` before a write. Makes one system call while the directory's names stay the same.
    pub(super) fn notice_removals(&self) {
        let examine = |path: &Path, wanted| statx(CWD, path, super::directory::DONT_SYNC, wanted);
        let changed = examine(&self.dir, StatxFlags::CTIME)
            .ok()
            .map(|it| (it.stx_ctime.tv_sec, it.stx_ctime.tv_nsec));
        if self.store.has_lost_files() || std::mem::replace(&mut *self.changed.lock(), changed) == changed {
            return;
        }
        let is_gone = |name: &str| matches!(examine(&self.dir.join(name), StatxFlags::empty()), Err(Errno::NOENT));
        if self.store.any_recent_file(is_gone) && self.may_change().is_ok() {
            // The event loop may wait for the disk here, but only after another program's removal. An error proves no loss.
            let _ = self.store.survey(&*self.disk, || self.disk.list());
        }
    }

    pub(super) fn note_write(&self) {
        if !self.has_written.swap(true, Relaxed) {
            self.wake();
        }
    }

    pub(crate) fn has_written(&self) -> bool {
        self.has_written.load(Relaxed)
    }

    pub(crate) fn forget_writes(&self) {
        self.has_written.store(false, Relaxed);
    }
}
