//! Holds what the glue records about a session, and derives the session's state from it.

use std::time::Duration;

use crate::wire::{Process, SessionInfo, State};

/// The most bytes of a statement that are shown or logged.
pub(crate) const LONGEST_STATEMENT: usize = 1000;

/// The requests of the SQLite extension for which the engine runs a substitute statement. [protocol 5]
const COMMIT_PAGES: u8 = 207;
const VERSION: u8 = 210;
const FETCH: u8 = 211;

/// Times in nanoseconds of the monotonic clock, with the layout of C's `struct glue_times`. 0 means that the event has not happened.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Times {
    /// The arrival of the last statement. The next three fields belong to that statement.
    pub(super) statement: u64,
    pub(super) wait_began: u64,
    /// Stays 0 if the statement did not get the write lock.
    pub(super) wait_ended: u64,
    /// When its changes went to the raft log.
    pub(super) commit: u64,
    /// The end of the last statement that has ended.
    pub(super) ended: u64,
    pub(super) transaction: u64,
    /// When the session took the write lock. Meaningful only while it holds the lock.
    pub(super) lock: u64,
    /// Since when that lock blocks other sessions, not counting what was already logged.
    pub(super) blocking: u64,
    /// The lock is not logged again before this time.
    pub(super) quiet_until: u64,
}

impl Times {
    /// Returns the duration of a statement that has ended.
    pub(super) fn total(&self) -> u64 {
        self.ended.saturating_sub(self.statement)
    }

    /// Returns how long that statement waited for the write lock, if it had to.
    pub(super) fn wait(&self) -> Option<u64> {
        let end = if self.wait_ended != 0 {
            self.wait_ended
        } else {
            self.ended
        };
        (self.wait_began != 0).then(|| end.saturating_sub(self.wait_began))
    }

    /// Returns how long its commit took, if it had one.
    pub(super) fn commit(&self) -> Option<u64> {
        (self.commit != 0).then(|| self.ended.saturating_sub(self.commit))
    }
}

/// A session at the time `now`, with the layout of C's `struct glue_session_facts`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts {
    pub(super) times: Times,
    pub(super) now: u64,
    /// Numbers the node's sessions from 1.
    pub(super) serial: u64,
    /// The serial number of the session that holds the write lock of this one's database, or 0.
    pub(super) holder: u64,
    pub(super) connected_ms: u64,
    /// When the client last sent something.
    pub(super) active_ms: u64,
    /// When the wait for the write lock began. Unlike `Times::wait_began`, it includes the extension's earlier attempts.
    pub(super) waiting_since_ms: u64,
    /// The type of the last request.
    pub(super) request: u8,
    pub(crate) is_in_process: bool,
    pub(super) is_extension: bool,
    pub(super) is_ended: bool,
    /// Also true while a statement runs outside a transaction.
    pub(super) in_transaction: bool,
    pub(super) runs: bool,
    /// The statement waits until the client has read rows.
    pub(super) sends: bool,
    pub(super) holds_lock: bool,
    /// Statements wait for the write lock of this session's database.
    pub(super) has_waiters: bool,
}

/// The parts of a session's description that take system calls or copies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Texts {
    pub(crate) peer: String,
    pub(crate) process: Option<Process>,
    pub(crate) database: Option<String>,
    pub(crate) sql: Option<String>,
}

impl Facts {
    pub(super) fn state(&self) -> State {
        let times = &self.times;
        match self.runs {
            false if self.is_ended => State::Ended,
            false if self.in_transaction => State::IdleInTransaction,
            false => State::Idle,
            true if self.sends => State::Sending,
            true if times.commit != 0 => State::Committing,
            true if times.wait_began != 0 && times.wait_ended == 0 => State::Waiting,
            true => State::Running,
        }
    }

    pub(super) fn since(&self, time: u64) -> Duration {
        Duration::from_nanos(self.now.saturating_sub(time))
    }

    /// Returns the time since the running statement began, or else since the session became idle.
    pub(super) fn in_state(&self) -> Duration {
        self.since(match self.state() {
            State::Waiting => self.times.statement.min(nanos(self.waiting_since_ms)),
            _ if self.runs => self.times.statement,
            _ => self.times.ended.max(nanos(self.active_ms)),
        })
    }

    /// Describes the session. Its id is `first_id` plus its serial number.
    pub(super) fn describe(&self, first_id: u64, texts: Texts) -> SessionInfo {
        let state = self.state();
        let statement = texts.sql.and_then(|sql| match self.request {
            COMMIT_PAGES => Some("COMMIT".to_owned()),
            VERSION | FETCH => None,
            _ => Some(sql.trim().to_owned()),
        });
        SessionInfo {
            id: first_id + self.serial,
            state,
            is_extension: self.is_extension,
            waits_for: (state == State::Waiting && self.holder != 0).then_some(first_id + self.holder),
            connected: self.since(nanos(self.connected_ms)),
            in_state: self.in_state(),
            transaction: self.in_transaction.then(|| self.since(self.times.transaction)),
            write_lock: self.holds_lock.then(|| self.since(self.times.lock)),
            peer: texts.peer,
            process: texts.process,
            database: texts.database,
            statement,
        }
    }
}

fn nanos(ms: u64) -> u64 {
    ms.saturating_mul(1_000_000)
}
