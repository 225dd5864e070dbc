//! Lets a node's other threads reach its running log store. They know only the directory's path.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;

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
        });
        let mut logs = LOGS.get().lock();
        logs.retain(|it| it.strong_count() > 0);
        logs.push(Arc::downgrade(&log));
        log
    }

    /// A failed node is never freed, so the newest one counts.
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
