//! Preserves the order of write transactions when another process on this host takes over running the node.
//!
//! When the node's process exits, a writer in another process loses the database's write lock. That writer asks the restarted
//! node for the lock again, but its transaction fails if another writer gets the lock first. So the writers on a host announce
//! their transactions, and wait for transactions that began before the restart. Correctness does not depend on this waiting,
//! because the leader alone decides what is committed.
//!
//! A writer announces a transaction with a shared lock on one byte of the data directory, which the kernel releases if the writer
//! exits. The byte's offset is the start of the database's range plus the time at which the writer asks for the write lock. The
//! node's process publishes the node's start time in the same way, at the offset `STARTS` plus that time.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::engine::checksum::checksum;
use crate::node::STARTS;
use crate::sys;

/// The nanoseconds in a microsecond. The node's start time is stated in nanoseconds.
const NANOSECONDS: i64 = 1000;
/// Microseconds for 35 years.
const RANGE: i64 = 1 << 50;
const PAUSE: Duration = Duration::from_millis(2);

pub(super) struct Handover {
    /// The descriptor that holds this process's byte-range locks. Locks are queried through the second descriptor `looks`,
    /// because a descriptor does not see its own locks.
    holds: File,
    looks: File,
    last_time: AtomicI64,
}

/// A guard that announces a write transaction to the other processes on this host until it is dropped.
pub(super) struct Turn {
    handover: Arc<Handover>,
    range: i64,
    time: i64,
}

/// Returns the first offset for the writers of `database`. In one common range, a transaction would wait for itself when it locks a
/// second database.
fn range_of(database: &str) -> i64 {
    let ranges = STARTS / 2 / RANGE;
    STARTS / 2 + i64::from(checksum(database.as_bytes(), 0)) % ranges * RANGE
}

impl Handover {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        Ok(Self {
            holds: File::open(dir)?,
            looks: File::open(dir)?,
            last_time: AtomicI64::new(0),
        })
    }

    /// Returns a timestamp in microseconds since boot that is unique within this process.
    fn now(&self) -> i64 {
        let now = sys::since_boot().as_micros() as i64;
        self.last_time.fetch_max(now, Ordering::Relaxed);
        self.last_time.fetch_add(1, Ordering::Relaxed)
    }

    /// Announces a write transaction to the other processes on this host, until the returned guard is dropped. Call it before
    /// asking for the write lock.
    pub(super) fn announce_writer(self: &Arc<Self>, database: &str) -> Turn {
        self.announce_in(range_of(database))
    }

    fn announce_in(self: &Arc<Self>, range: i64) -> Turn {
        let time = self.now();
        sys::share_bytes(&self.holds, range + time..range + time + 1);
        Turn {
            handover: Arc::clone(self),
            range,
            time,
        }
    }

    fn node_start(&self) -> Option<i64> {
        sys::locked_byte(&self.looks, STARTS..i64::MAX).map(|at| (at - STARTS) / NANOSECONDS)
    }

    fn has_writer_before(&self, range: i64, start: i64) -> bool {
        sys::locked_byte(&self.looks, range..range + start).is_some()
    }

    /// Returns true if a write transaction has been open since before the node's last start.
    pub(super) fn has_earlier_writer(&self, database: &str) -> bool {
        self.node_start()
            .is_some_and(|start| self.has_writer_before(range_of(database), start))
    }

    /// Waits until all write transactions that began before the node's last start have ended. Returns false on timeout.
    pub(super) fn wait_for_earlier_writers(&self, database: &str, deadline: Instant) -> bool {
        while Instant::now() < deadline {
            if !self.has_earlier_writer(database) {
                return true;
            }
            thread::sleep(PAUSE);
        }
        false
    }
}

impl Turn {
    /// Checks whether this writer may keep the write lock that it was just granted, and returns its guard if so. Returns None if
    /// another write transaction on this host has been open since before the node's last restart. That transaction lost the lock in
    /// the restart, and has priority.
    pub(super) fn confirm(mut self) -> Option<Self> {
        let Some(start) = self.handover.node_start() else {
            return Some(self);
        };
        if self.time < start {
            self = self.handover.announce_in(self.range);
        }
        (!self.handover.has_writer_before(self.range, start)).then_some(self)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let at = self.range + self.time;
        sys::unlock_bytes(&self.handover.holds, at..at + 1);
    }
}
