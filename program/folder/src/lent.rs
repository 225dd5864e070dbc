//! Temporary files without a name, which programs get in place of a placeholder.
//!
//! Each descriptor that is handed out holds a shared lock. So the kernel tells when the last one is closed, in whatever process.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Mutex;

use dqlitepy_base::failure::{Failure, Result};

use crate::host::lock;
use crate::protocol::RECORD_LOCKS;
use crate::refusal::Answer;

pub(crate) struct Lent(pub(crate) File);

/// Returns an id that no earlier `run` has used, because a program may keep a file over a restart.
pub(crate) fn new_id() -> Result<u64> {
    let random = ring::rand::generate(&ring::rand::SystemRandom::new());
    Ok(u64::from_le_bytes(
        random
            .map_err(|_| Failure::new("the system gives no random numbers"))?
            .expose(),
    ))
}

/// An empty file for each path that programs lock with `fcntl`. Such a lock on a source would pass for that of a local SQLite.
#[derive(Default)]
pub(crate) struct RecordLocks(Mutex<BTreeMap<String, Lent>>);

impl RecordLocks {
    pub(crate) fn lend(&self, directory: &Path, path: &str) -> Answer<File> {
        let mut files = lock(&self.0);
        files.retain(|_, file| !file.is_returned());
        let file = files
            .remove(path)
            .map_or_else(|| Lent::create(&directory.join(RECORD_LOCKS)), Ok)?;
        let lent = file.lend(File::options().read(true).write(true));
        files.insert(path.to_owned(), file);
        Ok(lent?)
    }
}

impl Lent {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(path)?;
        fs::remove_file(path).map(|()| Self(file))
    }

    pub(crate) fn lend(&self, options: &OpenOptions) -> io::Result<File> {
        let file = options.open(format!("/proc/self/fd/{}", self.0.as_raw_fd()))?;
        file.try_lock_shared()?;
        Ok(file)
    }

    pub(crate) fn is_returned(&self) -> bool {
        self.0.try_lock().is_ok()
    }

    pub(crate) fn await_return(&self) {
        while self
            .0
            .lock()
            .is_err_and(|error| error.kind() == io::ErrorKind::Interrupted)
        {}
    }
}
