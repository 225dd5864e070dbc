//! Keeps a writer's turn while the node moves from one process of the host to another.
//!
//! The write lock ends with the node's process. Its owner gets it again from the next node, but loses its transaction if another
//! writer comes first. So the host's writers tell each other about their transactions, and wait for those that began under an
//! earlier node. This only avoids errors; the leader alone decides what is committed.
//!
//! They use shared locks on single bytes of the data directory, which end with their process. A writer locks the byte whose offset
//! is the time at which it asks for the write lock. The node's process locks `STARTS` plus the time at which it starts the node.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crate::net::sys;

const STARTS: i64 = 1 << 62;
const PAUSE: Duration = Duration::from_millis(2);

pub(super) struct Handover {
    /// Holds this process's locks. A descriptor does not see its own locks, so `looks` is a second one.
    holds: File,
    looks: File,
    last_time: AtomicI64,
}

/// Announces a write transaction until it is dropped.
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

    /// Returns the nanoseconds since boot. No two calls of a process get the same value.
    fn now(&self) -> i64 {
        let now = sys::since_boot().as_nanos() as i64;
        self.last_time.fetch_max(now, Ordering::Relaxed);
        self.last_time.fetch_add(1, Ordering::Relaxed)
    }

    /// Call it before this process starts the node.
    pub(super) fn announce_start(&self) {
        sys::unlock_bytes(&self.holds, STARTS..i64::MAX);
        let at = STARTS + self.now();
        sys::share_bytes(&self.holds, at..at + 1);
    }

    /// Call it before asking for the write lock.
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

    /// Waits until no writer of an earlier node is left. Returns false at the deadline.
    pub(super) fn wait_for_earlier_writers(&self, deadline: Instant) -> bool {
        while Instant::now() < deadline {
            if !self.node_start().is_some_and(|start| self.has_writer_before(start)) {
                return true;
            }
            thread::sleep(PAUSE);
        }
        false
    }
}

impl Turn {
    /// Call it when the write lock is granted. Returns None if a writer of an earlier node has to come first.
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
