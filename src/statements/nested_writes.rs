//! Decides about writes that an extension's function makes from inside a SELECT (vendor/glue/leader/nested_writes.c).
//!
//! A client repeats a SELECT whose answer is lost, and the engine runs it without the write lock. So its functions may write only
//! if the transaction has that lock already, or if the client has announced the SELECT as a write. Functions often ignore the errors
//! of their own statements, so the SELECT's success does not prove that they have done all their work.

use std::ffi::CStr;

use dqlitepy_common::sql::UNANNOUNCED_WRITE;

const SQLITE_ABORT: i32 = 4;
const SQLITE_READONLY: i32 = 8;

/// Tracks the nested writes of one SELECT.
#[repr(C)]
pub(crate) struct NestedWrites {
    may_write: bool,
    began_in_transaction: bool,
    is_in_transaction: bool,
    /// Whether a statement has begun outside a transaction. It reveals a ROLLBACK that a BEGIN has followed.
    has_run_outside_transaction: bool,
    has_ended: bool,
    /// Whether a nested write was stopped before it changed anything.
    was_refused: bool,
    /// Whether a nested write has run, on any database.
    has_written: bool,
    /// Whether SQLite has committed changes of the main database. They are not replicated yet.
    has_committed: bool,
    has_write_lock: bool,
}

/// The reason for which a SELECT fails, whatever SQLite has returned.
pub(crate) struct Refusal {
    pub(crate) code: i32,
    pub(crate) message: &'static CStr,
}

impl NestedWrites {
    /// After a refusal with SQLITE_ABORT the transaction has to be rolled back.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        let abort = |message| Some((SQLITE_ABORT, message));
        // Writing to a blob takes no statement, so nothing has stopped it.
        let has_slipped = !self.may_write && (self.has_committed || self.has_write_lock);
        let has_left = self.has_committed || self.has_run_outside_transaction || !self.is_in_transaction;
        let found = if self.began_in_transaction && has_left {
            abort(c"the transaction has ended inside a function of this statement; nothing of it was kept")
        } else if self.began_in_transaction && (has_slipped || (self.was_refused && self.has_written)) {
            abort(
                c"a function of this SELECT writes, and the transaction was rolled back. Begin it with BEGIN IMMEDIATE",
            )
        } else if self.was_refused || has_slipped {
            Some((SQLITE_READONLY, UNANNOUNCED_WRITE))
        } else if self.has_ended && self.is_in_transaction && !self.began_in_transaction {
            abort(c"a function of this statement has left a transaction open; nothing was changed")
        } else {
            None
        };
        found.map(|(code, message)| Refusal { code, message })
    }
}
