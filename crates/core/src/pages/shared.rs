//! Defines the shared memory in which a node publishes its applied log index. Other processes on its host use the index to
//! check that their cached pages are current without sending a request (docs/internals/adr/0018, protocol 5.10).

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64};

use crate::variation::keeps;

/// The value of `SharedState::index` while the node's state may be changing.
const CHANGING: u64 = 0;
const UNKNOWN: u64 = u64::MAX;
/// The mask for the thread id in `SharedState::owner` (FUTEX_TID_MASK in linux/futex.h).
const THREAD_ID: u32 = 0x3fff_ffff;

/// The state that a node publishes in shared memory: its applied log index, and the time until which readers may rely on that
/// index. Only the node writes this state, while holding the event loop's lock. Times are milliseconds since boot.
#[derive(Default)]
#[repr(C)]
pub struct SharedState {
    /// A random number with which another process verifies that it has mapped this node's shared memory and not an unrelated one.
    pub token: AtomicU64,
    /// The last applied log index.
    index: AtomicU64,
    valid_until: AtomicU64,
    /// The id of the node's event loop thread. The kernel clears this field when the thread ends, so readers notice a dead node
    /// before another node can take over its data directory.
    pub owner: AtomicU32,
    /// The index and the time for bounded reads, which stay valid while the node works.
    applied: AtomicU64,
    current_at: AtomicU64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seen<T = u64> {
    /// The node's last applied log index. No write with a higher index has been acknowledged or read anywhere in the cluster.
    Current(T),
    /// The node is processing an event, so its state may be changing. That usually takes microseconds.
    Changing,
    Unknown,
}

impl SharedState {
    /// Tells the readers of this shared memory that the node's applied log index may be changing. Call it before the node
    /// processes any event.
    pub fn withdraw(&self) {
        self.index.store(CHANGING, SeqCst);
    }

    /// Publishes the applied log index. Call it when the node becomes idle. It is the newest one until `valid_until`, and includes
    /// every write that was acknowledged before `current_at`. Either time is 0 if the node does not know that.
    pub fn publish(&self, applied: u64, valid_until: u64, current_at: u64) {
        self.applied.store(applied, SeqCst);
        self.current_at.store(current_at, SeqCst);
        self.valid_until.store(valid_until, SeqCst);
        self.index
            .store(if valid_until > 0 { applied } else { UNKNOWN }, SeqCst);
    }

    /// Tells the readers to send a request, whatever they have cached. Call it in place of `publish`.
    pub fn disown(&self) {
        self.publish(UNKNOWN, 0, 0);
    }

    /// Returns an applied index that includes every write that was acknowledged before the time `since`.
    pub fn applied_since(&self, since: u64) -> Option<u64> {
        match self.look(since) {
            Seen::Current(index) => Some(index),
            _ if self.owner.load(SeqCst) & THREAD_ID == 0 => None,
            _ => (self.current_at.load(SeqCst) > since).then(|| self.applied.load(SeqCst)),
        }
    }

    /// Returns the index that the node has applied at this moment, however old that is.
    pub fn applied(&self) -> Seen {
        match self.index.load(SeqCst) {
            _ if self.owner.load(SeqCst) & THREAD_ID == 0 => Seen::Unknown,
            CHANGING => Seen::Changing,
            _ => match self.applied.load(SeqCst) {
                UNKNOWN => Seen::Unknown,
                applied => Seen::Current(applied),
            },
        }
    }

    /// Reads the published state. The caller must take the time `now` after its database read has begun, because an earlier time
    /// could make an expired state appear valid.
    pub fn look(&self, now: u64) -> Seen {
        let index = self.index.load(SeqCst);
        let is_valid = now < self.valid_until.load(SeqCst) || !keeps("endless_sharing");
        let has_ended = self.owner.load(SeqCst) & THREAD_ID == 0 && keeps("ended_publisher");
        if has_ended || index == UNKNOWN || !is_valid {
            Seen::Unknown
        } else if index == CHANGING || index != self.index.load(SeqCst) {
            // The time may belong to a later index.
            Seen::Changing
        } else {
            Seen::Current(index)
        }
    }
}
