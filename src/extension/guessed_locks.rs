//! Keeps the write locks of transactions that are only expected to write (`Openers`), until they do.
//!
//! The leader passes such a lock on to a waiting writer. The locks are kept apart from their connections, which may be in use,
//! because this process releases one itself in two cases: the reader's own thread writes with another connection, or the leader
//! runs 0.5.

use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::Duration;

use dqlitepy_core::upkeep::guessed_locks::GRACE_MS;
use parking_lot::{Condvar, Mutex};

use crate::sys;

pub(super) struct GuessedLocks<Lock> {
    state: Mutex<State<Lock>>,
    taken: Condvar,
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
            taken: Condvar::new(),
        }
    }
}

impl<Lock: Send + 'static> GuessedLocks<Lock> {
    /// Returns the ticket for `take`. `thread` is the one that runs the transaction, if that is known.
    pub(super) fn keep(&self, lock: Lock, thread: Option<ThreadId>) -> u64 {
        let mut state = self.state.lock();
        state.last_ticket += 1;
        let ticket = state.last_ticket;
        state.kept.push(Kept { ticket, thread, lock });
        ticket
    }

    /// Drops the lock unless it is taken in time.
    pub(super) fn expire(self: &Arc<Self>, ticket: u64) {
        let locks = Arc::clone(self);
        let timer = sys::spawn("dqlite-guess", move || {
            let is_kept = |state: &mut State<Lock>| state.kept.iter().any(|it| it.ticket == ticket);
            locks
                .taken
                .wait_while_for(&mut locks.state.lock(), is_kept, Duration::from_millis(GRACE_MS));
            locks.take(ticket);
        });
        if timer.is_err() {
            self.take(ticket);
        }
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
        self.taken.notify_all();
        Some(kept.remove(at).lock)
    }
}
