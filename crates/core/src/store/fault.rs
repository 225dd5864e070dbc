//! Defines the errors of the database storage (`Fault`), and the blocking modes of its operations (`Wait`).

use std::{fmt, io};

/// Whether a storage operation may block, and for what.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Wait {
    /// The operation fails with `Fault::WouldBlock` instead of waiting. The event loop uses this mode, and repeats such an
    /// operation on another thread.
    No,
    Disk,
    /// Like `Repair`, but only for a moment, because the operation holds up the event loop.
    BriefRepair,
    /// The operation may wait for the disk, and also for the repair of a damaged page.
    Repair,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    WouldBlock,
    NoMemory,
    /// The page with this number does not match its hash.
    DamagedPage(u32),
    /// An inner node of a page tree does not match its checksum.
    DamagedNode,
    /// A log entry does not match its seal.
    DamagedEntry,
    DiskFull,
    /// A write failed for another reason than a full disk.
    Write(String),
    /// A sync failed. The kernel may have dropped the data, so the file is never written again.
    Sync(String),
    /// A snapshot, a log entry or another member's answer is malformed. The text names the input.
    Malformed(&'static str),
    /// A limit or the store's state forbids the operation. The text says why.
    Refused(String),
    /// Another member could not be reached, or has refused a request.
    Peer(String),
}

pub type Result<T> = std::result::Result<T, Fault>;

impl Fault {
    pub fn of_write(error: &io::Error) -> Self {
        use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
        match error.kind() {
            StorageFull | QuotaExceeded | FileTooLarge => Self::DiskFull,
            _ => Self::Write(error.to_string()),
        }
    }
}

impl From<std::collections::TryReserveError> for Fault {
    fn from(_: std::collections::TryReserveError) -> Self {
        Self::NoMemory
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        const REMEDY: &str = "In a cluster, try again. Restart a lone node; if the error stays, restore a backup or use dqlitepy \
                              extract (docs/operating/faults.md)";
        match self {
            Self::WouldBlock => write!(out, "the page is not in memory"),
            Self::NoMemory => write!(out, "out of memory for pages"),
            Self::DamagedPage(number) => write!(
                out,
                "page {number} of the database is damaged on this node: it does not match its checksum. {REMEDY}"
            ),
            Self::DamagedNode => write!(
                out,
                "a block of the file `pages` is damaged on this node: it does not match its checksum. {REMEDY}"
            ),
            Self::DamagedEntry => write!(
                out,
                "a log entry does not match its checksum. Check this machine's memory, and start the node again, which reads the \
                 entry from its disk"
            ),
            Self::DiskFull => write!(
                out,
                "database or disk is full: the disk of the node's data directory has no room. Free some, drop a table, or delete \
                 rows in small steps; the node then continues by itself. VACUUM gives the space of deleted rows back. Under \
                 dqlitepy run, deleted files keep their space until dqlitepy folder purge"
            ),
            Self::Write(error) => write!(out, "writing pages to the data directory failed: {error}"),
            Self::Sync(error) => write!(
                out,
                "syncing the file `pages` failed: {error}. Check the disk, and start the node again"
            ),
            Self::Malformed(what) => write!(out, "{what} is malformed"),
            Self::Refused(why) | Self::Peer(why) => out.write_str(why),
        }
    }
}
