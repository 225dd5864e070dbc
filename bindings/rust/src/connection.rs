//! Opens a database, runs statements on it, and waits for its changes.

use std::ptr::null_mut;
use std::time::Duration;

use crate::call::{c_database, c_members, check, milliseconds, output, size, text_output};
use crate::callback::with_progress;
use crate::error::{ErrorKind, Result};
use crate::ffi;
use crate::interrupt::{InterruptHandle, Target};
use crate::rows::{Row, Rows};
use crate::statement::{Statement, count};
use crate::tls::Tls;
use crate::value::Value;

/// The usual limit for [`Connection::set_replay`]: 1 MiB.
pub const REPLAY_LIMIT: u64 = ffi::REPLAY_LIMIT as u64;

/// A connection to the leader with one database open. It follows the leadership when that changes.
#[derive(Debug)]
pub struct Connection {
    /// 0 after a queue has taken it for closing.
    pub(crate) session: u64,
}

/// Says which statements run without foreign keys (docs/using/sql.md).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(i32)]
pub enum ForeignKeys {
    /// DROP TABLE keeps the rows of other tables while the latest `PRAGMA foreign_keys` has said OFF.
    /// Until that PRAGMA is set, a DROP TABLE that would change them fails.
    Default = ffi::FOREIGN_KEYS_DEFAULT,
    /// DROP TABLE keeps the rows of other tables unless that PRAGMA has switched foreign keys on.
    KeepRows = ffi::FOREIGN_KEYS_KEEP_ROWS,
    /// All statements run without foreign keys.
    Off = ffi::FOREIGN_KEYS_OFF,
    /// A transaction runs without foreign keys, and its commit fails if it leaves new orphans. Other statements run as with
    /// `KeepRows`.
    AtCommit = ffi::FOREIGN_KEYS_AT_COMMIT,
    /// As `AtCommit`. The commit also fails if more foreign keys would refer to a missing table, or to columns that are missing or
    /// not unique.
    AtCommitStrict = ffi::FOREIGN_KEYS_AT_COMMIT_STRICT,
    /// As `Default`, but `PRAGMA foreign_keys` inside a transaction affects only DROP TABLE.
    Fixed = ffi::FOREIGN_KEYS_FIXED,
}

/// Says who answers a connection's reads (docs/using/reads.md). Without a node in this process it is always the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadMode {
    /// The leader. This is the default.
    Leader,
    /// The node's own copy, with every write that was acknowledged before the read; the leader if the copy cannot.
    Linearizable,
    /// The node's own copy, with data of at most this age; the leader if the copy cannot.
    Bounded(Duration),
    /// As `Linearizable`, but fails with [`ErrorKind::Stale`] instead of asking the leader.
    LinearizableLocalOnly,
    /// As `Bounded`, but fails with [`ErrorKind::Stale`] instead of asking the leader.
    BoundedLocalOnly(Duration),
}

impl Connection {
    /// Connects to a cluster without a node in this process. `members` are the addresses of some members.
    pub fn open(members: &[&str], database: &str) -> Result<Self> {
        let (members, database) = (c_members(members)?, c_database(database)?);
        // SAFETY: the strings live through the call, and `output` passes a writable place.
        output(|out| unsafe { ffi::dqlitepy_session_open_addresses(members.as_ptr(), database.as_ptr(), out) })
            .map(Self::new)
    }

    /// Connects as [`open`](Self::open) does, with a certificate of its own.
    pub fn open_with_tls(members: &[&str], database: &str, tls: &Tls) -> Result<Self> {
        let (members, database) = (c_members(members)?, c_database(database)?);
        let [certificate, key, pool] = tls.pointers();
        // SAFETY: the strings live through the call, the pool may be NULL, and `output` passes a writable place.
        output(|out| unsafe {
            ffi::dqlitepy_session_open_tls(members.as_ptr(), database.as_ptr(), certificate, key, pool, out)
        })
        .map(Self::new)
    }

    pub(crate) fn new(session: u64) -> Self {
        Self { session }
    }

    /// Runs a statement and returns the number of changed rows. Without parameters it may be several statements.
    pub fn execute(&self, sql: &str, parameters: &[Value]) -> Result<u64> {
        if !parameters.is_empty() {
            return self.prepare(sql)?.execute(parameters);
        }
        // SAFETY: the text has the given size, the first place may be NULL, and `output` passes a writable one.
        output(|out| unsafe {
            ffi::dqlitepy_session_exec(self.session, sql.as_ptr().cast(), size(sql), null_mut(), out)
        })
        .map(count)
    }

    /// Runs several statements. Outside a transaction each is committed on its own, so those before an error stay.
    pub fn execute_batch(&self, sql: &str) -> Result<()> {
        self.execute(sql, &[]).map(drop)
    }

    /// Runs a long script as [`execute_batch`](Self::execute_batch) does, but with fewer requests inside a transaction.
    ///
    /// `progress` gets the bytes that are done and their total, and cancels with false. After a failed statement it is called
    /// once more, with the offset at which the last successful one ends.
    pub fn execute_script(&self, sql: &str, progress: impl FnMut(u64, u64) -> bool) -> Result<()> {
        // SAFETY: the text has the given size, and the callback and its data live through the call.
        with_progress(progress, |report, data| unsafe {
            ffi::dqlitepy_session_exec_script(self.session, sql.as_ptr().cast(), size(sql), report, data)
        })
    }

    /// Runs a statement for each set of parameters, all or none, and returns the number of changed rows.
    pub fn execute_many(&self, sql: &str, sets: impl IntoIterator<Item: AsRef<[Value]>>) -> Result<u64> {
        let mut statement = self.prepare(sql)?;
        for set in sets {
            statement.bind_all(set.as_ref())?;
            statement.add_batch()?;
        }
        statement.run_batch()
    }

    /// Runs one statement for its rows. Another statement on the connection first receives the unread rows into memory,
    /// and fails if they exceed 64 MiB.
    pub fn query(&self, sql: &str, parameters: &[Value]) -> Result<Rows<'_>> {
        if !parameters.is_empty() {
            return self.prepare(sql)?.query(parameters);
        }
        // SAFETY: the text has the given size, and `output` passes a writable place.
        output(|out| unsafe { ffi::dqlitepy_session_query(self.session, sql.as_ptr().cast(), size(sql), out) })
            .and_then(Rows::new)
    }

    /// Runs one statement and maps its first row. Without a row the error is [`ErrorKind::NoRows`].
    pub fn query_row<T>(&self, sql: &str, parameters: &[Value], map: impl FnOnce(&Row<'_>) -> Result<T>) -> Result<T> {
        self.query(sql, parameters)?.first(map)
    }

    /// Prepares exactly one statement. The library keeps the last ones, so preparing a text again needs no round trip.
    pub fn prepare(&self, sql: &str) -> Result<Statement<'_>> {
        let mut used = 0;
        // SAFETY: the text has the given size, and both places live through the call.
        let handle = output(|out| unsafe {
            ffi::dqlitepy_session_prepare(self.session, sql.as_ptr().cast(), size(sql), out, &raw mut used)
        })?;
        Statement::new(handle, sql, used)
    }

    /// Whether a transaction is open, including one that was lost and waits for its rollback.
    #[must_use]
    pub fn in_transaction(&self) -> bool {
        // SAFETY: `output` passes a writable place. Only a handle from before a fork fails, and it has no transaction.
        output(|out| unsafe { ffi::dqlitepy_session_in_transaction(self.session, out) }).is_ok_and(|inside| inside != 0)
    }

    /// Returns the address of the leader that the connection uses.
    pub fn leader(&self) -> Result<String> {
        // SAFETY: the function writes a string for us to free.
        unsafe { text_output(|out| ffi::dqlitepy_session_leader(self.session, out)) }
    }

    /// Returns the version of the database, which grows with every change.
    pub fn database_version(&self) -> Result<u64> {
        // SAFETY: `output` passes a writable place.
        output(|out| unsafe { ffi::dqlitepy_session_database_version(self.session, out) })
    }

    /// Waits until the database's version is above `since` and returns it, or `None` after the connection's timeout.
    ///
    /// Pass each version to the next call, and no change is missed. A call may return without a change.
    pub fn await_change(&self, since: u64) -> Result<Option<u64>> {
        // SAFETY: `output` passes a writable place.
        match output(|out| unsafe { ffi::dqlitepy_session_await_change(self.session, since, out) }) {
            Err(error) if error.kind() == ErrorKind::Timeout => Ok(None),
            other => other.map(Some),
        }
    }

    /// Returns a handle with which other threads end this connection's calls.
    #[must_use]
    pub fn get_interrupt_handle(&self) -> InterruptHandle {
        InterruptHandle(Target::Connection(self.session))
    }

    /// Sets how long each later call may take. Zero restores the default.
    pub fn set_timeout(&self, timeout: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_timeout(self.session, milliseconds(timeout)) })
    }

    /// Sets how long a statement is retried while other connections lock the database (default: 10 s).
    pub fn set_busy_timeout(&self, timeout: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_busy_timeout(self.session, milliseconds(timeout)) })
    }

    /// Saves a round trip for each new SELECT with parameters if the leader is on another host, and for each new write inside a
    /// transaction. [`prepare`](Self::prepare) then leaves the errors in the text to the first run.
    pub fn set_deferred_prepare(&self, is_deferred: bool) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_deferred_prepare(self.session, is_deferred.into()) })
    }

    /// Chooses which later statements run without foreign keys, also inside a transaction.
    pub fn set_foreign_keys(&self, mode: ForeignKeys) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_foreign_keys(self.session, mode as i32) })
    }

    /// Lets transactions with up to `limit` bytes of SQL and values survive a lost leader (docs/concepts/failover.md). [`REPLAY_LIMIT`]
    /// is the usual limit, and `None` switches replay off. Fails inside a transaction.
    pub fn set_replay(&self, limit: Option<u64>) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_replay(self.session, limit.unwrap_or(0)) })
    }

    /// Lets immediate transactions take the write lock before earlier commits are durable. A write's count and rowid are then final
    /// only when the commit has succeeded. Fails inside a transaction.
    pub fn set_pipelined_commits(&self, is_on: bool) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_pipelined_commits(self.session, is_on.into()) })
    }

    /// Limits the bytes of one statement's rows; 0, the default, means no limit. A larger result fails with SQLite's code 18.
    pub fn set_max_result(&self, bytes: u64) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_max_result(self.session, bytes) })
    }

    /// Sets who answers later reads.
    pub fn set_read_mode(&self, mode: ReadMode) -> Result<()> {
        let (mode, age) = match mode {
            ReadMode::Leader => (ffi::READ_LEADER, Duration::ZERO),
            ReadMode::Linearizable => (ffi::READ_LINEARIZABLE, Duration::ZERO),
            ReadMode::Bounded(age) => (ffi::READ_BOUNDED, age),
            ReadMode::LinearizableLocalOnly => (ffi::READ_LINEARIZABLE | ffi::READ_LOCAL_ONLY, Duration::ZERO),
            ReadMode::BoundedLocalOnly(age) => (ffi::READ_BOUNDED | ffi::READ_LOCAL_ONLY, age),
        };
        // Rounded down, because the age is an upper bound.
        let age = age.as_millis().try_into().unwrap_or(u32::MAX);
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_session_set_read_mode(self.session, mode, age) })
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if self.session != 0 {
            // SAFETY: the handle belongs to this value and is not used afterwards.
            unsafe { ffi::dqlitepy_session_close(self.session) };
        }
    }
}
