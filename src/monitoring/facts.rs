//! Defines the per-session data that the C code in vendor/glue records, and derives a session's state from that data.

use std::time::Duration;

use crate::wire::{Process, SessionInfo, State};

/// The maximum length, in bytes, of the SQL text that is shown or logged for a statement.
pub(crate) const LONGEST_STATEMENT: usize = 1000;

/// The type codes of requests that the SQLite extension sends (docs/internals/protocol.md, section 5). dqlite runs a dummy SQL
/// statement for each such request, so the text of that statement is left out of a session's description.
const COMMIT_PAGES: u8 = 207;
const COMMIT_FENCED: u8 = 213;
const VERSION: u8 = 210;
const FETCH: u8 = 211;

/// With this statement a driver says that it has begun the transaction only for a write that has failed. It is a plain SELECT,
/// so any leader can run it.
const DECLARES_EMPTY: &[u8] = b"SELECT 'dqlitepy: empty transaction'";

/// How long an empty transaction may be idle while it blocks others. A program that has caught the error of its first write may
/// still read and update under the lock, but a program that has raised the error never ends the transaction.
pub(super) const EMPTY_IDLE: Duration = Duration::from_secs(2);

/// The timestamps of a session's events, in nanoseconds of the monotonic clock. 0 means that the event has not happened.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Times {
    /// The time at which the latest statement arrived. `wait_began`, `wait_ended` and `commit` refer to this statement.
    pub(super) statement: u64,
    pub(super) wait_began: u64,
    /// The time at which the latest statement got the write lock after waiting for it. Stays 0 if it did not get the lock.
    pub(super) wait_ended: u64,
    /// The time at which the latest statement's changes were submitted to the Raft log.
    pub(super) commit: u64,
    /// The time at which the session last finished a statement.
    pub(super) ended: u64,
    pub(super) transaction: u64,
    /// The time at which the session took the write lock. Meaningful only while the session holds the lock.
    pub(super) lock: u64,
    /// The time at which the session's write lock began to block other sessions. Reset to 0 when a warning about it is logged.
    pub(super) blocking: u64,
    /// The sum of the pauses between statements during which that lock has blocked others.
    pub(super) paused: u64,
    /// The earliest time for the next warning that the session's write lock blocks other sessions.
    pub(super) quiet_until: u64,
    /// The time of the first probe after which neither the session nor the member on its host has sent anything.
    pub(super) probed: u64,
    /// The number of such probes.
    pub(super) probes: u32,
    /// The key of the latest statement's line in the totals.
    pub(super) line: u64,
    /// The time at which the transaction took the write lock, until the lock's duration has been added to the totals.
    pub(super) held_since: u64,
    /// The key of the line to which the time under the write lock is added.
    pub(super) holder_line: u64,
    /// The nanoseconds under the write lock in which statements or the commit ran.
    pub(super) held_busy: u64,
    /// Whether the client has declared its transaction empty, and no write has succeeded since.
    pub(super) is_empty: bool,
}

impl Times {
    /// Notes a statement that has succeeded inside a transaction. Returns true if the statement is `DECLARES_EMPTY` and has to
    /// be refused.
    ///
    /// A server's later requests may keep the session from ever being idle for long. A disconnection could hit any of those
    /// requests, so the driver repeats its declaration, and rolls back when the declaration fails.
    pub(crate) fn note_success<'a>(&mut self, writes: bool, sql: impl FnOnce() -> &'a [u8]) -> bool {
        let declares = !writes && sql() == DECLARES_EMPTY;
        self.is_empty = declares || (self.is_empty && !writes);
        declares && Duration::from_nanos(self.paused) >= EMPTY_IDLE
    }

    /// Returns the duration of the latest statement, in nanoseconds. The statement must have ended.
    pub(super) fn total(&self) -> u64 {
        self.ended.saturating_sub(self.statement)
    }

    /// Returns the nanoseconds that the latest statement ran, without its wait for the write lock and its commit.
    pub(super) fn run(&self) -> u64 {
        let others = self.wait().unwrap_or(0) + self.commit().unwrap_or(0);
        self.total().saturating_sub(others)
    }

    /// Returns the nanoseconds that the latest statement waited for the write lock, or None if it did not wait.
    pub(super) fn wait(&self) -> Option<u64> {
        let end = if self.wait_ended != 0 {
            self.wait_ended
        } else {
            self.ended
        };
        (self.wait_began != 0).then(|| end.saturating_sub(self.wait_began))
    }

    /// Returns the nanoseconds that the latest statement's commit took, or None if it committed nothing.
    pub(super) fn commit(&self) -> Option<u64> {
        (self.commit != 0).then(|| self.ended.saturating_sub(self.commit))
    }
}

/// A snapshot of a client session's state, taken at the time in the field `now`.
#[repr(C)]
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Facts {
    pub(super) times: Times,
    pub(super) now: u64,
    /// The session's serial number on this node, starting at 1.
    pub(super) serial: u64,
    /// The serial number of the session that holds the write lock on this session's database, or 0 if there is none.
    pub(super) holder: u64,
    pub(super) connected_ms: u64,
    /// The time at which the client last sent data, in milliseconds of the monotonic clock.
    pub(super) active_ms: u64,
    /// The time at which the session began to wait for the write lock, in milliseconds of the monotonic clock. If the SQLite
    /// extension repeats its request for the lock, this field keeps the time of the first request, whereas `Times::wait_began`
    /// changes to the time of the latest.
    pub(super) waiting_since_ms: u64,
    /// The id of the member whose process has the session, if that member answers this leader's heartbeats. Otherwise 0.
    pub(super) host: u64,
    /// For the holder of a write lock: the id of the member on its host, if that is connected and not known to run. Otherwise 0.
    pub(super) suspected_host: u64,
    /// The session's own limit for an idle write lock, or 0.
    pub(super) idle_lock_ms: u32,
    /// The protocol type code of the client's latest request.
    pub(super) request: u8,
    pub(crate) is_in_process: bool,
    pub(super) is_extension: bool,
    pub(super) is_ended: bool,
    /// Whether a transaction is open, including the implicit transaction of a statement that runs in autocommit mode.
    pub(super) in_transaction: bool,
    pub(super) runs: bool,
    /// Whether the running statement is paused until the client has read the rows already sent.
    pub(super) sends: bool,
    pub(super) holds_lock: bool,
    /// Whether any statements are waiting for the write lock on this session's database.
    pub(super) has_waiters: bool,
}

/// The parts of a session's description that are expensive to collect, because they need system calls or string copies.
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

    /// Returns true if the session waits for a client whose host is not known to run.
    pub(super) fn may_be_frozen(&self) -> bool {
        self.suspected_host != 0 && matches!(self.state(), State::IdleInTransaction | State::Sending)
    }

    pub(super) fn since(&self, time: u64) -> Duration {
        Duration::from_nanos(self.now.saturating_sub(time))
    }

    /// Returns how long the current statement has been running. If none runs, returns how long the session has been idle.
    pub(super) fn in_state(&self) -> Duration {
        self.since(match self.state() {
            State::Waiting => self.times.statement.min(nanos(self.waiting_since_ms)),
            _ if self.runs => self.times.statement,
            _ => self.times.ended.max(nanos(self.active_ms)),
        })
    }

    /// Builds the description of this session that operators see. The session's id is `first_id` plus its serial number.
    pub(super) fn describe(&self, first_id: u64, texts: Texts) -> SessionInfo {
        let state = self.state();
        let statement = texts.sql.and_then(|sql| match self.request {
            COMMIT_PAGES | COMMIT_FENCED => Some("COMMIT".to_owned()),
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
