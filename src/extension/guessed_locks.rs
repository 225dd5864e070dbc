//! Keeps the write locks of transactions that are only expected to write (`Openers`), until they do.
//!
//! The leader passes such a lock on to a waiting writer. The locks are kept apart from their connections, which may be in use,
//! because this process releases one itself if the reader's own thread writes with another connection.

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
    lock: Lock,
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
        let ticket = state.last_ticket;
        state.kept.push(Kept { ticket, thread, lock });
        ticket
    }

    pub(super) fn take(&self, ticket: u64) -> Option<Lock> {
        self.take_latest(|it| it.ticket == ticket)
    }

    pub(super) fn take_of_this_thread(&self) -> Option<Lock> {
        self.take_latest(|it| it.thread == Some(thread::current().id()))
    }

    fn take_latest(&self, matches: impl Fn(&Kept<Lock>) -> bool) -> Option<Lock> {
        let kept = &mut self.state.lock().kept;
        let at = kept.iter().rposition(matches)?;
        Some(kept.remove(at).lock)
    }
}
