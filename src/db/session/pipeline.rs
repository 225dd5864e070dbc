//! Pipelines requests, because the round trip is most of a statement's cost inside a transaction.
//!
//! A statement may end the transaction (ON CONFLICT ROLLBACK, a full disk, an interrupt). The statements already sent after it
//! would then run in autocommit mode. To prevent that, each request tells the leader to run it only inside a transaction.

use std::time::Instant;

use crate::client::Conn;
use crate::db::session::attempt::{changes, take_rows};
use crate::db::session::bulk::{self, size_of_set};
use crate::db::session::cache::Prepared;
use crate::db::session::failure::{Failed, code, ended, may_end_transaction, not_run};
use crate::db::session::{Attempt, Changes, Session, Sets};
use crate::db::sql::{Statement, statements};
use crate::error::{Error, Result};
use crate::limits;
use crate::metrics::{Call, Count};
use crate::wire::{Malformed, Params, Request, Response, Rows, Value, When};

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

impl Session {
    /// Runs a statement once for each set of parameters, and returns the sum of the changed rows. The caller has opened a
    /// transaction, and rolls it back after an error.
    pub(crate) fn exec_many(
        &mut self,
        statement: &Statement<'_>,
        sets: Sets<'_, '_>,
        deadline: Instant,
    ) -> Result<i64> {
        self.run(statement, deadline, |session| {
            if statement.rows || !session.is_conditional(deadline)? {
                return session.one_by_one(statement, sets, deadline);
            }
            let prepared = session.prepared(statement, deadline)?;
            let many = sets.size_hint().0 >= limits::BULK_SETS && prepared.parameters > 0 && bulk::fits(statement);
            if many && session.knows_bulk(deadline)? {
                session.bulk_sets(statement, prepared, sets, deadline)
            } else {
                session.pipeline(statement, prepared, sets, deadline)
            }
        })
    }

    /// Begins a transaction, and sends the given statements without waiting for each response. The statements must return no rows.
    /// The leader must support requests that run only inside a transaction (`When`). If it does not, this runs nothing and returns
    /// None.
    pub(crate) fn begin_with(&mut self, all: &[Statement<'_>], deadline: Instant) -> Result<Option<Begun>> {
        let Some(begin) = statements("BEGIN IMMEDIATE").next() else {
            return Ok(None);
        };
        if !self.attempts(&begin.as_read(), deadline, |session| session.is_conditional(deadline))? {
            return Ok(None);
        }
        let began = Instant::now();
        let begun = self.run(&begin, deadline, |session| session.begin_ahead(&begin, all, deadline))?;
        for (statement, answer) in all.iter().zip(&begun.answers) {
            let Some(answer) = answer else { continue };
            self.metrics().call(Call::Write, began.elapsed(), answer.as_ref().err());
            if let Ok(changes) = answer {
                self.state.note_grouped(statement, *changes);
            }
        }
        let ended = |answer: &Option<Result<Changes>>| match answer {
            Some(Ok(_)) => false,
            Some(Err(error)) => may_end_transaction(error),
            None => true,
        };
        if begun.answers.iter().any(ended) {
            self.ask_transaction(deadline);
        }
        Ok(Some(begun))
    }

    fn begin_ahead(&mut self, begin: &Statement<'_>, all: &[Statement<'_>], deadline: Instant) -> Attempt<Begun> {
        // It may be another leader than the one that was asked, and would run them without the transaction.
        if !self.is_conditional(deadline)? {
            self.exec_sql(begin, deadline)?;
            return Ok(Begun {
                answers: vec![None; all.len()],
                defers_checks: false,
            });
        }
        let conn = self.conn()?;
        let broken = |broken| ended(begin, broken);
        conn.queue(&exec_sql(begin.text), When::Always).map_err(broken)?;
        let (sql, params) = (DEFERS.as_bytes(), Params::NONE);
        let defers = Request::QuerySql { db: 0, sql, params };
        conn.queue(&defers, When::Always).map_err(broken)?;
        for statement in all {
            conn.queue(&exec_sql(statement.text), When::InTransaction)
                .map_err(broken)?;
        }
        conn.flush_directly("EXEC_SQL", deadline).map_err(broken)?;
        // All answers are read, whatever they say, so that the connection can go on.
        let response = conn.answer("EXEC_SQL", deadline).map_err(broken)?;
        let opened = changes(&response, begin, "EXEC_SQL");
        let defers_checks = defers_checks(conn, begin, deadline)?;
        let mut answers = Vec::with_capacity(all.len());
        for statement in all {
            let response = conn.answer("EXEC_SQL", deadline).map_err(broken)?;
            answers.push(match changes(&response, statement, "EXEC_SQL") {
                Ok(changes) => Some(Ok(changes)),
                Err(Failed::Refused(error)) => Some(Err(error)),
                // The transaction was over, for one.
                Err(Failed::NotRun(_) | Failed::Misreported) => None,
                Err(failed) => return Err(failed),
            });
        }
        opened?;
        for changes in answers.iter().flatten().flatten() {
            self.changed(*changes);
        }
        Ok(Begun { answers, defers_checks })
    }

    fn one_by_one(&mut self, statement: &Statement<'_>, sets: Sets<'_, '_>, deadline: Instant) -> Attempt<i64> {
        let mut total = 0_i64;
        for set in sets {
            let changes = self.exec_prepared(statement, Params::new(&set), deadline)?;
            total = total.saturating_add(changes.rows_affected);
        }
        Ok(total)
    }

    fn pipeline(
        &mut self,
        statement: &Statement<'_>,
        prepared: Prepared,
        sets: Sets<'_, '_>,
        deadline: Instant,
    ) -> Attempt<i64> {
        let Prepared { db, id: stmt, .. } = prepared;
        let conn = self.conn()?;
        let mut total = 0_i64;
        let (mut failed, mut outlived) = (None, false);
        let mut sets = sets.peekable();
        while failed.is_none() {
            let mut sent = 0;
            while sent < limits::PIPELINE && conn.queued() < limits::PIPELINE_BYTES {
                // A large one goes alone: while it is written nobody reads the answers to those before it, which may be long texts.
                if sent > 0 && sets.peek().is_some_and(|set| size_of_set(set) > limits::PIPELINE_BYTES) {
                    break;
                }
                let Some(set) = sets.next() else { break };
                let params = Params::new(&set);
                let request = Request::Exec { db, stmt, params };
                if let Err(broken) = conn.queue(&request, When::InTransaction) {
                    (sent, failed) = (0, Some(ended(statement, broken)));
                    break;
                }
                sent += 1;
            }
            if sent == 0 {
                break;
            }
            conn.flush("EXEC", deadline)
                .map_err(|broken| ended(statement, broken))?;
            // All answers are read, whatever they say, so that the connection can go on.
            for _ in 0..sent {
                let response = conn
                    .answer("EXEC", deadline)
                    .map_err(|broken| ended(statement, broken))?;
                match changes(&response, statement, "EXEC") {
                    Ok(changes) => {
                        outlived |= failed.is_some();
                        total = total.saturating_add(changes.rows_affected);
                    }
                    Err(failure @ (Failed::Ended(_) | Failed::Undecided { .. } | Failed::Woken { .. })) => {
                        return Err(failure);
                    }
                    Err(failure) => {
                        outlived |= failed.is_some() && !matches!(failure, Failed::NotRun(_));
                        failed = failed.or(Some(failure));
                    }
                }
            }
        }
        self.outlived = outlived;
        self.metrics().add(Count::RowsChanged, total.unsigned_abs());
        failed.map_or(Ok(total), Err)
    }

    /// Returns true if the leader supports requests that run only inside or only outside a transaction (`When`). Probes once per
    /// connection, by sending a harmless request that requires the opposite of the actual transaction state. A leader with
    /// support refuses that request with `NOT_OPEN`.
    fn is_conditional(&mut self, deadline: Instant) -> Attempt<bool> {
        if let Some(known) = self.conditional {
            return Ok(known);
        }
        let when = if self.is_inside() {
            When::OutsideTransaction
        } else {
            When::InTransaction
        };
        let heeded = self.probe(when, deadline)? == Some(code::NOT_OPEN);
        self.conditional = Some(heeded);
        Ok(heeded)
    }

    /// Tests whether the leader supports requests that are conditional on the transaction state. Sends a harmless statement with
    /// the condition `when`. That statement always fails, and the error code shows whether the leader checked the condition.
    /// Returns the error code, or None if the response is not a failure.
    pub(super) fn probe(&mut self, when: When, deadline: Instant) -> Attempt<Option<u64>> {
        let answer = self
            .conn()?
            .call_when(&exec_sql("RELEASE dqlitepy_nowhere"), when, deadline);
        Ok(match answer.map_err(|broken| not_run(&broken))? {
            Response::Failure { code, .. } => Some(code),
            _ => None,
        })
    }
}

pub(super) fn exec_sql(sql: &str) -> Request<'_> {
    Request::ExecSql {
        db: 0,
        sql: sql.as_bytes(),
        params: Params::NONE,
    }
}

/// Reads the response to the `DEFERS` query. Returns true if the schema may have deferred foreign keys.
fn defers_checks(conn: &mut Conn, begin: &Statement<'_>, deadline: Instant) -> Attempt<bool> {
    let mut found = true;
    let mut take = |rows: &mut Rows<'_>| {
        let garbled = |fault: Malformed| Error::internal(fault.to_string());
        while rows.next_row().map_err(garbled)? {
            found = rows.next_value().map_err(garbled)? != Value::Integer(0);
        }
        Ok(())
    };
    match take_rows(conn, begin, &mut take, deadline) {
        Ok(()) => Ok(found),
        Err(Failed::Refused(_) | Failed::NotRun(_) | Failed::Misreported) => Ok(true),
        Err(failed) => Err(failed),
    }
}
