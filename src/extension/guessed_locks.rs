//! Keeps the write locks of transactions that are only expected to write (`Openers`), until they do.
//!
//! The leader passes such a lock on to a waiting writer. The locks are kept apart from their connections, which may be in use,
//! because this process releases one itself if the reader's own thread writes with another connection.
//!
//! A lock's session stays here until the transaction writes or ends, because the node keeps the reader's version for that session.

use std::sync::Arc;
use std::thread::{self, ThreadId};

use parking_lot::Mutex;

pub(super) struct GuessedLocks<Lock> {
    state: Mutex<State<Lock>>,
}

struct State<Lock> {
    last_ticket: u64,
    /// There are several only if some have yielded, or were lost with their leader.
    kept: Vec<Kept<Lock>>,
}

struct Kept<Lock> {
    ticket: u64,
    thread: Option<ThreadId>,
    /// Has a mutex of its own, so that only its transaction waits for its release.
    lock: Arc<Mutex<Option<Lock>>>,
}

impl<Lock> Default for GuessedLocks<Lock> {
    fn default() -> Self {
        Self {
            state: Mutex::new(State {
                last_ticket: 0,
                kept: Vec::new(),
            }),
        }
    }
}

impl<Lock> GuessedLocks<Lock> {
    /// Returns the ticket for `take`. `thread` is the one that runs the transaction, if that is known.
    pub(super) fn keep(&self, lock: Lock, thread: Option<ThreadId>) -> u64 {
        let mut state = self.state.lock();
        state.last_ticket += 1;
        let (ticket, lock) = (state.last_ticket, Arc::new(Mutex::new(Some(lock))));
        state.kept.push(Kept { ticket, thread, lock });
        ticket
    }

    pub(super) fn take(&self, ticket: u64) -> Option<Lock> {
        let mut state = self.state.lock();
        let at = state.kept.iter().rposition(|it| it.ticket == ticket)?;
        let kept = state.kept.remove(at);
        drop(state);
        kept.lock.lock().take()
    }

    /// Calls `release` with this thread's latest lock that it has not released yet.
    pub(super) fn release_of_this_thread(&self, release: impl FnOnce(&mut Lock)) {
        let mut state = self.state.lock();
        let Some(kept) = (state.kept.iter_mut()).rfind(|it| it.thread == Some(thread::current().id())) else {
            return;
        };
        kept.thread = None;
        let lock = Arc::clone(&kept.lock);
        drop(state);
        if let Some(lock) = lock.lock().as_mut() {
            release(lock);
        }
    }
}
