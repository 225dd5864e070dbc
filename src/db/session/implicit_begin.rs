//! Begins a transaction for a statement that needs one. To a leader on another host, both travel in one round trip (ADR 7).
//!
//! They remain two calls of the session, so retries, errors and replay work as if they had been sent one after the other.

use std::time::Instant;

use crate::client::Conn;
use crate::db::session::attempt::changes;
use crate::db::session::cache::Prepared;
use crate::db::session::failure::{Failed, ended, senseless};
use crate::db::session::pipeline::exec_sql;
use crate::db::session::{Attempt, Changes, Session};
use crate::db::sql::{Kind as Sql, Statement, statements};
use crate::error::Result;
use crate::limits;
use crate::wire::{Params, Request, Response};

impl Session {
    /// Runs the text `begin` unless a transaction is open, and then `run`, which has to run `statement` with `params`.
    #[inline]
    pub(in crate::db) fn after_begin<T>(
        &mut self,
        begin: Option<&str>,
        statement: &Statement<'_>,
        params: Params<'_>,
        deadline: Instant,
        run: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        if let Some(begin) = begin
            .filter(|_| !self.in_transaction())
            .and_then(|sql| statements(sql).next())
        {
            self.begin_recorded(&begin, deadline, |session| {
                session.run(&begin, deadline, |session| {
                    session.send_begin(&begin, statement, params, deadline)
                })
            })?;
        }
        let done = run(self);
        if begin.is_some() && self.has_request_ahead() {
            self.drop_connection("the first statement was refused after it had been sent");
        }
        done
    }

    pub(super) fn has_request_ahead(&self) -> bool {
        self.conn.as_ref().is_some_and(Conn::has_request_ahead)
    }

    fn send_begin(
        &mut self,
        begin: &Statement<'_>,
        statement: &Statement<'_>,
        params: Params<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let Some(first) = self.request_ahead(statement, params) else {
            return self.exec_sql(begin, deadline);
        };
        let (conn, broken) = (self.conn()?, |broken| ended(begin, broken));
        conn.send_ahead(&exec_sql(begin.text), &first, deadline)
            .map_err(broken)?;
        let response = conn.answer("EXEC_SQL", deadline).map_err(broken)?;
        let begun = changes(&response, begin, "EXEC_SQL");
        if let Response::Result { last_insert_id, .. } = response {
            self.state.report_rowid(last_insert_id);
        } else if let Err(Failed::Refused(_) | Failed::Misreported) = begun {
            // The connection stays in use after these failures, so the refusal of the statement has to be read too.
            let response = conn.query(&first, deadline).map_err(broken)?;
            if !matches!(response, Response::Failure { .. }) {
                return Err(senseless(begin, first.name(), &response));
            }
        }
        begun
    }

    /// Returns the statement's request, if the session is certain to send exactly that one next.
    fn request_ahead<'a>(&mut self, statement: &Statement<'a>, params: Params<'a>) -> Option<Request<'a>> {
        // Every leader that keeps receipts also checks conditions.
        let is_useful = self.conn.as_ref().is_some_and(Conn::is_distant) && self.has_current_leader();
        if !is_useful || self.foreign_keys.are_off_for(statement) || self.state.may_refuse(statement) {
            return None;
        }
        let request = match statement.kind {
            Sql::Savepoint(_) => exec_sql(statement.text),
            Sql::Insert | Sql::Change => {
                let Prepared { db, id: stmt, .. } = self.cache.get(statement.text)?;
                match statement.rows {
                    true => Request::Query { db, stmt, params },
                    false => Request::Exec { db, stmt, params },
                }
            }
            _ => return None,
        };
        // The leader reads nothing while BEGIN waits for the lock, and each retry would send a large request again.
        (request.room() <= limits::PIPELINE_BYTES).then_some(request)
    }
}
