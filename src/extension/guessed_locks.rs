//! Keeps the write locks of transactions that are only expected to write (`Openers`), until they do.
//!
//! A thread may read with one connection and write with another, as a file allows. It would wait for itself, so it releases the
//! reader's lock instead. That lock is kept here, because the reader's connection may be in use.

use std::thread::{self, ThreadId};

pub(super) struct GuessedLocks<Lock> {
    last_ticket: u64,
    /// There are several only if some were lost with their leader.
    kept: Vec<(u64, ThreadId, Lock)>,
}

impl<Lock> Default for GuessedLocks<Lock> {
    fn default() -> Self {
        Self {
            last_ticket: 0,
            kept: Vec::new(),
        }
    }
}

impl<Lock> GuessedLocks<Lock> {
    /// Returns the ticket for `take`.
    pub(super) fn keep(&mut self, lock: Lock) -> u64 {
        self.last_ticket += 1;
        self.kept.push((self.last_ticket, thread::current().id(), lock));
        self.last_ticket
    }

    pub(super) fn take(&mut self, ticket: u64) -> Option<Lock> {
        let at = self.kept.iter().position(|(known, ..)| *known == ticket)?;
        Some(self.kept.remove(at).2)
    }

    pub(super) fn take_of_this_thread(&mut self) -> Option<Lock> {
        let at = self.kept.iter().position(|(_, id, _)| *id == thread::current().id())?;
        Some(self.kept.remove(at).2)
    }
}
