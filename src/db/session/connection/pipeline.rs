//! Sends the statements of a group commit behind their BEGIN without waiting for its answer (ADR 7).
//!
//! BEGIN may fail, and a statement may end the transaction. The later ones would then run in autocommit mode. To prevent that, each
//! request tells the leader to run it only inside a transaction.

use std::time::Instant;

use super::Connection;
use super::statements::{exec_sql, query_sql};
use crate::db::session::failure::{Failed, cause_of, ended, may_end_transaction};
use crate::db::session::{Attempt, Changes};
use crate::db::sql::Statement;
use crate::error::{Error, Kind, Result};
use crate::wire::{Params, Value, When};

/// The query that detects whether the schema may have deferred foreign keys.
const DEFERS: &str = "SELECT EXISTS (SELECT 1 FROM sqlite_schema WHERE sql LIKE '%DEFERRED%')";

/// The results of statements that ran in a new transaction, which is still open.
#[derive(Default)]
pub(crate) struct Begun {
    /// The result of each statement; None if it did not run.
    pub(crate) answers: Vec<Option<Result<Changes>>>,
    /// Whether the schema may have deferred foreign keys. If so, independent statements must not share a transaction. SQLite
    /// checks deferred keys only at COMMIT, so a violation by one statement would go unreported if a later statement repaired it.
    pub(crate) defers_checks: bool,
}

impl Begun {
    pub(in crate::db::session) fn may_have_ended(&self) -> bool {
        let may_end = |answer: &Result<Changes>| answer.as_ref().is_err_and(may_end_transaction);
        self.answers.iter().any(|answer| answer.as_ref().is_none_or(may_end))
    }
}

impl Connection {
    /// Runs `begin` and `all`, and leaves their results in `begun`.
    pub(in crate::db::session) fn begin_group(
        &mut self,
        begin: &Statement<'_>,
        all: &[Statement<'_>],
        begun: &mut Begun,
        deadline: Instant,
    ) -> Attempt<Changes> {
        (begun.answers, begun.defers_checks) = (vec![None; all.len()], true);
        // A retry may have found a leader of go-dqlite, which would run them without the transaction.
        if !self.keeps_receipts() {
            return self.exec(begin, None, deadline);
        }
        let (conn, broken) = (self.conn()?, |broken| ended(begin, broken));
        conn.queue(&exec_sql(begin.text), When::Always).map_err(broken)?;
        conn.queue(&query_sql(DEFERS, Params::NONE), When::Always)
            .map_err(broken)?;
        for statement in all {
            conn.queue(&exec_sql(statement.text), When::InTransaction)
                .map_err(broken)?;
        }
        conn.flush_directly("EXEC_SQL", deadline).map_err(broken)?;
        let opened = answered(self.receive_changes("EXEC_SQL", begin, deadline))?;
        let mut take = |_, value: Value<'_>| {
            begun.defers_checks = value != Value::Integer(0);
            Ok(())
        };
        let is_unread = answered(self.receive_values(None, begin, &mut take, deadline))?.is_err();
        begun.defers_checks |= is_unread;
        let mut total = Changes::default();
        for (statement, answer) in all.iter().zip(&mut begun.answers) {
            *answer = match answered(self.receive_changes("EXEC_SQL", statement, deadline))? {
                Ok(changes) => {
                    total.rows_affected = total.rows_affected.saturating_add(changes.rows_affected);
                    Some(Ok(changes))
                }
                Err(Failed::Refused(error)) => Some(Err(error)),
                // For example, the transaction was over.
                Err(_) => None,
            };
        }
        opened.map(|_| total)
    }
}

/// Fails only if the next answer cannot be read. Otherwise all answers have to be read, so that the connection stays usable.
fn answered<T>(result: Attempt<T>) -> Attempt<Attempt<T>> {
    match result {
        // Nothing is committed before the group's COMMIT.
        Err(Failed::Undecided { error, .. }) => Err(Failed::Ended(
            Error::new(Kind::Retry, cause_of(&error)).with_detail(error.detail()),
        )),
        Err(Failed::Woken { .. }) => Err(Failed::Woken { unknown: false }),
        Err(failed @ Failed::Ended(_)) => Err(failed),
        result => Ok(result),
    }
}
