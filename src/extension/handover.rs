//! Preserves the order of write transactions when another process on this host takes over running the node.
//!
//! When the node's process exits, a writer in another process loses the database's write lock. That writer asks the restarted
//! node for the lock again, but its transaction fails if another writer gets the lock first. So the writers on a host announce
//! their transactions, and wait for transactions that began before the restart. Correctness does not depend on this waiting,
//! because the leader alone decides what is committed.
//!
//! A writer announces a transaction with a shared lock on one byte of the data directory, which the kernel releases if the writer
//! exits. The byte's offset is a timestamp: the time at which the writer asks for the write lock. The node's process publishes
//! the node's start time in the same way, at the offset `STARTS` plus that time.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::sys;

const STARTS: i64 = 1 << 62;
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
    time: i64,
}

impl Handover {
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        Ok(Self {
            holds: File::open(dir)?,
            looks: File::open(dir)?,
            last_time: AtomicI64::new(0),
        })
    }

    /// Returns a timestamp in nanoseconds since boot that is unique within this process.
    fn now(&self) -> i64 {
        let now = sys::since_boot().as_nanos() as i64;
        self.last_time.fetch_max(now, Ordering::Relaxed);
        self.last_time.fetch_add(1, Ordering::Relaxed)
    }

    /// Publishes the node's start time to the other processes on this host. Call it before this process starts the node.
    pub(super) fn announce_start(&self) {
        sys::unlock_bytes(&self.holds, STARTS..i64::MAX);
        let at = STARTS + self.now();
        sys::share_bytes(&self.holds, at..at + 1);
    }

    /// Announces a write transaction to the other processes on this host, until the returned guard is dropped. Call it before
    /// asking for the write lock.
    pub(super) fn announce_writer(self: &Arc<Self>) -> Turn {
        let time = self.now();
        sys::share_bytes(&self.holds, time..time + 1);
        Turn {
            handover: Arc::clone(self),
            time,
        }
    }

    fn node_start(&self) -> Option<i64> {
        sys::locked_byte(&self.looks, STARTS..i64::MAX).map(|at| at - STARTS)
    }

    fn has_writer_before(&self, start: i64) -> bool {
        sys::locked_byte(&self.looks, 0..start).is_some()
    }

    /// Returns true if a write transaction has been open since before the node's last start.
    pub(super) fn has_earlier_writer(&self) -> bool {
        self.node_start().is_some_and(|start| self.has_writer_before(start))
    }

    /// Waits until all write transactions that began before the node's last start have ended. Returns false on timeout.
    pub(super) fn wait_for_earlier_writers(&self, deadline: Instant) -> bool {
        while Instant::now() < deadline {
            if !self.has_earlier_writer() {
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
            self = self.handover.announce_writer();
        }
        (!self.handover.has_writer_before(start)).then_some(self)
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        sys::unlock_bytes(&self.handover.holds, self.time..self.time + 1);
    }
}
