//! Sends a transaction from BEGIN to COMMIT without waiting for the answers in between. [protocol 5.4]
//!
//! The leader runs each request only if the previous one has succeeded. It stores the answers in the commit's receipt, or else
//! skips the COMMIT. So for retries and receipts the transaction is like a single write.

use std::collections::VecDeque;
use std::time::Instant;

use dqlitepy_session_rules::broken::Cause;

use super::Connection;
use super::rows::garbled;
use super::statements::{exec_sql, numbers, query_sql};
use crate::db::session::failure::{Failed, TOO_BIG, code, ended, overdue, refused, unread};
use crate::db::session::part::Part;
use crate::db::session::{Attempt, Changes};
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Result};
use crate::wire::{HEADER_LEN, Header, Params, Request, Response, When};
use crate::{limits, memory};

/// The size of the answers that a receipt can no longer hold. The leader skips the COMMIT once the answers reach this size.
const LARGEST_RECEIPT: u64 = 64 << 10;
pub(in crate::db::session) const LATE: &str = "the results did not come before the deadline";

#[derive(Clone, Copy)]
pub(in crate::db) struct Whole<'a> {
    pub(in crate::db) begin: &'static str,
    pub(in crate::db) statements: &'a [(Statement<'a>, Params<'a>)],
    /// The limit of all results together, in bytes.
    pub(in crate::db) max_size: u64,
}

/// The result of one statement.
pub(in crate::db) struct Answer {
    pub(in crate::db) parts: VecDeque<Part>,
    /// None if the leader runs go-dqlite, which does not count the changes of a write with RETURNING.
    pub(in crate::db) changes: Option<Changes>,
}

/// What one attempt has received. It counts only after the commit.
#[derive(Default)]
pub(in crate::db) struct Answers {
    pub(in crate::db) complete: Vec<Answer>,
    /// The position of the statement that has failed.
    pub(in crate::db) failed: Option<usize>,
    parts: VecDeque<Part>,
    size: u64,
}

impl Answers {
    pub(in crate::db::session) fn add_changes(&mut self, changes: Option<Changes>) -> Result<()> {
        memory::reserve(&mut self.complete, 1, "results")?;
        let parts = std::mem::take(&mut self.parts);
        self.complete.push(Answer { parts, changes });
        Ok(())
    }

    pub(in crate::db::session) fn add_rows(&mut self, statement: &Statement<'_>, part: Part) -> Result<()> {
        let is_last = part.is_last();
        self.size += part.size() as u64;
        self.parts
            .try_reserve(1)
            .map_err(|_| memory::none_for(size_of::<Part>(), "rows"))?;
        self.parts.push_back(part);
        match statement.kind {
            _ if !is_last => Ok(()),
            Sql::Insert | Sql::Change => {
                let counters = self.parts.front().and_then(Part::counters);
                self.add_changes(counters.map(|(rowid, count)| numbers(statement, rowid, count)))
            }
            _ => self.add_changes(Some(Changes::default())),
        }
    }

    pub(in crate::db::session) fn check_size(&self, most: u64) -> Result<()> {
        match self.size > most {
            true => Err(Error::sql(
                TOO_BIG,
                format!("the results have more than {most} bytes, the limit of this session; nothing was changed"),
            )),
            false => Ok(()),
        }
    }

    fn add(&mut self, whole: Whole<'_>, response: Response<'_>) -> Result<()> {
        match (whole.statements.get(self.complete.len()), response) {
            (
                Some((statement, _)),
                Response::Result {
                    last_insert_id,
                    rows_affected,
                    ..
                },
            ) => self.add_changes(Some(numbers(statement, last_insert_id, rows_affected))),
            (Some((statement, _)), Response::Rows(rows)) => {
                let mut part = Part::empty();
                part.describe(&rows)?;
                *part.body_mut() = memory::copy(rows.body(), "rows")?.into_vec().into();
                self.add_rows(statement, part)
            }
            (_, other) => Err(Error::internal(format!(
                "a statement was answered with {}",
                other.name()
            ))),
        }
    }

    /// Takes the answers from the commit's receipt, unless all have arrived.
    pub(in crate::db::session) fn take_stored(&mut self, whole: Whole<'_>, mut stored: &[u8]) -> Result<()> {
        if self.complete.len() < whole.statements.len() {
            *self = Self::default();
        }
        while self.complete.len() < whole.statements.len() {
            let lacking = || Error::internal("the commit's receipt lacks a result");
            let header = stored.first_chunk().map(Header::parse).ok_or_else(lacking)?;
            let (body, rest) = stored[HEADER_LEN..]
                .split_at_checked(header.body_len() as usize)
                .ok_or_else(lacking)?;
            self.add(whole, Response::decode(header, body).map_err(garbled)?)?;
            stored = rest;
        }
        Ok(())
    }
}

impl Connection {
    /// Runs the transaction. `effect` is a placeholder that says whether the transaction may write. No transaction is open
    /// afterwards, unless the connection has to be closed.
    pub(in crate::db::session) fn exec_whole(
        &mut self,
        effect: &Statement<'_>,
        whole: Whole<'_>,
        answers: &mut Answers,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let mut unanswered = 0;
        let done = self.send_whole(effect, whole, answers, &mut unanswered, deadline);
        if done.as_ref().is_err_and(|failed| !failed.ends_connection())
            && self.undo_whole(unanswered, deadline).is_none()
        {
            self.close();
        }
        let counts = answers.complete.iter().filter_map(|it| it.changes);
        done.map(|()| Changes {
            rowid: None,
            rows_affected: counts.fold(0, |sum, it| it.rows_affected.saturating_add(sum)),
        })
    }

    fn send_whole(
        &mut self,
        effect: &Statement<'_>,
        whole: Whole<'_>,
        answers: &mut Answers,
        unanswered: &mut usize,
        deadline: Instant,
    ) -> Attempt<()> {
        let (commit, unsent) = (exec_sql("COMMIT"), |broken| ended(&Statement::READ, broken));
        // Under a lower limit, the leader could commit a transaction whose results the session has to refuse.
        let may_commit_ahead = whole.max_size >= LARGEST_RECEIPT || whole.statements.iter().all(|(it, _)| !it.rows);
        self.conn()?
            .queue(&exec_sql(whole.begin), When::BeginsWhole)
            .map_err(unsent)?;
        let mut begins = true;
        while answers.complete.len() < whole.statements.len() {
            let rest = &whole.statements[answers.complete.len()..];
            let count = self.queue_some(rest)?;
            let commits = may_commit_ahead && count == rest.len();
            if commits {
                self.conn()?.queue(&commit, When::EndsWhole).map_err(unsent)?;
            }
            let at_stake = if commits { effect } else { &Statement::READ };
            self.conn()?
                .flush("a transaction", deadline)
                .map_err(|broken| ended(at_stake, broken))?;
            *unanswered = count + usize::from(commits);
            if std::mem::take(&mut begins) {
                self.receive_changes("BEGIN", at_stake, deadline)?;
            }
            for _ in 0..count {
                *unanswered -= 1;
                self.receive_result(at_stake, whole, answers, deadline)?;
            }
        }
        if std::mem::take(unanswered) != 0 {
            match self.receive_changes("COMMIT", effect, deadline) {
                // The answers were too large for the receipt. They have arrived now, so the receipt of the next COMMIT need not
                // hold them.
                Err(Failed::NotRun(error)) if error.sqlite_code() == code::NOT_OPEN as i32 => {}
                done => return done.map(drop),
            }
        }
        self.exec_request(&commit, effect, deadline).map(drop)
    }

    /// Returns the number of queued statements. They must fit into the socket's buffers, because the leader stops reading while its
    /// answers are unread.
    fn queue_some(&mut self, statements: &[(Statement<'_>, Params<'_>)]) -> Attempt<usize> {
        for (count, &(ref statement, params)) in statements.iter().enumerate() {
            let (db, sql) = (0, statement.text.as_bytes());
            let request = match statement.rows {
                true => query_sql(statement.text, params),
                false => Request::ExecSql { db, sql, params },
            };
            let conn = self.conn()?;
            if conn.queued() > 0 && conn.queued() + request.room() > limits::PIPELINE_BYTES {
                return Ok(count);
            }
            conn.queue(&request, When::InWhole)
                .map_err(|broken| ended(&Statement::READ, broken))?;
        }
        Ok(statements.len())
    }

    /// Receives all messages of the next statement's answer. After a failure or too large a result, no COMMIT runs.
    fn receive_result(
        &mut self,
        at_stake: &Statement<'_>,
        whole: Whole<'_>,
        answers: &mut Answers,
        deadline: Instant,
    ) -> Attempt<()> {
        let (conn, at) = (self.conn()?, answers.complete.len());
        loop {
            conn.take_at_most(whole.max_size.max(LARGEST_RECEIPT));
            let received = match conn.next_part(deadline) {
                Ok(Response::Failure { code, message }) => Err(refused(&Statement::READ, code, message)),
                Ok(response) => {
                    answers
                        .add(whole, response)
                        .map_err(|error| Failed::Ended(unread(at_stake, error)))?;
                    answers.check_size(whole.max_size).map_err(Failed::Ended)
                }
                Err(broken) if broken.cause == Cause::TooLong => Err(ended(&Statement::READ, broken)),
                Err(broken) => return Err(ended(at_stake, broken)),
            };
            conn.take_at_most(u64::MAX);
            received.inspect_err(|_| answers.failed = Some(at))?;
            if answers.complete.len() > at {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(overdue(at_stake, LATE));
            }
        }
    }

    /// Reads the answers to the skipped requests, and rolls back. Returns None if a transaction may still be open.
    fn undo_whole(&mut self, unanswered: usize, deadline: Instant) -> Option<()> {
        let conn = self.conn().ok()?;
        for _ in 0..unanswered {
            conn.next_part(deadline).ok()?;
        }
        let answer = conn
            .call_when(&exec_sql("ROLLBACK"), When::InTransaction, deadline)
            .ok()?;
        matches!(
            answer,
            Response::Result { .. }
                | Response::Failure {
                    code: code::NOT_OPEN,
                    ..
                }
        )
        .then_some(())
    }
}
