//! Updates the session after a failed statement, and builds the error that says whether the transaction was lost.

use std::time::Instant;

use super::Session;
use crate::db::session::failure::{self, Failed};
use crate::db::session::replay::ADVICE;
use crate::db::session::transaction::Transaction;
use crate::db::sql::{Kind as Sql, Statement, statements};
use crate::error::{Error, Kind};
use crate::metrics::Count;
use crate::wire::{Params, Request, Response};

/// SQLite's error for BEGIN inside a transaction.
const INSIDE: &[u8] = b"cannot start a transaction within a transaction";

impl Session {
    pub(super) fn settle(&mut self, statement: &Statement<'_>, failed: Failed, deadline: Instant) -> Error {
        // Of the statements in a transaction only its end can have taken effect.
        let kept = self.transaction.is_kept_by(&statement.kind);
        let needs_advice = self.is_inside() && self.replay.would_help(&failed, kept);
        if statement.kind != Sql::Rollback {
            self.note_failure(&failed, kept);
        }
        let error = self.end_attempt(failed, kept, deadline);
        if needs_advice { error.with(ADVICE) } else { error }
    }

    fn end_attempt(&mut self, failed: Failed, kept: bool, deadline: Instant) -> Error {
        let error = match failed {
            Failed::Refused(error) => {
                if self.transaction.is_open() && failure::may_end_transaction(&error) {
                    self.ask_transaction(deadline);
                }
                return error;
            }
            Failed::Misreported => return failure::misreported(),
            Failed::NotRun(error) => {
                self.disconnect();
                if self.in_transaction() {
                    return self.lose(&error);
                }
                return Error::new(Kind::NoLeader, error.message());
            }
            Failed::Ended(error) | Failed::Undecided { error, .. } => error,
            Failed::Woken { unknown } => self.woken(unknown && kept),
        };
        if kept && error.kind() == Kind::Unknown {
            self.note_undecided(self.writer());
        }
        self.disconnect();
        if !self.transaction.is_open() || kept || error.kind() == Kind::Shutdown {
            let is_unknown = error.kind() == Kind::Unknown;
            self.metrics().add(Count::UnknownWrites, is_unknown.into());
            let reason = if is_unknown {
                error.message()
            } else {
                failure::cause_of(&error)
            };
            self.transaction.lose(reason, is_unknown);
            return error;
        }
        self.lose(&error)
    }

    /// Returns the error for a call that ended because of an interrupt, a closed session or a failed node. `unknown` is true if
    /// the statement may have been applied.
    pub(in crate::db) fn woken(&self, unknown: bool) -> Error {
        let ended = || Error::new(Kind::Shutdown, "the call was ended by another thread");
        let why = self.wake.check().err().unwrap_or_else(ended);
        if unknown {
            return Error::new(Kind::Unknown, why.message()).with("it is not known whether the statement was applied");
        }
        why.with("nothing was changed")
    }

    /// Closes the connection when the caller abandons a result with too many rows left to drain.
    pub(in crate::db) fn drop_rows(&mut self) {
        self.answering().drop_connection("its rows were closed in the middle");
    }

    /// Ends the connection; a transaction that was open on it is lost.
    pub(in crate::db) fn drop_connection(&mut self, reason: &str) {
        if let Some(copy) = &mut self.copy {
            copy.session().drop_connection(reason);
        }
        self.disconnect();
        self.transaction.lose(reason, false);
    }

    /// Marks the transaction as lost after `error` has rolled it back. Later statements then fail instead of running in
    /// autocommit mode. Returns the error to report.
    pub(in crate::db) fn lose_silently(&mut self, error: &Error) -> Error {
        self.transaction = Transaction::Lost {
            reason: error.message().to_owned(),
            unknown: false,
        };
        self.lose(error)
    }

    /// Rolls back a transaction that the library itself has begun, and closes the connection if that fails.
    pub(in crate::db) fn take_back(&mut self, deadline: Instant) {
        let rollback = || statements("ROLLBACK").next();
        if self.in_transaction() && rollback().is_none_or(|rollback| self.exec(&rollback, deadline).is_err()) {
            self.disconnect();
            self.transaction = Transaction::None;
        }
    }

    fn lose(&mut self, error: &Error) -> Error {
        let cause = failure::cause_of(error);
        self.transaction.lose(cause, false);
        Error::new(
            Kind::TransactionLost,
            format!("{cause}; the transaction is gone and nothing of it was kept. Call ROLLBACK, then begin again"),
        )
    }

    /// Finds out whether the transaction is still open after an error. The protocol has no request for that, so this sends BEGIN.
    /// If SQLite refuses a nested BEGIN, the transaction is still open. If BEGIN succeeds, the old transaction had ended, and
    /// this rolls back the new one. In any other case, this closes the connection and marks the transaction as lost.
    pub(in crate::db) fn ask_transaction(&mut self, deadline: Instant) {
        match self.is_outside(deadline) {
            Ok(true) => self.transaction = Transaction::None,
            Ok(false) => {}
            Err((failed, reason)) => {
                self.note_failure(&failed, false);
                self.drop_connection(&reason);
            }
        }
    }

    fn is_outside(&mut self, deadline: Instant) -> std::result::Result<bool, (Failed, String)> {
        const UNCLEAR: &str = "it cannot be told whether a transaction is open";
        let Some(conn) = &mut self.conn else { return Ok(false) };
        for statement in statements("BEGIN; ROLLBACK") {
            let (db, sql, params) = (0, statement.text.as_bytes(), Params::NONE);
            let failed = match conn.call(&Request::ExecSql { db, sql, params }, deadline) {
                Ok(Response::Result { .. }) => continue,
                Ok(Response::Failure { message: INSIDE, .. }) => return Ok(false),
                Ok(Response::Failure { code, message }) => failure::refused(&statement, code, message),
                Ok(other) => failure::senseless(&statement, "EXEC_SQL", &other),
                Err(broken) => return Err((failure::not_run(&broken), broken.reason)),
            };
            return Err((failed, UNCLEAR.to_owned()));
        }
        Ok(true)
    }
}
