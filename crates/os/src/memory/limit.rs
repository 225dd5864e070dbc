//! Decides which data fits into a node's memory limit, without I/O.
//!
//! Two thresholds lie below the limit. A leader lets writes grow the databases up to the `capacity`. A member accepts replicated
//! data up to the higher `ceiling`, so it never fails on data from a leader with the same limit. The memory between the two
//! thresholds is for the transaction in progress. The memory above the ceiling is for the raft log and the application.

use std::fmt;

const MIB: u64 = 1 << 20;

/// The lowest memory limit that a user may set, in bytes.
pub(super) const LOWEST: u64 = 16 * MIB;

/// The limit value that means "unlimited" and turns all checks off.
const NONE: u64 = u64::MAX;

/// The number of copies of a transaction in memory: its pages, the log entry, and the log writer's buffer.
const COPIES: u64 = 3;

/// A transaction of up to this many bytes is always accepted if it does not grow the database. This lets users delete data in
/// small transactions when the memory limit has been reached.
pub(super) const SMALL_TRANSACTION: u64 = MIB;

fn capacity(limit: u64) -> u64 {
    limit - (80 * MIB + limit / 16).min(limit / 2)
}

fn ceiling(limit: u64) -> u64 {
    limit - (64 * MIB).min(limit / 4)
}

/// A node's memory limits and database sizes, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// The memory limit that the user has set. It overrides the cgroup's limit.
    pub(super) set: Option<u64>,
    pub(super) cgroup: Option<u64>,
    /// The total size of this node's databases.
    pub(super) data: u64,
    /// The total size of the databases of the process's other nodes, which share the cgroup.
    pub(super) others: u64,
    /// The caches of the process's sessions. They reduce only the free memory, because replicated data must never fail on them.
    pub(super) caches: u64,
}

/// An error for exceeding the memory limit. Its message tells the user what to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    what: Excess,
    limit: u64,
    is_set: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Excess {
    Growth,
    /// A transaction does not fit into the memory that is left beside the databases. Holds the databases' size in bytes.
    Transaction(u64),
    /// Data from the leader does not fit. The value is the number of bytes that the node would have to hold.
    Received(u64),
    Stored,
    /// A statement needs too much memory. The value is the number of bytes allowed for all statements together.
    Statement(u64),
    /// Too many old page versions are kept in memory for running reads. The value is their size in bytes.
    Readers(u64),
}

impl Usage {
    pub(super) fn limit(&self) -> Option<u64> {
        self.set.or(self.cgroup).filter(|limit| *limit != NONE)
    }

    /// The size to which writes may grow this node's databases.
    pub(super) fn capacity(&self) -> Option<u64> {
        let others = if self.set.is_some() { 0 } else { self.others };
        self.limit().map(|limit| capacity(limit).saturating_sub(others))
    }

    /// Checks on the leader whether a transaction fits into the memory limit. The transaction writes `written` bytes and grows
    /// its database by `growth` bytes.
    pub(super) fn admit_write(&self, written: u64, growth: u64) -> Result<(), Refusal> {
        if growth > 0 && self.capacity().is_some_and(|capacity| self.data + growth > capacity) {
            return Err(self.beyond_limit(Excess::Growth));
        }
        if written <= SMALL_TRANSACTION {
            return Ok(());
        }
        let after = self.data + growth;
        self.within_cgroup(after + COPIES * written, Excess::Transaction(after + self.others))
    }

    /// Checks whether data received from the leader fits into the memory limit. `after` is the size of the node's databases after
    /// the transfer, and `peak` is the most memory that they occupy during the transfer.
    pub(super) fn admit_received(&self, after: u64, peak: u64) -> Result<(), Refusal> {
        if self.set.is_some_and(|limit| after > ceiling(limit)) {
            return Err(self.beyond_limit(Excess::Received(after)));
        }
        self.within_cgroup(peak, Excess::Received(peak))
    }

    /// Checks whether the databases loaded from the node's own files fit into the cgroup's memory limit. `after` is their size in
    /// bytes. If the user has set a lower limit, it is ignored, because the node must start before the user can delete data.
    pub(super) fn admit_stored(&self, after: u64) -> Result<(), Refusal> {
        self.within_cgroup(after, Excess::Stored)
    }

    /// Returns the memory allowance for temporary data in bytes, or None (unlimited) without a cgroup limit. The old page
    /// versions kept for unfinished snapshots may use this amount. The log entries kept for lagging members may use the same
    /// amount again.
    pub(super) fn spare(&self) -> Option<u64> {
        let limit = self.cgroup.and(self.limit())?;
        Some((self.capacity()? + limit / 16).saturating_sub(self.data) / 2)
    }

    /// Returns the bytes that SQLite may allocate for all statements and connections: two thirds of the free memory (`room`). The
    /// last third is for pages that a transaction writes, or old page versions that readers keep.
    pub(super) fn statement_allowance(&self) -> Option<u64> {
        self.room().map(|room| room / 3 * 2)
    }

    /// Returns the error of a statement that needs more than its allowance.
    pub(super) fn refuse_statement(&self) -> Refusal {
        self.beyond_limit(Excess::Statement(self.statement_allowance().unwrap_or(0)))
    }

    /// Checks whether running reads may keep `kept` bytes of old page versions in memory. They may use a third of the free memory
    /// (`room`).
    pub(super) fn admit_readers(&self, kept: u64) -> Result<(), Refusal> {
        match self.room() {
            Some(room) if kept > room / 3 => Err(self.beyond_limit(Excess::Readers(kept))),
            _ => Ok(()),
        }
    }

    /// Returns the maximum bytes of old page versions that the node may keep for readers that use the SQLite extension. The
    /// result is a third of the free memory (`room`), but at least 4 MiB. None means unlimited.
    pub(super) fn undo_allowance(&self) -> Option<u64> {
        self.room().map(|room| (room / 3).max(4 * MIB))
    }

    /// Returns the free memory in bytes, or None if it is unlimited. The result is what remains of the memory limit after
    /// subtracting a reserve (see `ceiling`), the databases and the caches.
    fn room(&self) -> Option<u64> {
        let others = if self.set.is_some() { 0 } else { self.others };
        self.limit()
            .map(|limit| ceiling(limit).saturating_sub(self.data + others + self.caches))
    }

    /// Returns the bytes by which memory use may grow before `within_cgroup` fails, or None without a cgroup limit.
    pub(super) fn room_in_cgroup(&self) -> Option<u64> {
        let limit = self.cgroup?.max(self.set.unwrap_or(0));
        Some(ceiling(limit).saturating_sub(self.data + self.others))
    }

    fn beyond_limit(&self, what: Excess) -> Refusal {
        Refusal {
            what,
            limit: self.limit().unwrap_or(NONE),
            is_set: self.set.is_some(),
        }
    }

    /// Fails if `needed` bytes do not fit into the memory limit. The databases of the process's other nodes and a safety margin
    /// (see `ceiling`) also count against the limit. The limit is the cgroup's or the user's, whichever is higher. Always
    /// succeeds without a cgroup limit.
    fn within_cgroup(&self, needed: u64, what: Excess) -> Result<(), Refusal> {
        let Some(cgroup) = self.cgroup else { return Ok(()) };
        let limit = cgroup.max(self.set.unwrap_or(0));
        if needed.saturating_add(self.others) <= ceiling(limit) {
            return Ok(());
        }
        let is_set = limit != cgroup;
        Err(Refusal { what, limit, is_set })
    }
}

impl Refusal {
    /// Returns true if the memory limit was exceeded by a single oversized transaction rather than by the size of the databases.
    pub fn is_about_transaction(&self) -> bool {
        matches!(self.what, Excess::Transaction(_))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whose = if self.is_set { "node's" } else { "cgroup's" };
        let limit = format!("the {whose} memory limit of {} MiB", self.limit / MIB);
        match self.what {
            Excess::Growth => write!(
                out,
                "database or disk is full: {limit} allows {} MiB of databases. Delete rows or tables of this database to make \
                 room in it, raise the limit, or use file mode (--storage file)",
                capacity(self.limit) / MIB
            ),
            Excess::Transaction(data) => write!(
                out,
                "database or disk is full: {limit} leaves room for a transaction of {} MiB. Write less in one transaction, or \
                 raise the limit by {COPIES} times its size. VACUUM is one transaction with all remaining data",
                (ceiling(self.limit).saturating_sub(data) / COPIES).max(SMALL_TRANSACTION) / MIB
            ),
            Excess::Received(bytes) => write!(
                out,
                "the data that the leader sends needs {} MiB, which does not fit into {limit}. Raise the limit, and start the \
                 node again; or start it in file mode (--storage file)",
                bytes.div_ceil(MIB)
            ),
            Excess::Statement(allowance) => write!(
                out,
                "out of memory: {limit} leaves {} MiB for all statements and temporary tables in memory, and this statement \
                 needs more. Work on less data at a time, or raise the limit",
                allowance / MIB
            ),
            Excess::Readers(kept) => write!(
                out,
                "open reads keep {} MiB of replaced pages, which is more than {limit} leaves for them. Close cursors and \
                 transactions sooner, or raise the limit",
                kept / MIB
            ),
            Excess::Stored => write!(
                out,
                "the data in the directory does not fit into {limit}, which allows a start with {} MiB of databases. Raise the \
                 limit, and start again with the same files; or start in file mode (--storage file)",
                ceiling(self.limit) / MIB
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(set: Option<u64>, cgroup: Option<u64>, data: u64) -> Usage {
        Usage {
            set,
            cgroup,
            data,
            others: 0,
            caches: 0,
        }
    }

    #[test]
    fn the_caches_of_sessions_take_free_memory_but_no_room_for_data() {
        let (before, caches) = (usage(Some(256 * MIB), None, 100 * MIB), 15 * MIB);
        let after = Usage { caches, ..before };
        assert_eq!(after.room(), before.room().map(|room| room - caches));
        assert_eq!(after.capacity(), before.capacity());
        assert_eq!(after.admit_received(ceiling(256 * MIB), 0), Ok(()));
    }

    #[test]
    fn a_member_holds_and_restarts_with_all_that_a_leader_with_its_limit_accepts() {
        for limit in (4..22).map(|power| MIB << power) {
            for full in [usage(Some(limit), None, 0), usage(None, Some(limit), 0)] {
                let data = full.capacity().unwrap();
                let full = Usage { data, ..full };
                assert!(data >= limit / 2);
                assert_eq!(full.admit_write(4096, 4096).unwrap_err().what, Excess::Growth);
                assert_eq!(full.admit_write(SMALL_TRANSACTION, 0), Ok(()));
                assert_eq!(full.admit_received(data + MIB, data + MIB), Ok(()));
                assert_eq!(full.admit_stored(data + MIB), Ok(()));
                assert!(full.admit_received(limit, limit).is_err());
            }
        }
    }

    #[test]
    fn only_the_cgroup_refuses_a_large_update_or_a_start() {
        let (set, cgroup) = (usage(Some(256 * MIB), None, 0), usage(None, Some(256 * MIB), 0));
        assert_eq!(
            (set.admit_write(100 * MIB, 0), set.admit_stored(900 * MIB)),
            (Ok(()), Ok(()))
        );
        let refusal = cgroup.admit_write(100 * MIB, 0).unwrap_err().to_string();
        assert!(refusal.contains("room for a transaction of 64 MiB"), "{refusal}");
        assert!(cgroup.admit_stored(250 * MIB).is_err());
    }

    #[test]
    fn snapshots_and_members_share_the_room_that_the_data_leaves() {
        assert_eq!(usage(None, Some(256 * MIB), 160 * MIB).spare(), Some(8 * MIB));
        assert_eq!(usage(None, Some(256 * MIB), 76 * MIB).spare(), Some(50 * MIB));
        assert_eq!(usage(Some(256 * MIB), None, 160 * MIB).spare(), None);
    }

    #[test]
    fn nodes_share_the_cgroup_and_a_setting_replaces_it() {
        let shared = Usage {
            others: 100 * MIB,
            ..usage(None, Some(256 * MIB), 0)
        };
        assert_eq!(shared.capacity(), Some(60 * MIB));
        for set in [Some(NONE), Some(8192 * MIB)] {
            let free = Usage { set, ..shared };
            assert_eq!(free.admit_write(500 * MIB, 500 * MIB), Ok(()));
            assert_eq!(free.admit_received(500 * MIB, 900 * MIB), Ok(()));
        }
    }
}
