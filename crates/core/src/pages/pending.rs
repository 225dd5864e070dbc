//! Defines the shared memory in which a node marks the pages of its pending log entries, so that a read of other pages need not wait
//! for those entries (docs/internals/adr/0026, protocol 5.10). `store::Marker` writes it.
//!
//! A mark is the index of the last entry that touches a page. Marks only grow, and an applied entry's mark needs no removal, because
//! readers compare it with the index of their state. So a reader may load the marks at any time after its `look`, without a lock.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use twox_hash::XxHash3_64;

use super::shared::{Seen, SharedState};
use crate::variation::keeps;

/// Pages that share a slot only make each other's readers wait. The pages of a database of up to 64 MiB share none.
const SLOTS: usize = 16 << 10;

/// As the term in VERSION, this asks for the node's applied state without a proof of freshness. [protocol 5.8]
pub const ANY_APPLIED: u64 = u64::MAX;

/// The hash of a database's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DatabaseKey(pub(crate) u64);

impl DatabaseKey {
    #[inline]
    pub fn of(name: &[u8]) -> Self {
        Self(XxHash3_64::oneshot(name))
    }
}

/// Only the node writes this memory, while its `SharedState` is withdrawn. Times are milliseconds since boot.
#[repr(C)]
pub struct PendingPages {
    /// As `SharedState::token`.
    pub token: AtomicU64,
    applied: AtomicU64,
    /// Until this time, each write that anybody has seen is applied or marked.
    valid_until: AtomicU64,
    /// The last entry that may touch any page of any database.
    everything: AtomicU64,
    marks: [AtomicU64; SLOTS],
}

/// The snapshot that a read has taken after its beginning. Unlike a `Proof`, it says nothing about pages that the read has not checked,
/// so it serves no other reader and no fallback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pending {
    /// The read needs a state with at least this index. The entries up to it may never have been marked.
    pub applied: u64,
    database: DatabaseKey,
}

impl Default for PendingPages {
    fn default() -> Self {
        Self {
            token: AtomicU64::default(),
            applied: AtomicU64::default(),
            valid_until: AtomicU64::default(),
            everything: AtomicU64::default(),
            marks: [const { AtomicU64::new(0) }; SLOTS],
        }
    }
}

impl PendingPages {
    #[inline]
    fn slot(&self, database: DatabaseKey, page: u32) -> &AtomicU64 {
        &self.marks[(database.0.wrapping_add(page.into()) % SLOTS as u64) as usize]
    }

    /// Every read depends on page 1, so its mark stands for all pages of the database.
    pub(crate) fn mark(&self, database: DatabaseKey, page: u32, index: u64) {
        self.slot(database, page).fetch_max(index, SeqCst);
    }

    pub(crate) fn mark_everything(&self, index: u64) {
        self.everything.fetch_max(index, SeqCst);
    }

    /// Call it after the marks. `look` loads both values in the opposite order, so its index is never older than its time.
    pub(crate) fn publish(&self, applied: u64, valid_until: u64) {
        self.applied.store(applied, SeqCst);
        self.valid_until.store(valid_until, SeqCst);
    }

    /// Takes the snapshot. `state` belongs to the same node. Call this, and take the time `now`, after the read has begun.
    #[inline]
    pub fn look(&self, state: &SharedState, database: DatabaseKey, now: u64) -> Seen<Pending> {
        // Refuse while the node is busy, because it may have acknowledged entries that it has not marked yet.
        match state.applied() {
            Seen::Changing if keeps("idle_node") => return Seen::Changing,
            Seen::Unknown => return Seen::Unknown,
            Seen::Current(_) | Seen::Changing => {}
        }
        if now >= self.valid_until.load(SeqCst) && keeps("lease_of_marks") {
            return Seen::Unknown;
        }
        let applied = self.applied.load(SeqCst);
        Seen::Current(Pending { applied, database })
    }

    /// Returns true if the pending entries leave `pages` untouched. A result that has read only those pages, in the applied state
    /// `index`, is then linearizable.
    #[inline]
    pub fn spare(&self, pending: Pending, index: u64, pages: &[u32]) -> bool {
        let is_untouched = |page: &u32| self.slot(pending.database, *page).load(SeqCst) <= index;
        (index >= pending.applied || !keeps("applied_state"))
            && self.everything.load(SeqCst) <= index
            && is_untouched(&1)
            && pages.iter().all(is_untouched)
    }
}
