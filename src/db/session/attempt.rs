//! Sends a statement to the server once and reads the response. Retries are decided in the parent module.

use std::time::Instant;

use crate::client::Conn;
use crate::db::session::cache::Prepared;
use crate::db::session::failure::{
    Failed, behind_rows, ended, not_run, refused, rows_are_lost, senseless, unread, without_rows,
};
use crate::db::session::part::Part;
use crate::db::session::{Attempt, Changes, Keep, Session, Sink};
use crate::db::sql::value;
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Result};
use crate::memory;
use crate::metrics::Count;
use crate::wire::{End, Params, Request, Response, Rows, Value};

impl Session {
    pub(super) fn exec_sql(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<Changes> {
        let request = Request::ExecSql {
            db: 0,
            sql: statement.text.as_bytes(),
            params: Params::NONE,
        };
        self.exec_request(&request, statement, deadline)
    }

    /// Sends an EXEC or EXEC_SQL request, and returns the statement's rowid and row count. If the response is lost, asks the
    /// cluster whether the statement was committed.
    fn exec_request(
        &mut self,
        request: &Request<'_>,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let mut last_rowid = 0;
        let response = self.conn()?.call(request, deadline);
        let answered = response
            .map_err(|broken| ended(statement, broken))
            .and_then(|response| {
                if let Response::Result { last_insert_id, .. } = response {
                    last_rowid = last_insert_id;
                }
                changes(&response, statement, request.name())
            });
        let changes = match answered {
            Ok(changes) => {
                self.state.report_rowid(last_rowid);
                changes
            }
            Err(failed) => self.resolve(statement, failed, deadline)?.changes(statement),
        };
        Ok(self.changed(changes))
    }

    pub(crate) fn changed(&self, changes: Changes) -> Changes {
        self.metrics()
            .add(Count::RowsChanged, changes.rows_affected.unsigned_abs());
        changes
    }

    pub(super) fn exec_prepared(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let Prepared { db, id: stmt, .. } = self.prepared(statement, deadline)?;
        if statement.rows {
            let request = Request::Query { db, stmt, params };
            let mut returned = 0;
            let mut drain = |rows: &mut Rows<'_>| {
                returned += drain(rows)?;
                Ok(())
            };
            let changes = match fetch(self.conn()?, &request, statement, &mut drain, deadline) {
                Ok(()) => self.changes_of(statement, returned, deadline)?,
                Err(failed) if failed.wants_exec() => return self.exec_sql(statement, deadline),
                Err(failed) => self.resolve(statement, failed, deadline)?.changes(statement),
            };
            return Ok(self.changed(changes));
        }
        self.exec_request(&Request::Exec { db, stmt, params }, statement, deadline)
    }

    pub(super) fn first_part(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        keep: Keep,
        part: &mut Part,
        deadline: Instant,
    ) -> Attempt<()> {
        if statement.controls_transaction() || (keep == Keep::No && !statement.rows) {
            return self.exec_sql(statement, deadline).map(|_| ());
        }
        if !statement.rows {
            return self.exec_prepared(statement, params, deadline).map(|_| ());
        }
        // In one round trip, unless it is prepared already.
        if keep == Keep::No && statement.kind == Sql::Read && self.cache.get(statement.text).is_none() {
            let request = Request::QuerySql {
                db: 0,
                sql: statement.text.as_bytes(),
                params,
            };
            match receive_part(self.conn()?, Some(&request), statement, part, deadline) {
                // It is one statement, so the text hides another reason; the prepared way tells.
                Err(Failed::Misreported) => {}
                other => return other,
            }
        }
        let Prepared { db, id: stmt, .. } = self.prepared(statement, deadline)?;
        let request = Request::Query { db, stmt, params };
        if keep == Keep::AndCount {
            self.conn()?.count_changes_of_next();
        }
        let Err(failed) = receive_part(self.conn()?, Some(&request), statement, part, deadline) else {
            if keep == Keep::AndCount
                && let Some((rowid, _)) = part.counters()
            {
                self.state.report_rowid(rowid);
            }
            return Ok(());
        };
        if failed.wants_exec() {
            return self.exec_sql(statement, deadline).map(drop);
        }
        let mut body = self.resolve(statement, failed, deadline)?.rows()?;
        let described = whole_rows(&mut body).and_then(|rows| part.describe(&rows));
        *part.body_mut() = body.into();
        described.map_err(|error| Failed::Ended(without_rows(true, error)))
    }

    /// Runs a read in one round trip, by sending its SQL text instead of preparing it first.
    pub(super) fn fetch_direct(&mut self, statement: &Statement<'_>, sink: Sink<'_>, deadline: Instant) -> Attempt<()> {
        let request = Request::QuerySql {
            db: 0,
            sql: statement.text.as_bytes(),
            params: Params::NONE,
        };
        fetch(self.conn()?, &request, statement, sink, deadline)
    }

    /// Runs a statement with a PREPARE and a QUERY request. Unlike `fetch_direct`, this is safe for a write that returns rows,
    /// and always reports the real cause of a failure.
    pub(super) fn fetch_prepared(
        &mut self,
        statement: &Statement<'_>,
        sink: Sink<'_>,
        deadline: Instant,
    ) -> Attempt<()> {
        let Prepared { db, id: stmt, .. } = self.prepared(statement, deadline)?;
        let request = Request::Query {
            db,
            stmt,
            params: Params::NONE,
        };
        let mut has_rows = false;
        let mut take = |rows: &mut Rows<'_>| {
            has_rows = true;
            sink(rows)
        };
        let Err(failed) = fetch(self.conn()?, &request, statement, &mut take, deadline) else {
            return Ok(());
        };
        if failed.wants_exec() {
            return self.exec_sql(statement, deadline).map(drop);
        }
        let failed = if has_rows {
            behind_rows(statement, failed)
        } else {
            failed
        };
        let applied = self.resolve(statement, failed, deadline)?;
        if has_rows {
            return Err(Failed::Ended(rows_are_lost()));
        }
        let taken = whole_rows(&mut applied.rows()?).and_then(|mut rows| sink(&mut rows));
        taken.map_err(|error| Failed::Ended(without_rows(true, error)))
    }

    /// Prepares the statement, and fails if the number of `params` differs from its parameter count.
    pub(crate) fn check_count(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        deadline: Instant,
    ) -> Attempt<()> {
        let prepared = self.prepared(statement, deadline)?;
        value::check_count(prepared.parameters, params.len()).map_err(Failed::Refused)
    }

    /// Returns the prepared statement from the cache, or prepares it. It does not run the statement.
    pub(crate) fn prepared(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<Prepared> {
        let sql = self.text_for_leader(statement);
        if let Some(prepared) = self.cache.get(&sql) {
            return Ok(prepared);
        }
        while let Some(Prepared { db, id: stmt, .. }) = self.cache.evict() {
            let request = Request::Finalize { db, stmt };
            self.conn()?
                .call(&request, deadline)
                .map_err(|broken| not_run(&broken))?;
        }
        let text = memory::copy_text(&sql, "a statement").map_err(Failed::Refused)?;
        let request = Request::Prepare {
            db: 0,
            sql: sql.as_bytes(),
        };
        let prepared = match self
            .conn()?
            .call(&request, deadline)
            .map_err(|broken| not_run(&broken))?
        {
            Response::Stmt { db, id, params, .. } => Prepared {
                db,
                id,
                parameters: params,
            },
            Response::Failure { code, message } => return Err(refused(&statement.as_read(), code, message)),
            other => return Err(senseless(&statement.as_read(), "PREPARE", &other)),
        };
        self.cache.insert(text, prepared);
        Ok(prepared)
    }

    /// Fetches the last rowid and the number of changed rows after a write that returned rows, because a query response lacks
    /// both values. `returned` is the number of rows that the write returned.
    fn changes_of(&mut self, statement: &Statement<'_>, returned: i64, deadline: Instant) -> Attempt<Changes> {
        if !matches!(statement.kind, Sql::Insert | Sql::Change) {
            return Ok(Changes::default());
        }
        // One row comes back for each that is changed, and who reads that there was none may do it again.
        let mut found = numbers(statement, 0, returned.unsigned_abs());
        let Some(conn) = &mut self.conn else {
            return Ok(found);
        };
        let request = Request::QuerySql {
            db: 0,
            sql: b"SELECT last_insert_rowid(), changes()",
            params: Params::NONE,
        };
        let mut take = |rows: &mut Rows<'_>| take_numbers(rows, statement, &mut found);
        // The write is done and must not look failed because its numbers were lost. They may still come, and must not be taken
        // for the answer to something else.
        if let Err(failed) = fetch(conn, &request, statement, &mut take, deadline) {
            self.note_failure(&failed, false);
            self.drop_connection("what a statement changed could not be asked for");
        } else if found.last_insert_id != 0 {
            self.state.report_rowid(found.last_insert_id);
        }
        Ok(found)
    }
}

/// Receives the next message of result rows into `part`. For the first message, pass the `request` to send.
pub(crate) fn receive_part(
    conn: &mut Conn,
    request: Option<&Request<'_>>,
    statement: &Statement<'_>,
    part: &mut Part,
    deadline: Instant,
) -> Attempt<()> {
    let response = match request {
        Some(request) => conn.query(request, deadline),
        None => conn.next_part(deadline),
    };
    match response.map_err(|broken| ended(statement, broken))? {
        Response::Rows(rows) => part
            .describe(&rows)
            .map_err(|error| Failed::Ended(unread(statement, error)))?,
        Response::Failure { code, message } => return Err(refused(statement, code, message)),
        other => return Err(senseless(statement, "a query", &other)),
    }
    conn.take_body(part.body_mut())
        .map_err(|broken| ended(statement, broken))
}

/// Parses a write's result rows after they were recovered from the Raft log. The log stores them without an end marker, so this
/// function appends one to `body`.
fn whole_rows(body: &mut Vec<u8>) -> Result<Rows<'_>> {
    memory::reserve(body, 8, "rows")?;
    body.extend_from_slice(&[0xff; 8]);
    Rows::parse(body).map_err(|fault| Error::internal(format!("the rows of the receipt make no sense: {fault}")))
}

/// Extracts the rowid and row count from the response to EXEC or EXEC_SQL.
pub(crate) fn changes(response: &Response<'_>, statement: &Statement<'_>, request: &str) -> Attempt<Changes> {
    match response {
        Response::Result {
            last_insert_id,
            rows_affected,
        } => Ok(numbers(statement, *last_insert_id, *rows_affected)),
        Response::Failure { code, message } => Err(refused(statement, *code, message)),
        other => Err(senseless(statement, request, other)),
    }
}

/// Sends a query and passes each message of result rows to `sink`.
pub(super) fn fetch(
    conn: &mut Conn,
    request: &Request<'_>,
    statement: &Statement<'_>,
    sink: Sink<'_>,
    deadline: Instant,
) -> Attempt<()> {
    conn.send(request, deadline)
        .map_err(|broken| ended(statement, broken))?;
    take_rows(conn, statement, sink, deadline)
}

/// Passes each message of the pending query result to `sink`. If the statement writes, receiving rows does not prove that it
/// succeeded; only the end marker of the last message does. [protocol 5.1]
pub(crate) fn take_rows(conn: &mut Conn, statement: &Statement<'_>, sink: Sink<'_>, deadline: Instant) -> Attempt<()> {
    loop {
        match conn.next_part(deadline).map_err(|broken| ended(statement, broken))? {
            Response::Rows(mut rows) => {
                sink(&mut rows).map_err(|error| Failed::Ended(unread(statement, error)))?;
                if rows.end() == Some(End::Complete) {
                    return Ok(());
                }
            }
            Response::Failure { code, message } => return Err(refused(statement, code, message)),
            other => return Err(senseless(statement, "a query", &other)),
        }
    }
}

/// Skips the remaining rows of one message, and returns their number.
fn drain(rows: &mut Rows<'_>) -> Result<i64> {
    let mut count = 0;
    while rows.next_row().map_err(|fault| Error::internal(fault.to_string()))? {
        count += 1;
    }
    Ok(count)
}

/// Returns the rowid and row count to report for `statement`. The server's values describe the connection's last write, which may
/// be an earlier statement. So each value is replaced with 0 if it does not apply to `statement`.
pub(crate) fn numbers(statement: &Statement<'_>, last_insert_id: i64, rows_affected: u64) -> Changes {
    let rows_affected = i64::try_from(rows_affected).unwrap_or(i64::MAX);
    match statement.kind {
        Sql::Insert if rows_affected > 0 => Changes {
            last_insert_id,
            rows_affected,
        },
        Sql::Insert | Sql::Change => Changes {
            last_insert_id: 0,
            rows_affected,
        },
        _ => Changes::default(),
    }
}

/// Reads the one row of `SELECT last_insert_rowid(), changes()`.
fn take_numbers(rows: &mut Rows<'_>, statement: &Statement<'_>, found: &mut Changes) -> Result<()> {
    let garbled = |fault: crate::wire::Malformed| Error::internal(fault.to_string());
    while rows.next_row().map_err(garbled)? {
        if let (Value::Integer(id), Value::Integer(count)) =
            (rows.next_value().map_err(garbled)?, rows.next_value().map_err(garbled)?)
        {
            *found = numbers(statement, id, count.unsigned_abs());
        }
    }
    Ok(())
}
