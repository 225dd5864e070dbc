//! Records a transaction, and decides whether it may run again after a lost leader or a conflict (docs/concepts/failover.md).
//!
//! A replay is a new transaction with the same statements. If all its results equal those that the caller has received, the caller
//! cannot tell the two apart. So the cluster needs no knowledge of replays to keep transactions serializable.
//! A transaction that had the write lock also needs an unchanged database (`check_lock`).

mod origin;
mod values;

use std::fmt;

use twox_hash::XxHash3_64;

use crate::error::{Error, Kind};
use crate::failure::{Failed, code, was_stopped};
use crate::variation::keeps;
use crate::wire::{SESSION_ENDED, Value};
pub use origin::{Origin, RESTORE_STEP, check_lock, kept_fingerprint, time_to_yield};
pub use values::Values;

/// The default limit of a record, in bytes.
pub const DEFAULT_LIMIT: u64 = 1 << 20;

/// SQLite's codes that depend only on the statement and the data: ERROR, READONLY, CONSTRAINT, MISMATCH, AUTH and RANGE.
const REPEATABLE: [i32; 6] = [1, 8, 19, 20, 23, 25];

/// A hash of everything that one call has returned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    hash: u64,
    parts: u64,
}

impl Digest {
    /// Adds the body of a ROWS message, which has the columns, the types, the values and the end marker.
    #[inline]
    pub fn rows(self, body: &[u8]) -> Self {
        let parts = self.parts + 1;
        Self { parts, ..self }.bytes(body)
    }

    /// Adds a row id and a count.
    #[inline]
    pub fn numbers(self, rowid: i64, count: i64) -> Self {
        self.bytes([rowid.to_le_bytes(), count.to_le_bytes()].as_flattened())
    }

    pub fn error(self, error: &Error) -> Self {
        self.numbers(error.kind() as i64, error.sqlite_code().into())
            .bytes(error.message().as_bytes())
    }

    #[inline]
    pub fn bytes(self, bytes: &[u8]) -> Self {
        let hash = XxHash3_64::oneshot_with_seed(self.hash, bytes);
        Self { hash, ..self }
    }

    /// Returns the number of ROWS messages.
    pub fn parts(self) -> u64 {
        self.parts
    }
}

/// The reason why a transaction does not continue on the next leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The record would exceed this limit.
    TooLarge(u64),
    NoMemory,
    /// A statement was interrupted, met a limit, or has an unknown outcome.
    Stopped,
    /// Repeating a refused COMMIT could commit a part of the transaction.
    RefusedCommit,
    /// An operator or a limit has ended the session, whose connection closed without that reason.
    Ended,
    /// The caller has asked whether the database has changed, and a new connection cannot confirm the answer.
    SawVersion,
    TemporaryState,
    LeaseLost,
    /// The `Origin` could not be read.
    UnknownOrigin,
    OtherDatabase,
    /// The transaction had the write lock, and the database has changed since.
    OtherCommit,
    /// The transaction had the write lock, and a leader has reported no fingerprint.
    UnknownContent,
    /// The step with this number, counted from 1, has another result.
    Mismatch(usize),
    /// The replay has lost its own connection.
    LostAgain,
    /// The replay has failed in another way.
    Failed(Error),
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge(limit) => write!(f, "its statements and values exceed the replay limit of {limit} bytes"),
            Self::NoMemory => f.write_str("there was no memory to record it"),
            Self::Stopped => f.write_str("one of its statements was interrupted or met a limit"),
            Self::RefusedCommit => f.write_str("an earlier COMMIT of it was refused"),
            Self::Ended => write!(f, "an operator or the limit for idle transactions {SESSION_ENDED}"),
            Self::SawVersion => f.write_str("it has read the database's version"),
            Self::TemporaryState => f.write_str("temporary tables or other state were lost with the connection"),
            Self::LeaseLost => f.write_str("the session's lease is lost"),
            Self::UnknownOrigin => f.write_str("the leader did not report the database's schema version"),
            Self::OtherDatabase => f.write_str("the database may have been deleted or restored"),
            Self::OtherCommit => f.write_str(
                "another writer has committed since it got the write lock (run_transaction repeats such a transaction)",
            ),
            Self::UnknownContent => f.write_str(
                "it had the write lock, and a leader cannot tell whether another writer has committed since, as with \
                 go-dqlite (run_transaction repeats such a transaction)",
            ),
            Self::Mismatch(step) => write!(f, "its statement {step}, counting BEGIN, had another result"),
            Self::LostAgain => f.write_str("the connection was lost again and again"),
            Self::Failed(error) => f.write_str(crate::failure::cause_of(error)),
        }
    }
}

/// Returns true if `failed` means that the leader or the connection was lost, and that the transaction is known not to be
/// committed. `commits` tells whether the statement would have committed it.
pub fn is_lost_leader(failed: &Failed, commits: bool) -> bool {
    let commits = commits && keeps("replay_of_unknown_commit");
    let error = match failed {
        Failed::NotRun(error) => error,
        Failed::Ended(error) if error.kind() == Kind::Retry => error,
        Failed::Undecided { error, is_disk_failure } if !commits && !is_disk_failure => error,
        _ => return false,
    };
    !was_stopped(error)
}

/// Returns true if a statement did not get the write lock. Such a statement has no effect and shows no data, so a record omits it.
pub fn is_busy(error: &Error) -> bool {
    error.sqlite_code() & 0xff == code::BUSY as i32
}

/// Returns true if an error counts as a result that a replay can compare.
pub fn is_repeatable(error: &Error) -> bool {
    matches!(error.kind(), Kind::Invalid | Kind::Misuse) || REPEATABLE.contains(&(error.sqlite_code() & 0xff))
}

/// One recorded call. `C` tells the session how to repeat it.
pub struct Step<'a, C> {
    pub call: C,
    pub sql: &'a str,
    pub values: Values<'a>,
    pub seen: Digest,
    pub is_last: bool,
}

struct Entry<C> {
    call: C,
    sql_end: usize,
    values_end: usize,
    seen: Digest,
}

/// The calls of one transaction, from its BEGIN on. A statement that commits is never part of it.
pub struct Record<C> {
    entries: Vec<Entry<C>>,
    sql: String,
    values: Vec<u8>,
    limit: u64,
    obstacle: Option<Obstacle>,
    /// Whether the transaction has had its one attempt to resolve a conflict.
    pub had_conflict: bool,
}

impl<C: Copy> Record<C> {
    pub fn new(limit: u64) -> Self {
        Self {
            entries: Vec::new(),
            sql: String::new(),
            values: Vec::new(),
            limit,
            obstacle: None,
            had_conflict: false,
        }
    }

    /// Appends a call that has returned, with copies of its text and values.
    #[inline]
    pub fn push<'a>(&mut self, call: C, sql: &str, values: impl IntoIterator<Item = Value<'a>>, seen: Digest) {
        if self.obstacle.is_none()
            && let Err(obstacle) = self.try_push(call, sql, values.into_iter(), seen)
        {
            self.forbid(obstacle);
        }
    }

    #[inline]
    fn try_push<'a>(
        &mut self,
        call: C,
        sql: &str,
        mut values: impl Iterator<Item = Value<'a>>,
        seen: Digest,
    ) -> Result<(), Obstacle> {
        let others = (self.entries.len() + 1) * size_of::<Entry<C>>() + self.sql.len() + sql.len();
        let limit = self.limit;
        let check = |values: usize| match (others + values) as u64 <= limit {
            true => Ok(()),
            false => Err(Obstacle::TooLarge(limit)),
        };
        check(self.values.len())?;
        values.try_for_each(|value| {
            let (head, bytes) = values::encode(value);
            let size = head.len() + bytes.len();
            check(self.values.len() + size)?;
            self.values.try_reserve(size).map_err(|_| Obstacle::NoMemory)?;
            self.values.extend_from_slice(&head);
            self.values.extend_from_slice(bytes);
            Ok::<_, Obstacle>(())
        })?;
        self.sql.try_reserve(sql.len()).map_err(|_| Obstacle::NoMemory)?;
        self.entries.try_reserve(1).map_err(|_| Obstacle::NoMemory)?;
        self.sql.push_str(sql);
        self.entries.push(Entry {
            call,
            sql_end: self.sql.len(),
            values_end: self.values.len(),
            seen,
        });
        Ok(())
    }

    pub fn last_seen(&self) -> Digest {
        self.entries.last().map(|last| last.seen).unwrap_or_default()
    }

    pub fn last_call(&mut self) -> Option<&mut C> {
        self.entries.last_mut().map(|last| &mut last.call)
    }

    /// Updates the digest of the last call, whose rows arrive after it has returned.
    pub fn amend(&mut self, seen: Digest) {
        if let Some(last) = self.entries.last_mut() {
            last.seen = seen;
        }
    }

    /// Rules out a replay for good, and frees the record's memory.
    #[cold]
    pub fn forbid(&mut self, obstacle: Obstacle) {
        let obstacle = self.obstacle.take().or(Some(obstacle));
        *self = Self {
            obstacle,
            had_conflict: self.had_conflict,
            ..Self::new(self.limit)
        };
    }

    /// Returns the SQL of each step.
    pub fn texts(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().scan(0, |start, entry| {
            self.sql.get(std::mem::replace(start, entry.sql_end)..entry.sql_end)
        })
    }

    pub fn obstacle(&self) -> Option<&Obstacle> {
        self.obstacle.as_ref()
    }

    /// Rules out a replay after a failure that it could not reproduce.
    pub fn note_failure(&mut self, failed: &Failed, commits: bool) {
        match failed {
            _ if is_lost_leader(failed, commits) => {}
            Failed::Refused(_) | Failed::Misreported if commits => self.forbid(Obstacle::RefusedCommit),
            Failed::Refused(error) if is_repeatable(error) || is_busy(error) => {}
            Failed::Misreported => {}
            _ => self.forbid(Obstacle::Stopped),
        }
    }

    /// Calls `run` for each step, and compares its result. `run` must fail if the new transaction is no longer open. After an
    /// error the session must roll back; otherwise it repeats the call that met the loss.
    pub fn replay(&self, mut run: impl FnMut(Step<'_, C>) -> Result<Digest, Error>) -> Result<(), Obstacle> {
        self.obstacle.clone().map_or(Ok(()), Err)?;
        let (mut sql_start, mut values_start) = (0, 0);
        for (number, entry) in (1..).zip(&self.entries) {
            let step = Step {
                call: entry.call,
                sql: &self.sql[sql_start..entry.sql_end],
                values: Values(&self.values[values_start..entry.values_end]),
                seen: entry.seen,
                is_last: number == self.entries.len(),
            };
            let differs = run(step).map_err(Obstacle::Failed)? != entry.seen;
            if differs
                && (keeps("replay_without_last_result") || number < self.entries.len())
                && (keeps("replay_of_conflict_without_first_read") || !self.had_conflict || number != 2)
            {
                return Err(Obstacle::Mismatch(number));
            }
            (sql_start, values_start) = (entry.sql_end, entry.values_end);
        }
        Ok(())
    }
}
