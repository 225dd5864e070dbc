//! Sends consecutive writes of a transaction in one round trip, with an answer for each (ADR 7).
//!
//! The leader runs each write of such a *chain* only if the previous one has succeeded. The connection keeps the answers, so the
//! writes remain separate calls for errors, counters and replay.

use std::collections::VecDeque;
use std::iter;
use std::time::Instant;

use super::Connection;
use super::cache::Prepared;
use crate::client::Conn;
use crate::db::session::failure::ended;
use crate::db::session::{Attempt, Changes};
use crate::db::sql::Statement;
use crate::limits;
use crate::wire::{Params, Request, When};

/// A statement for which `bulk::fits` is true, with a value for each parameter.
pub(in crate::db) type Write<'a> = (Statement<'a>, Params<'a>);

impl Connection {
    /// Returns the answer to `first`. Unless that was sent already, sends it together with some of `later`.
    pub(in crate::db::session) fn exec_chained<'a>(
        &mut self,
        first: &'a Statement<'a>,
        params: Params<'a>,
        later: impl Iterator<Item = &'a Write<'a>> + Clone,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let may_chain = self.is_inside() && self.live.answers.is_empty();
        if may_chain && self.live.conn.as_ref().is_some_and(Conn::gains_from_chains) {
            self.send_chain(first, params, later, deadline)?;
        }
        let Some((answer, rowid)) = self.live.answers.pop_front() else {
            return self.exec(first, Some(params), deadline);
        };
        self.reported_rowid = rowid;
        answer
    }

    /// Keeps the answers up to the first error. If the connection fails, that counts as the failure of `first`.
    fn send_chain<'a>(
        &mut self,
        first: &'a Statement<'a>,
        params: Params<'a>,
        later: impl Iterator<Item = &'a Write<'a>> + Clone,
        deadline: Instant,
    ) -> Attempt<()> {
        let all = iter::once((first, params)).chain(later.map(|(statement, params)| (statement, *params)));
        let (mut sent, broken) = (0, |broken| ended(first, broken));
        for (statement, params) in all.clone() {
            let request = match self.live.cache.get(statement.text) {
                Some(Prepared { db, id: stmt, .. }) => Request::Exec { db, stmt, params },
                None => Request::ExecSql {
                    db: 0,
                    sql: statement.text.as_bytes(),
                    params,
                },
            };
            let conn = self.conn()?;
            // The requests must fit into the socket's buffers, because the leader stops reading while its answers are unread.
            if sent > 0 && conn.queued() + request.room() > limits::PIPELINE_BYTES {
                break;
            }
            let when = if sent == 0 {
                When::InTransaction
            } else {
                When::AfterSuccess
            };
            conn.queue(&request, when).map_err(broken)?;
            sent += 1;
        }
        self.conn()?.flush("EXEC", deadline).map_err(broken)?;
        let mut answers = VecDeque::new();
        for (statement, _) in all.take(sent) {
            if matches!(answers.back(), Some((Err(_), _))) {
                self.conn()?.answer("EXEC", deadline).map_err(broken)?;
                continue;
            }
            match self.receive_changes("EXEC", statement, deadline) {
                Err(failed) if failed.ends_connection() => return Err(failed),
                answer => answers.push_back((answer, self.reported_rowid.take())),
            }
        }
        self.live.answers = answers;
        Ok(())
    }
}
