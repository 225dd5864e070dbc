//! The inputs, outputs and phases of a view.

use std::time::Duration;

pub const PAGE_SIZE: usize = 4096;

pub type Result<T> = std::result::Result<T, Failure>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// Another writer has the lock.
    Busy,
    /// Another writer has committed since the snapshot.
    Outdated,
    /// A read came outside a transaction, as the kernel's read-ahead may.
    NoSnapshot,
    Full(String),
    /// The view does not allow or understand the call.
    Refused(String),
    /// The cluster or the disk has failed.
    Failed(String),
    /// SQLite would miss an error and give a wrong answer. Its process has to be killed before the call returns.
    Fatal(String),
}

impl Failure {
    pub(crate) fn unknown(what: &str) -> Self {
        Self::Refused(format!(
            "{what}, which the mount cannot replicate. What to do: keep the file local with --except; if a SQLite has done \
             this, report it with that SQLite's version"
        ))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    /// Differs from that of the view's last snapshot if the content may.
    pub version: u32,
    /// 0 if the database was never written. Its page 1 can still be read.
    pub pages: u32,
}

/// One connection to a replicated database.
pub trait Database {
    /// Takes a snapshot. With `wait`, first waits that long for the write lock in the leader's queue.
    fn begin(&mut self, wait: Option<Duration>) -> Result<Snapshot>;
    /// Like `begin` with `wait`, but the write lock yields to other writers until `lock` claims it.
    fn begin_guessing(&mut self, wait: Duration) -> Result<Snapshot>;
    /// Takes the write lock for the snapshot without waiting, unless it is held.
    fn lock(&mut self) -> Result<()>;
    /// Releases the write lock, and discards the written pages.
    fn unlock(&mut self);
    /// Releases the snapshot too.
    fn end(&mut self);
    /// Reads whole pages, which are numbered from 1.
    fn read(&mut self, first: u32, into: &mut [u8]) -> Result<()>;
    /// Adds a page to the transaction. Only the first commit of a database may have another size than `PAGE_SIZE`.
    fn write(&mut self, number: u32, page: &[u8]) -> Result<()>;
    /// Commits, and releases the write lock. Returns None if the pages were converted, so that the snapshot lacks them.
    fn commit(&mut self, pages: u32) -> Result<Option<Snapshot>>;
    /// Begins or ends `locking_mode=EXCLUSIVE`, in which no other view may write. Fails where that cannot be ensured.
    fn set_exclusive(&mut self, is_exclusive: bool) -> Result<()>;
}

/// Holds the bytes of a WAL. Unwritten bytes are zeros.
pub trait Spool {
    fn write(&mut self, at: u64, bytes: &[u8]) -> Result<()>;
    fn read(&self, at: u64, into: &mut [u8]) -> Result<()>;
    fn clear(&mut self);
}

/// The type of a record lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Lock {
    None,
    Shared,
    Exclusive,
}

/// What the kernel has to be told before the present call returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// Forget the content and the size of the database's file.
    DropCache,
    /// Put these bytes into the mapping of the `-shm` file.
    Store { at: u64, bytes: Vec<u8> },
}

/// Where a connection is in its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Idle,
    /// SQLite has the read lock and will find a new index header. It then unlocks, and locks again.
    Resetting,
    /// Between those two calls. The snapshot stays, or writers could starve the reader.
    Relocking,
    Reading,
    /// A SQLite with SQLITE_ENABLE_SETLK_TIMEOUT has taken the write lock before the read lock.
    Reserved,
    Writing,
    /// SQLite still has the write lock, and the cluster's is released.
    Committed,
    Failed,
    /// With `locking_mode=EXCLUSIVE` SQLite takes no locks, so the view keeps the cluster's.
    Exclusive,
}
