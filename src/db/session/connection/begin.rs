//! Begins a transaction on another host in one round trip, with the library's questions and the first statement (ADR 7).

use std::time::Instant;

use super::Connection;
use super::cache::Prepared;
use super::statements::{exec_sql, query_sql};
use crate::db::session::failure::{Failed, ended, unexpected};
use crate::db::session::{Attempt, Changes};
use crate::db::sql::{Kind as Sql, Statement};
use crate::limits;
use crate::wire::{Params, Request, Response, When};

const RENEWAL: Request<'static> = Request::Writer { last_rowid: 0 };

/// The first statement of a transaction. It has to be the next call after BEGIN and `savepoint`.
#[derive(Clone, Copy)]
pub(in crate::db) struct First<'a> {
    /// A statement for `Connection::exec_deferred` that comes before it.
    pub(in crate::db) savepoint: Option<&'a str>,
    pub(in crate::db) statement: &'a Statement<'a>,
    pub(in crate::db) params: Params<'a>,
    pub(in crate::db) when: When,
}

/// A query of the library that travels with BEGIN.
pub(in crate::db::session) struct Question {
    pub(in crate::db::session) sql: &'static str,
    /// Whether it runs after BEGIN. It would take the snapshot of a deferred transaction there.
    pub(in crate::db::session) is_inside: bool,
    /// A log index that was applied before the query, and its row. None if the leader has refused it.
    pub(in crate::db::session) answer: Option<(u64, [i64; 4])>,
}

impl Connection {
    /// Runs `begin`, and sends `first` with it if that statement's request is certain. Requires `saves_round_trips`.
    pub(in crate::db::session) fn begin_with(
        &mut self,
        begin: &Statement<'_>,
        first: Option<First<'_>>,
        mut question: Option<&mut Question>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let ahead = first.and_then(|first| Some((first, self.request_for(&first)?)));
        let savepoint = ahead.and_then(|(first, _)| first.savepoint);
        let (inside, before) = (question.take_if(|it| it.is_inside), question);
        let text = if begin.kind == Sql::BeginReadOnly {
            "BEGIN"
        } else {
            begin.text
        };
        let requests = [
            before.as_ref().map(|_| RENEWAL),
            before.as_ref().map(|it| query_sql(it.sql, Params::NONE)),
            Some(exec_sql(text)),
            // Behind BEGIN, so that the token is still fresh after a long wait for the lock.
            Some(RENEWAL),
            inside.as_ref().map(|it| query_sql(it.sql, Params::NONE)),
        ];
        let (conn, broken) = (self.conn()?, |broken| ended(begin, broken));
        for request in requests.iter().flatten() {
            conn.queue(request, When::Always).map_err(broken)?;
        }
        if let Some(savepoint) = savepoint {
            conn.queue(&exec_sql(savepoint), When::InTransaction).map_err(broken)?;
        }
        match &ahead {
            Some((first, request)) => conn.send_ahead(request, first.when, deadline).map_err(broken)?,
            None => conn.flush("EXEC_SQL", deadline).map_err(broken)?,
        }

        if let Some(question) = before {
            self.receive_token(broken, deadline)?;
            self.receive_answer(question, deadline)?;
        }
        // After a refusal the connection stays in use, so the other answers have to be read too.
        let begun = match self.receive_changes("EXEC_SQL", begin, deadline) {
            Err(failed) if failed.ends_connection() => return Err(failed),
            begun => begun,
        };
        self.receive_token(broken, deadline)?;
        if let Some(question) = inside {
            self.receive_answer(question, deadline)?;
        }
        if begun.is_ok() && savepoint.is_some() {
            self.receive_changes("EXEC_SQL", begin, deadline)
                .map_err(Failed::ending_connection)?;
        } else if savepoint.is_some() {
            self.conn()?.answer("EXEC_SQL", deadline).map_err(broken)?;
        }
        if let (Err(_), Some((_, request))) = (&begun, ahead) {
            let response = self.conn()?.query(&request, deadline).map_err(broken)?;
            if !matches!(response, Response::Failure { .. }) {
                return Err(unexpected(begin, request.name(), &response));
            }
        }
        begun
    }

    fn request_for<'a>(&mut self, first: &First<'a>) -> Option<Request<'a>> {
        let First { statement, params, .. } = *first;
        let request = match (&statement.kind, self.live.cache.get(statement.text)) {
            (Sql::Savepoint(_), _) => exec_sql(statement.text),
            (Sql::Insert | Sql::Change, Some(Prepared { db, id: stmt, .. })) => {
                match statement.rows && first.when != When::Bulk {
                    true => Request::Query { db, stmt, params },
                    false => Request::Exec { db, stmt, params },
                }
            }
            _ => return None,
        };
        // The leader reads nothing while BEGIN waits for the lock, and each retry would send a large request again.
        (request.room() <= limits::PIPELINE_BYTES).then_some(request)
    }

    fn receive_answer(&mut self, question: &mut Question, deadline: Instant) -> Attempt<()> {
        match self.receive_integers(None, question.sql, deadline) {
            Ok(row) => question.answer = self.writer().map(|writer| (writer.since, row)),
            // An error inside the transaction may have rolled it back.
            Err(failed) if question.is_inside || failed.ends_connection() => return Err(failed.ending_connection()),
            Err(_) => {}
        }
        Ok(())
    }
}
