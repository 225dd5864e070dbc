//! Defines the state that a leader shares with the processes on its host, so that they can read without a request
//! (docs/internals/adr/0018, protocol 5.10).

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};

/// How long before the end of a lease its readers send requests again. Only a request makes the leader renew the lease, and it does
/// so in the lease's last 50 ms.
const RENEWAL_MS: u64 = 40;
/// The longest validity of a state. The lease of a sole voter never ends.
const LONGEST_MS: u64 = 1000;
/// The values of `index` while the node's state may be changing, and while the node cannot vouch for it.
const CHANGING: u64 = 0;
const UNKNOWN: u64 = u64::MAX;
/// The bits of `owner` that hold a thread id. [linux/futex.h]
const THREAD_ID: u32 = 0x3fff_ffff;

/// Only the node writes it, with its loop lock. Times are milliseconds since boot.
#[derive(Default)]
#[repr(C)]
pub(crate) struct SharedState {
    /// A random number that tells this state from other shared memory.
    pub(crate) token: AtomicU64,
    /// The last applied log index.
    index: AtomicU64,
    valid_until: AtomicU64,
    /// The id of the node's thread. The kernel clears it when that thread ends, which is before another node can lock the directory.
    pub(crate) owner: AtomicU32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Seen {
    /// No write beyond this log index has been acknowledged or read anywhere.
    Current(u64),
    /// The node is working. That usually takes microseconds.
    Changing,
    Unknown,
}

impl SharedState {
    /// Call it before the node does anything.
    pub(crate) fn withdraw(&self) {
        self.index.store(CHANGING, SeqCst);
    }

    /// Call it when the node rests. `lease_ms` is what is left of its lease at `now`, or 0 if it does not lead or has not applied all
    /// committed entries.
    pub(crate) fn publish(&self, applied: u64, lease_ms: u64, now: u64) {
        let valid_ms = lease_ms.saturating_sub(RENEWAL_MS).min(LONGEST_MS);
        self.valid_until.store(now + valid_ms, SeqCst);
        self.index.store(if valid_ms > 0 { applied } else { UNKNOWN }, SeqCst);
    }

    /// `now` must not be earlier than the beginning of the read that needs the answer.
    pub(crate) fn look(&self, now: u64) -> Seen {
        let index = self.index.load(SeqCst);
        let is_valid = now < self.valid_until.load(SeqCst);
        if self.owner.load(SeqCst) & THREAD_ID == 0 || index == UNKNOWN || !is_valid {
            Seen::Unknown
        } else if index == CHANGING || index != self.index.load(SeqCst) {
            // The time may belong to a later index.
            Seen::Changing
        } else {
            Seen::Current(index)
        }
    }
}
