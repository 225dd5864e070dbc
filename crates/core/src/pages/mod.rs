//! Defines pages and the formats around them, without I/O: the database header, commit validation and log positions.

mod commit;
pub mod delta;
mod empty;
mod fence;
mod fingerprint;
mod formats;
mod header;
mod pending;
mod records;
mod shared;

pub use commit::{Commit, LARGEST_COMMIT, PageSource};
pub use empty::{EmptyDatabase, mark_deleted, unwritten_page};
pub use fence::{ANNOUNCED, FENCED_OFF, Fence, LEASE_LOST};
pub use fingerprint::Fingerprint;
pub use formats::{
    DiskState, FRAMES, FolderBackups, LAST_PART, MOST_FETCHED, OFFER_FORMAT, PART, Room, StoreFigures, UNKNOWN,
    Version, offer_in,
};
pub use header::{
    Field, HEADER_SIZE, for_file, for_replication, is_in_wal_mode, is_unused, show_as_file, to_commit,
    without_allocation,
};
pub use pending::{ANY_APPLIED, DatabaseKey, Pending, PendingPages};
pub use records::definitions;
pub use shared::{Seen, SharedState};

use crate::variation::keeps;

/// The page size in bytes. dqlite's C code, as used here, supports no other size.
pub const PAGE_SIZE: usize = 4096;

/// The page at 1 GiB. SQLite reserves its bytes for file locks and never stores data in it.
pub const LOCK_PAGE: u32 = (1 << 30) / PAGE_SIZE as u32 + 1;

/// The most pages that LOCK_BEHIND sends of pending transactions, and that a commit behind them may have.
pub const MOST_BEHIND: usize = 64;

/// A node's reason for refusing a FETCH of a state that it has never kept. Another node may know more.
pub const NEVER_KEPT: &std::ffi::CStr =
    c"the database has changed, and the node that has taken this read over lacks the earlier pages. \
    That follows the end of the process that ran the node, or another loss of the first node or its copy";

pub type Page = [u8; PAGE_SIZE];

/// A position in the raft log, which identifies a state of a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The 64-bit form of the id of the cluster that owns the log, or 0 if the answering node did not know the id. The protocol
    /// does not send this id with each position. Instead, a client requests it once per connection.
    pub cluster: u64,
    /// The random id of the database's change history on the node that issued this position. Only that node uses the id. Other
    /// members identify the position by `index` and `term`.
    pub lineage: u64,
    pub index: u64,
    pub term: u64,
    /// The checksum of the database on the node that issued this position. 0 if that node has sent none.
    pub checksum: u64,
}

impl Position {
    /// Returns true if another `checksum` for the same state shows that one of the two nodes has a wrong copy.
    #[inline]
    pub fn contradicts(&self, checksum: u64) -> bool {
        self.checksum != checksum && self.checksum != 0 && checksum != 0
    }

    /// Encodes this log position as `[self.lineage, index, term]` for a request. `cluster` is the cluster id of the receiving
    /// node. A position from another cluster gets term 0, so that it cannot match an unrelated log entry with the same index and
    /// term.
    pub fn words_for(&self, cluster: u64) -> [u64; 3] {
        let is_own = cluster == self.cluster || !keeps("other_cluster");
        let term = if is_own { self.term } else { 0 };
        [self.lineage, self.index, term]
    }
}

/// Returns a page of zeros, or None if memory is short.
pub fn new_page() -> Option<Box<Page>> {
    let mut bytes = Vec::new();
    bytes.try_reserve_exact(PAGE_SIZE).ok()?;
    bytes.resize(PAGE_SIZE, 0);
    bytes.into_boxed_slice().try_into().ok()
}
