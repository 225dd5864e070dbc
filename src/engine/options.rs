//! Defines the settings for starting a node in dqlite's C code.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::extensions::Extensions;
use super::store::StorageMode;
use super::visit;
use crate::error::{Error, Result};
use crate::limits;
use crate::monitoring::Limits;

/// The settings for starting a node in dqlite's C code.
pub(crate) struct Options<'a> {
    pub(crate) id: u64,
    pub(crate) address: &'a str,
    pub(crate) dir: &'a Path,
    pub(crate) busy_timeout_ms: u32,
    /// The network latency from which dqlite derives its timeouts. None selects the default timeouts.
    pub(crate) network_latency_ms: Option<u32>,
    pub(crate) snapshot_compression: bool,
    /// When to take snapshots and how much log to keep. None selects dqlite's defaults.
    pub(crate) snapshots: Option<Snapshots>,
    pub(crate) block_size: Option<u32>,
    /// Whether requests from this process may run on the caller's thread instead of the event loop's (docs/internals/adr/0009).
    pub(crate) caller_threads: bool,
    pub(crate) failure_domain: u64,
    pub(crate) weight: u64,
    /// The memory limit in bytes. None selects the cgroup's limit.
    pub(crate) memory_limit: Option<u64>,
    /// The storage mode. None keeps the data directory's current mode.
    pub(crate) storage: Option<StorageMode>,
    /// Whether file mode packs the log. None keeps the data directory's format.
    pub(crate) packed_log: Option<bool>,
    /// Whether file mode sets space aside for a full disk.
    pub(crate) keeps_reserve: bool,
    /// Selects how this node catches up when it lags. If false, it receives a whole snapshot. If true, it fetches only the pages
    /// that differ from the leader's. The caller must then run a thread that takes jobs from `Storage::take_offer` and fetches the
    /// pages.
    pub(crate) fetches_pages: bool,
    pub(crate) early_locks: bool,
    pub(crate) strangers: visit::Limits,
    pub(crate) sessions: Limits,
    pub(crate) extensions: &'a Extensions,
    /// Why the node commits nothing, or an empty text. It can change while the node runs.
    pub(crate) write_refusal: Arc<Mutex<String>>,
}

/// Snapshot settings: the number of log entries between snapshots, and the number of entries to keep after taking a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Snapshots {
    pub(super) threshold: u32,
    pub(super) trailing: u32,
    pub(super) strategy: Trailing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trailing {
    /// A fixed retention: the log always keeps `Snapshots::trailing` entries after a snapshot.
    Static,
    /// The log keeps `Snapshots::trailing` entries after a snapshot, but fewer if their total size would exceed the snapshot's
    /// size.
    Dynamic,
}

impl fmt::Display for Snapshots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.threshold, self.trailing, self.strategy as u8)
    }
}

impl Snapshots {
    pub(crate) fn new(threshold: u32, trailing: u32, strategy: Trailing) -> Result<Self> {
        let why = if threshold == 0 {
            "a snapshot after every 0 entries cannot be taken; 1 is the least".to_owned()
        } else if trailing < limits::TRAILING {
            format!(
                "{trailing} entries behind a snapshot are too few; {} are the least",
                limits::TRAILING
            )
        } else if trailing < threshold {
            // If the newest snapshot cannot be read, the one before it and the log make up for it.
            format!(
                "{trailing} entries behind a snapshot do not reach back to the one before it, {threshold} entries ago"
            )
        } else {
            return Ok(Self {
                threshold,
                trailing,
                strategy,
            });
        };
        Err(Error::invalid(why))
    }
}
