//! Tracks the size of a node's databases and checks it against the node's memory limit.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::cgroup::Group;
use super::limit::{Refusal, SMALL_TRANSACTION, Usage};
use crate::fork::PerProcess;
use crate::log;

/// The interval at which the cgroup's limit is reread, because it can change while the process runs.
const READ_AGAIN: Duration = Duration::from_secs(1);

/// The node logs a warning when its databases reach this percentage of their maximum size. The memory limit determines that size.
const NEAR: u64 = 80;
/// The percentage that re-enables the size warning (see `NEAR`). The node warns again only after its databases have shrunk below
/// this percentage of their maximum size.
const FAR: u64 = 70;

/// The total size in bytes of the databases of all nodes in this process.
static ALL_DATA: PerProcess<AtomicU64> = PerProcess::new();

/// The bytes of the pages and SQLite connections with which sessions of this process answer reads themselves.
static READ_CACHES: PerProcess<AtomicU64> = PerProcess::new();

/// Records the size of those caches, which the nodes of this process subtract from their free memory.
pub fn set_read_caches(bytes: u64) {
    READ_CACHES.get().store(bytes, Relaxed);
}

pub struct Budget {
    address: String,
    set: Option<u64>,
    group: Option<Group>,
    /// The cgroup's limit, and when it was read.
    cgroup: Mutex<(Option<u64>, Instant)>,
    data: AtomicU64,
    /// The most memory that the databases may occupy if they are kept on disk (file mode), in bytes. None if they are kept
    /// entirely in memory.
    resident: Option<u64>,
    all_data: &'static AtomicU64,
    /// The index of the last log entry found on disk at startup. `admit_entry` treats entries up to this index as loaded from
    /// disk, and later ones as received from a leader. It is `u64::MAX` until loading has finished.
    last_stored: AtomicU64,
    warned: AtomicBool,
    refused_writes: AtomicU64,
}

/// A node's database size, memory limit and refused writes, as reported in the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Figures {
    pub data: u64,
    pub limit: Option<u64>,
    pub capacity: Option<u64>,
    pub refused_writes: u64,
}

impl Budget {
    /// Creates a node's budget. `set` is the user's limit in bytes; None selects the cgroup's limit.
    pub fn new(address: &str, set: Option<u64>) -> Self {
        Self::in_group(address, set, Group::of_process())
    }

    /// Creates a budget that also ignores the cgroup.
    pub fn unlimited() -> Self {
        Self::in_group("", None, None)
    }

    fn in_group(address: &str, set: Option<u64>, group: Option<Group>) -> Self {
        let limit = group.as_ref().and_then(|group| group.limit().ok()).flatten();
        Self {
            address: address.to_owned(),
            set,
            group,
            cgroup: Mutex::new((limit, Instant::now())),
            data: AtomicU64::new(0),
            resident: None,
            all_data: ALL_DATA.get(),
            last_stored: AtomicU64::new(u64::MAX),
            warned: AtomicBool::new(false),
            refused_writes: AtomicU64::new(0),
        }
    }

    /// Records that the databases are kept on disk. Their size is then unlimited, and they use at most `resident` bytes of
    /// memory.
    pub fn keep_data_in_files(&mut self, resident: u64) {
        self.resident = Some(resident);
        self.all_data.fetch_add(resident, Relaxed);
    }

    fn memory_of_data(&self) -> u64 {
        self.resident.unwrap_or_else(|| self.data())
    }

    fn usage(&self) -> Usage {
        let mut cgroup = self.cgroup.lock();
        if let Some(group) = &self.group
            && cgroup.1.elapsed() >= READ_AGAIN
        {
            *cgroup = (group.limit().unwrap_or(cgroup.0), Instant::now());
        }
        let data = self.memory_of_data();
        Usage {
            set: self.set,
            cgroup: cgroup.0,
            data,
            others: self.all_data.load(Relaxed).saturating_sub(data),
            caches: READ_CACHES.get().load(Relaxed),
        }
    }

    pub fn data(&self) -> u64 {
        self.data.load(Relaxed)
    }

    pub fn figures(&self) -> Figures {
        let usage = self.usage();
        Figures {
            data: self.data(),
            limit: usage.limit(),
            capacity: usage.capacity().filter(|_| self.resident.is_none()),
            refused_writes: self.refused_writes.load(Relaxed),
        }
    }

    /// Returns two sizes in bytes, each `u64::MAX` if unlimited. The first is how much the databases may still grow. The second
    /// is the memory left under the cgroup's limit, into which a transaction must fit (see `Room::transaction` in `pages`).
    pub fn room(&self) -> [u64; 2] {
        let usage = self.usage();
        let capacity = usage.capacity().filter(|_| self.resident.is_none());
        let growth = capacity.map_or(u64::MAX, |capacity| capacity.saturating_sub(usage.data));
        [growth, usage.room_in_cgroup().unwrap_or(u64::MAX)]
    }

    /// Returns the maximum bytes that the raft log may use in memory, or None if there is no limit.
    pub fn log_allowance(&self) -> Option<u64> {
        let cgroup = self.cgroup.lock().0;
        self.set.or(cgroup).map(|limit| limit / 16)
    }

    /// Records the size of all databases in bytes.
    pub fn set_data(&self, bytes: u64) {
        let before = self.data.swap(bytes, Relaxed);
        if before == bytes || self.resident.is_some() {
            return;
        }
        self.all_data.fetch_add(bytes.wrapping_sub(before), Relaxed);
        let usage = self.usage();
        let (Some(limit), Some(capacity)) = (usage.limit(), usage.capacity()) else {
            return;
        };
        if usage.data < capacity / 100 * FAR {
            self.warned.store(false, Relaxed);
        } else if usage.data >= capacity / 100 * NEAR && !self.warned.swap(true, Relaxed) {
            log::warn(format_args!(
                "the node at {} is near its memory limit of {} MiB: its databases have {} MiB, and writes cannot grow them beyond \
                 {} MiB. Delete data, raise the limit, or use file mode (--storage file)",
                self.address,
                limit >> 20,
                usage.data >> 20,
                capacity >> 20
            ));
        }
    }

    /// Records the last log index that was loaded at startup.
    pub fn started(&self, last_index: u64) {
        self.last_stored.store(last_index, Relaxed);
    }

    /// Checks on the leader whether a transaction fits into the memory limit. The transaction writes `written` bytes and grows
    /// its database by `growth` bytes.
    pub fn admit_write(&self, written: u64, growth: u64) -> Result<(), Refusal> {
        let growth = if self.resident.is_some() { 0 } else { growth };
        if growth == 0 && written <= SMALL_TRANSACTION {
            return Ok(());
        }
        self.usage().admit_write(written, growth).inspect_err(|_| {
            self.refused_writes.fetch_add(1, Relaxed);
        })
    }

    /// Returns the bytes that SQLite may allocate for statements, or None if there is no limit.
    pub fn statement_allowance(&self) -> Option<u64> {
        self.usage().statement_allowance()
    }

    /// Returns the error for a statement that exceeds `statement_allowance`.
    pub fn refuse_statement(&self) -> Refusal {
        self.usage().refuse_statement()
    }

    /// Returns the maximum bytes of old page versions that the node may keep for readers that use the SQLite extension, or None
    /// if there is no limit.
    pub fn undo_allowance(&self) -> Option<u64> {
        self.usage().undo_allowance()
    }

    /// Returns true if running reads may keep `kept` bytes of old page versions in memory. Otherwise logs a warning that the node
    /// is ending its oldest reads.
    pub fn admits_readers(&self, kept: u64) -> bool {
        let Err(refusal) = self.usage().admit_readers(kept) else {
            return true;
        };
        log::warn(format_args!(
            "the node at {} ends its oldest readers: {refusal}",
            self.address
        ));
        false
    }

    /// Checks whether there is enough memory to apply log entry `index`. The entry grows a database by `growth` bytes. This check
    /// is for entries received from a leader or loaded at startup, because this node did not check those as leader.
    pub fn admit_entry(&self, index: u64, growth: u64) -> Result<(), Refusal> {
        if self.resident.is_some() {
            return Ok(());
        }
        let usage = self.usage();
        let after = usage.data + growth;
        if index <= self.last_stored.load(Relaxed) {
            usage.admit_stored(after)
        } else {
            usage.admit_received(after, after)
        }
    }

    /// Checks whether a snapshot of `size` bytes from the leader fits into memory. The current databases count too, because they
    /// stay in memory until the whole snapshot has arrived.
    pub fn admit_snapshot(&self, size: u64) -> Result<(), Refusal> {
        let usage = self.usage();
        let after = self.resident.unwrap_or(size);
        usage.admit_received(after, usage.data.saturating_add(size))
    }

    /// Checks whether there is enough memory to fetch databases from a peer. `size` is their final size in bytes. During the
    /// transfer, the node's outdated pages occupy another `replaced` bytes.
    pub fn admit_fetched(&self, size: u64, replaced: u64) -> Result<(), Refusal> {
        match self.resident {
            Some(_) => Ok(()),
            None => self.usage().admit_received(size, size.saturating_add(replaced)),
        }
    }

    /// Returns the memory allowance for temporary data in bytes, or None if there is no limit. The old page versions kept for
    /// unfinished snapshots may use this amount. The log entries kept for lagging members may use the same amount again.
    pub fn spare(&self) -> Option<u64> {
        self.usage().spare()
    }

    /// Checks whether a snapshot of `size` bytes from the data directory fits into memory. Always succeeds once startup has
    /// finished.
    pub fn admit_stored_snapshot(&self, size: u64) -> Result<(), Refusal> {
        if self.last_stored.load(Relaxed) != u64::MAX || self.resident.is_some() {
            return Ok(());
        }
        self.usage().admit_stored(size)
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        self.all_data.fetch_sub(self.memory_of_data(), Relaxed);
    }
}
