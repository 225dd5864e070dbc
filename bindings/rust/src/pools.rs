//! Offers what connection pools and servers need to run other programs' SQL (docs/using/bindings.md).

use crate::call::{c_string, check, output, size, text_output};
use crate::connection::Connection;
use crate::error::Result;
use crate::ffi;
use crate::rows::Rows;
use crate::statement::{Statement, count};

/// The state that statements have left in a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConnectionState {
    /// A transaction is open, or is lost and awaits its rollback.
    pub in_transaction: bool,
    /// There are temporary objects, attached databases or settings that `saved` cannot restore.
    pub has_temporary_state: bool,
    /// `last_insert_rowid()`, `changes()` or `total_changes()` may be other than 0.
    pub has_counters: bool,
    /// The latest `PRAGMA foreign_keys` has said OFF, even if SQLite has ignored it.
    pub foreign_keys_off: bool,
    /// Do not repeat the lost transaction automatically: an operator or a limit has ended it, or it may have crashed leaders.
    pub was_stopped: bool,
    /// At most 2,048 bytes for [`Connection::resume`]. Empty for a new connection.
    pub saved: String,
}

/// The changes of one statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Changes {
    /// The number of rows that an INSERT, UPDATE or DELETE has changed; 0 for other statements.
    pub rows: u64,
    /// The rowid of the last row that the statement has inserted. An upsert that only updates has none.
    pub last_insert_rowid: Option<i64>,
}

impl Connection {
    /// Rolls back, and discards all state that SQL has left. Prepared statements and the settings made by methods stay. Only the
    /// rollback needs a round trip.
    pub fn reset(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_session_reset(self.session) })
    }

    /// Reports the connection's state without a round trip.
    pub fn state(&self) -> Result<ConnectionState> {
        let mut flags = 0;
        // SAFETY: the place for the flags lives through the call, and the function writes a string for us to free.
        let saved = unsafe { text_output(|out| ffi::dqlitepy_session_state(self.session, &raw mut flags, out)) }?;
        Ok(ConnectionState {
            in_transaction: flags & ffi::STATE_TRANSACTION != 0,
            has_temporary_state: flags & ffi::STATE_TEMPORARY != 0,
            has_counters: flags & ffi::STATE_COUNTERS != 0,
            foreign_keys_off: flags & ffi::STATE_FOREIGN_KEYS_OFF != 0,
            was_stopped: flags & ffi::STATE_STOPPED != 0,
            saved,
        })
    }

    /// Resets the connection, and continues the one with this [`ConnectionState::saved`] as if that had lost its leader without
    /// replay. The text need not be trusted.
    pub fn resume(&self, saved: &str) -> Result<()> {
        let saved = c_string(saved, "the saved state")?;
        // SAFETY: the string lives through the call.
        check(unsafe { ffi::dqlitepy_session_resume(self.session, saved.as_ptr()) })
    }

    /// Opens a connection with this one's present settings, on which reads can run while this one is busy. It sees this one's
    /// commits in every read mode, and works until this one is closed. None if this one has temporary state. Does not block.
    pub fn spare(&self) -> Result<Option<Self>> {
        // SAFETY: the place lives through the call.
        let session = output(|out| unsafe { ffi::dqlitepy_session_spare(self.session, 0, out) })?;
        Ok(if session == 0 { None } else { Some(Self { session }) })
    }

    /// Prepares the first statement of a text, if it has any. Also returns the rest, which is empty unless another statement
    /// follows.
    pub fn prepare_first<'s>(&self, sql: &'s str) -> Result<Option<(Statement<'_>, &'s str)>> {
        let mut used = 0;
        // SAFETY: the text has the given size, and both places live through the call.
        let handle = output(|out| unsafe {
            ffi::dqlitepy_session_prepare(self.session, sql.as_ptr().cast(), size(sql), out, &raw mut used)
        })?;
        Ok((handle != 0).then(|| (Statement::owning(handle), sql.get(used as usize..).unwrap_or_default())))
    }

    /// Prepares a statement for [`execute_writes`](Self::execute_writes) without a round trip. Returns `None` unless the text is one
    /// INSERT, UPDATE or DELETE of at most 64 KiB without RETURNING.
    pub fn prepare_write(&self, sql: &str) -> Result<Option<Statement<'_>>> {
        // SAFETY: the text has the given size, and `output` passes a writable place.
        let handle = output(|out| unsafe {
            ffi::dqlitepy_session_prepare_write(self.session, sql.as_ptr().cast(), size(sql), out)
        })?;
        Ok((handle != 0).then(|| Statement::owning(handle)))
    }

    /// Runs writes with their bound values in the open transaction, in few round trips, and stops at the first error. Appends the
    /// changes of each successful one to `changes`.
    pub fn execute_writes(&self, writes: &[Statement<'_>], changes: &mut Vec<Changes>) -> Result<()> {
        let handles: Vec<u64> = writes.iter().map(|it| it.handle).collect();
        let none = ffi::RawChanges {
            has_succeeded: 0,
            has_id: 0,
            last_insert_id: 0,
            rows_affected: 0,
        };
        let mut raw = vec![none; handles.len()];
        // SAFETY: both arrays have the given length, and live through the call.
        let done = check(unsafe {
            ffi::dqlitepy_session_exec_writes(self.session, handles.as_ptr(), raw.len() as u64, raw.as_mut_ptr())
        });
        changes.extend(raw.iter().take_while(|it| it.has_succeeded != 0).map(|it| Changes {
            rows: count(it.rows_affected),
            last_insert_rowid: (it.has_id != 0).then_some(it.last_insert_id),
        }));
        done
    }
}

impl<'a> Statement<'a> {
    /// Runs any statement with the bound values, for its rows and its [changes](Rows::changes).
    pub fn run(&mut self) -> Result<Rows<'a>> {
        // SAFETY: `output` passes a writable place. Rows may outlive their statement.
        output(|rows| unsafe { ffi::dqlitepy_statement_run(self.handle, rows) }).and_then(Rows::new)
    }
}

impl Rows<'_> {
    /// Returns the changes of [`Statement::run`], after the last row. Success proves that the statement has succeeded, even if its
    /// rows have exceeded [`Connection::set_max_result`].
    pub fn changes(&self) -> Result<Changes> {
        let (mut rowid, mut rows, mut has_rowid) = (0, 0, 0);
        // SAFETY: the places live through the call.
        check(unsafe { ffi::dqlitepy_rows_changes(self.handle, &raw mut rowid, &raw mut rows, &raw mut has_rowid) })?;
        Ok(Changes {
            rows: count(rows),
            last_insert_rowid: (has_rowid != 0).then_some(rowid),
        })
    }
}
