//! A transaction that will probably write (`Openers`) takes the write lock early. This list holds that lock until the transaction
//! first writes, or ends.
//!
//! The lock is only a guess, so it yields to real writers. The leader passes it on to a waiting writer, and this process releases
//! it if the transaction's own thread writes with another connection. That release needs this shared list, because the
//! transaction's connection may be in use.
//!
//! A lock's session stays in the list after it has yielded, because the node keeps the transaction's version for that session.

use std::sync::Arc;
use std::thread::{self, ThreadId};

use parking_lot::Mutex;

pub(super) struct GuessedLocks<Lock> {
    state: Mutex<State<Lock>>,
}

struct State<Lock> {
    last_ticket: u64,
    /// Has several entries only if some locks have yielded to a writer, or were lost with their leader.
    kept: Vec<Kept<Lock>>,
}

struct Kept<Lock> {
    ticket: u64,
    /// The thread that runs the transaction. None if it is unknown, or has already released the lock.
    thread: Option<ThreadId>,
    /// Each lock has its own mutex, so that a slow release blocks only that lock's transaction.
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
    /// Adds a lock to the list, and returns the ticket for `take`. `thread` runs the lock's transaction, if that is known.
    pub(super) fn keep(&self, lock: Lock, thread: Option<ThreadId>) -> u64 {
        let mut state = self.state.lock();
        state.last_ticket += 1;
        let (ticket, lock) = (state.last_ticket, Arc::new(Mutex::new(Some(lock))));
        state.kept.push(Kept { ticket, thread, lock });
        ticket
    }

    /// Removes a lock from the list. Waits if another thread is just releasing it.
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
        let is_of_this_thread = |it: &&mut Kept<Lock>| it.thread == Some(thread::current().id());
        let Some(kept) = state.kept.iter_mut().rfind(is_of_this_thread) else {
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
