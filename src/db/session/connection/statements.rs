//! Sends single statements: those of the caller, and the library's own.

use std::iter;
use std::time::Instant;

use super::cache::Prepared;
use super::rows::Receiver;
use super::{Connection, Role};
use crate::db::session::failure::{Failed, ended, not_run, refused, unexpected};
use crate::db::session::transaction::Transaction;
use crate::db::session::{Attempt, Changes, Keep};
use crate::db::sql::value::check_count;
use crate::db::sql::{Kind as Sql, Statement, parameters};
use crate::error::Error;
use crate::wire::{Params, Request, Response, Value, When};
use crate::{limits, memory};

/// SQLite's error for BEGIN inside a transaction.
const INSIDE: &str = "cannot start a transaction within a transaction";
/// Makes SQLite take a transaction's snapshot now, while the copy is known to be fresh.
const TAKE_SNAPSHOT: &str = "SELECT 1 FROM sqlite_schema LIMIT 1";
/// Asks for the counters after a write whose rows had none.
const NUMBERS: &str = "SELECT last_insert_rowid(), changes()";
/// Set in a number of changed rows if the last rowid is an earlier statement's. [protocol 5.6]
const LACKS_ROWID: u64 = 1 << 63;
/// The most FINALIZE requests in one round trip.
const FINALIZED: usize = 2048;

impl Connection {
    /// Runs a statement, and discards its rows.
    pub(in crate::db::session) fn exec(
        &mut self,
        statement: &Statement<'_>,
        params: Option<Params<'_>>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        if matches!(statement.kind, Sql::BeginReadOnly) {
            return self.begin_read_only(statement, deadline);
        }
        if statement.controls_transaction() || (params.is_none() && !statement.rows) {
            return self.exec_request(&exec_sql(statement.text), statement, deadline);
        }
        let prepared = match (self.live.cache.get(statement.text), params) {
            (Some(prepared), _) => prepared,
            (None, Some(params)) if self.runs_as_text(statement, params) => {
                let (db, sql) = (0, statement.text.as_bytes());
                return self.exec_request(&Request::ExecSql { db, sql, params }, statement, deadline);
            }
            (None, _) => self.prepared(statement, deadline)?,
        };
        let Prepared { db, id: stmt, .. } = checked(prepared, params)?;
        let params = params.unwrap_or(Params::NONE);
        self.check_parameters(params, deadline)?;
        if !statement.rows {
            return self.exec_request(&Request::Exec { db, stmt, params }, statement, deadline);
        }
        let mut returned = 0;
        let mut count = |column, _: Value<'_>| {
            returned += u64::from(column == 0);
            Ok(())
        };
        match self.receive_values(
            Some(&Request::Query { db, stmt, params }),
            statement,
            &mut count,
            deadline,
        ) {
            Ok(()) => self.ask_changes(statement, returned, deadline),
            Err(failed) => self.exec_if_without_columns(statement, failed, deadline),
        }
    }

    /// A write that is not prepared yet travels as text the first time, because many programs never send a text again.
    fn runs_as_text(&mut self, statement: &Statement<'_>, params: Params<'_>) -> bool {
        self.keeps_receipts()
            && matches!(statement.kind, Sql::Insert | Sql::Change)
            && !statement.rows
            && !statement.has_uncounted_parameter()
            && parameters(statement.text).len() == params.len()
            && self.live.cache.is_new(statement.text)
    }

    /// Sets or releases a batch's savepoint inside a transaction. To another host, it travels with the next request.
    pub(in crate::db::session) fn exec_deferred(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        if !self.saves_round_trips() {
            return self.exec(statement, None, deadline);
        }
        // If the batch was sent with BEGIN, so was its savepoint.
        if !self.has_request_ahead() {
            self.defer(&exec_sql(statement.text))?;
        }
        Ok(Changes::default())
    }

    pub(super) fn defer(&mut self, request: &Request<'_>) -> Attempt<()> {
        let when = if self.is_inside() {
            When::InTransaction
        } else {
            When::Always
        };
        self.conn().map(|conn| conn.defer(request, when))
    }

    /// Call it before each statement. A commit must not travel behind a deferred RELEASE, and releases all savepoints anyway.
    #[inline]
    pub(in crate::db::session) fn skip_release_before(&mut self, statement: &Statement<'_>) {
        if let Some(conn) = &mut self.live.conn
            && conn.has_deferred()
            && self.transaction.is_committed_by(&statement.kind)
        {
            conn.discard_deferred();
        }
    }

    /// Runs a statement, and receives its first message of rows.
    pub(in crate::db::session) fn query(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        keep: Keep,
        receiver: &mut Receiver<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        let bound = (keep != Keep::No).then_some(params);
        if !statement.rows {
            return self.exec(statement, bound, deadline);
        }
        self.check_parameters(params, deadline)?;
        // In one round trip, unless it is prepared already. That way is not safe for a write.
        if keep == Keep::No && matches!(statement.kind, Sql::Read) && self.live.cache.get(statement.text).is_none() {
            match self.receive(Some(&query_sql(statement.text, params)), statement, receiver, deadline) {
                // It is one statement, so the text hides another reason, which PREPARE tells.
                Err(Failed::Misreported) => {}
                done => return done.map(|()| Changes::default()),
            }
        }
        let Prepared { db, id: stmt, .. } = checked(self.prepared(statement, deadline)?, bound)?;
        if keep == Keep::AndCount {
            self.conn()?.count_changes_of_next();
        }
        if let Err(failed) = self.receive(
            Some(&Request::Query { db, stmt, params }),
            statement,
            receiver,
            deadline,
        ) {
            return self.exec_if_without_columns(statement, failed, deadline);
        }
        if keep == Keep::AndCount {
            self.reported_rowid = receiver.rowid();
        }
        Ok(Changes::default())
    }

    /// SQLite has no read-only transactions, so the session refuses the writes itself.
    fn begin_read_only(&mut self, statement: &Statement<'_>, deadline: Instant) -> Attempt<Changes> {
        let begun = self.exec_request(&exec_sql("BEGIN"), statement, deadline)?;
        // Two requests, because only a single statement can run on the caller's thread.
        if self.role == Role::Copy {
            self.exec(&Statement::of(TAKE_SNAPSHOT), None, deadline)
                .inspect_err(|_| drop(self.close()))?;
        }
        Ok(begun)
    }

    /// Begins a transaction with `savepoint`, and takes the write lock. After a refusal no transaction is open.
    pub(in crate::db::session) fn savepoint_with_lock(&mut self, savepoint: &str, deadline: Instant) -> Attempt<()> {
        self.command(savepoint, &[], deadline)?;
        // SQLite takes the lock before it notices the open transaction, and keeps it. In the other order, RELEASE would not commit.
        match self.command("BEGIN IMMEDIATE", &[], deadline) {
            // A FAILURE has no fingerprint, so a statement without effect follows, whose RESULT has one.
            Err(Failed::Refused(error)) if error.message() == INSIDE => self
                .command("PRAGMA dqlitepy_nothing", &[], deadline)
                .map_err(Failed::ending_connection),
            Err(refusal) if !refusal.ends_connection() => {
                let ended = self.command("ROLLBACK", &[], deadline);
                ended.map_err(Failed::ending_connection).and(Err(refusal))
            }
            Err(failed) => Err(failed),
            Ok(()) => Err(Failed::Ended(Error::internal("SAVEPOINT has begun no transaction"))),
        }
    }

    /// Sends an EXEC or EXEC_SQL request.
    pub(super) fn exec_request(
        &mut self,
        request: &Request<'_>,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        self.conn()?
            .send(request, deadline)
            .map_err(|broken| ended(statement, broken))?;
        self.receive_changes(request.name(), statement, deadline)
    }

    #[inline]
    pub(super) fn receive_changes(
        &mut self,
        request: &str,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<Changes> {
        match self.conn()?.answer(request, deadline) {
            Ok(Response::Result {
                last_insert_id,
                rows_affected,
                fingerprint,
            }) => {
                self.note_fingerprint(fingerprint);
                self.reported_rowid = Some(last_insert_id);
                Ok(numbers(statement, last_insert_id, rows_affected))
            }
            Ok(Response::Failure { code, message }) => Err(refused(statement, code, message)),
            Ok(other) => Err(unexpected(statement, request, &other)),
            Err(broken) => Err(ended(statement, broken)),
        }
    }

    /// Asks for the changes of a write that has returned `returned` rows, because the response to a query lacks them.
    fn ask_changes(&mut self, statement: &Statement<'_>, returned: u64, deadline: Instant) -> Attempt<Changes> {
        if !matches!(statement.kind, Sql::Insert | Sql::Change) {
            return Ok(Changes::default());
        }
        let asked = self.ask_counters(deadline);
        let counters = self.after_success(asked)?;
        self.reported_rowid = counters.map(|(rowid, _)| rowid).filter(|rowid| *rowid != 0);
        // Without an answer, report the number of returned rows, one for each changed row. A caller that saw 0 might write again.
        let (rowid, count) = counters.unwrap_or((0, returned | LACKS_ROWID));
        Ok(numbers(statement, rowid, count))
    }

    /// Returns the last rowid and the number of changed rows. It prefers EXEC, because only a RESULT marks the rowid of an earlier
    /// statement. go-dqlite refuses the EXEC of a query, and gets a QUERY.
    fn ask_counters(&mut self, deadline: Instant) -> Attempt<(i64, u64)> {
        if !self.keeps_receipts() {
            let [rowid, count] = self.integers(NUMBERS, deadline)?;
            return Ok((rowid, count.unsigned_abs()));
        }
        match self.ask(&exec_sql(NUMBERS), deadline)? {
            Response::Result {
                last_insert_id,
                rows_affected,
                ..
            } => Ok((last_insert_id, rows_affected)),
            Response::Failure { code, message } => Err(refused(&Statement::READ, code, message)),
            other => Err(unexpected(&Statement::READ, "EXEC_SQL", &other)),
        }
    }

    /// Returns the prepared statement from the cache, or prepares it.
    pub(in crate::db::session) fn prepared(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<Prepared> {
        if let Some(prepared) = self.live.cache.get(statement.text) {
            return Ok(prepared);
        }
        let text = memory::copy_text(statement.text, "a statement").map_err(Failed::Refused)?;
        let (db, sql) = (0, text.as_bytes());
        let prepared = match self.ask_after_evictions(&Request::Prepare { db, sql }, deadline)? {
            Response::Stmt {
                db,
                id,
                params: parameters,
                ..
            } => Prepared { db, id, parameters },
            Response::Failure { code, message } => return Err(refused(&Statement::READ, code, message)),
            other => return Err(unexpected(&Statement::READ, "PREPARE", &other)),
        };
        self.live.cache.insert(text, prepared);
        Ok(prepared)
    }

    /// Like `ask`, but first finalizes the statements that the cache has no room for, in the same round trip.
    fn ask_after_evictions(&mut self, request: &Request<'_>, deadline: Instant) -> Attempt<Response<'_>> {
        let broken = |broken| not_run(&broken);
        while let Some(first) = self.live.cache.evict() {
            let cache = &mut self.live.cache;
            let Some(conn) = &mut self.live.conn else { break };
            let mut count = 0;
            for Prepared { db, id: stmt, .. } in
                iter::once(first).chain(iter::from_fn(|| cache.evict())).take(FINALIZED)
            {
                conn.queue(&Request::Finalize { db, stmt }, When::Always)
                    .map_err(broken)?;
                count += 1;
            }
            // The leader stops reading while its answers are unread, so the requests must fit into the socket's buffers.
            let joins = count < FINALIZED && conn.queued() + request.room() <= limits::PIPELINE_BYTES;
            if joins {
                conn.queue(request, When::Always).map_err(broken)?;
            }
            conn.flush_directly(request.name(), deadline).map_err(broken)?;
            for _ in 0..count {
                conn.answer("FINALIZE", deadline).map_err(broken)?;
            }
            if joins {
                return self.conn()?.answer(request.name(), deadline).map_err(broken);
            }
        }
        self.ask(request, deadline)
    }

    /// Sends a request that commits nothing, so that the caller's statement counts as not run if the connection fails.
    pub(in crate::db::session) fn ask(&mut self, request: &Request<'_>, deadline: Instant) -> Attempt<Response<'_>> {
        self.conn()?.call(request, deadline).map_err(|broken| not_run(&broken))
    }

    /// Runs a statement of the library that commits nothing.
    pub(in crate::db::session) fn command(
        &mut self,
        sql: &str,
        values: &[Value<'_>],
        deadline: Instant,
    ) -> Attempt<()> {
        let (db, sql, params) = (0, sql.as_bytes(), Params::new(values));
        match self.ask(&Request::ExecSql { db, sql, params }, deadline)? {
            Response::Result { fingerprint, .. } => {
                self.note_fingerprint(fingerprint);
                Ok(())
            }
            Response::Failure { code, message } => Err(refused(&Statement::READ, code, message)),
            other => Err(unexpected(&Statement::READ, "EXEC_SQL", &other)),
        }
    }

    /// Runs a query of the library, and returns its only row.
    pub(in crate::db::session) fn integers<const N: usize>(
        &mut self,
        sql: &str,
        deadline: Instant,
    ) -> Attempt<[i64; N]> {
        self.receive_integers(Some(&query_sql(sql, Params::NONE)), sql, deadline)
    }

    /// Sends `request`, if any, and receives the only row of `sql`.
    pub(super) fn receive_integers<const N: usize>(
        &mut self,
        request: Option<&Request<'_>>,
        sql: &str,
        deadline: Instant,
    ) -> Attempt<[i64; N]> {
        let (mut found, mut count) = ([0; N], 0);
        let mut take = |column: usize, value: Value<'_>| {
            if let (Some(place), Value::Integer(number)) = (found.get_mut(column), value) {
                (*place, count) = (number, count + 1);
            }
            Ok(())
        };
        self.receive_values(request, &Statement::READ, &mut take, deadline)?;
        let wrong = || Failed::Ended(Error::internal(format!("the answer to {sql} makes no sense")));
        (count == N).then_some(found).ok_or_else(wrong)
    }

    /// Like `integers`, after the caller's statement has succeeded. Returns None if there is no answer, unless that ends a
    /// transaction: a committed statement must neither look failed nor run again.
    pub(in crate::db::session) fn follow_up<const N: usize>(
        &mut self,
        sql: &str,
        deadline: Instant,
    ) -> Attempt<Option<[i64; N]>> {
        let asked = self.integers(sql, deadline);
        self.after_success(asked)
    }

    fn after_success<T>(&mut self, asked: Attempt<T>) -> Attempt<Option<T>> {
        match asked {
            Ok(found) => Ok(Some(found)),
            Err(failed) if self.is_inside() => Err(failed.ending_connection()),
            Err(_) => {
                self.close();
                Ok(None)
            }
        }
    }

    /// Finds out whether the transaction is still open after an error. Unless the error has said so, this sends BEGIN, which fails
    /// inside a transaction.
    pub(in crate::db::session) fn ask_transaction(&mut self, deadline: Instant) -> Attempt<bool> {
        if self.live.conn.as_ref().is_some_and(|conn| conn.has_kept_transaction) {
            return Ok(true);
        }
        match self.command("BEGIN", &[], deadline) {
            Err(Failed::Refused(error)) if error.message() == INSIDE => return Ok(true),
            begun => begun
                .and_then(|()| self.command("ROLLBACK", &[], deadline))
                .map_err(Failed::ending_connection)?,
        }
        self.transaction = Transaction::None;
        Ok(false)
    }
}

/// Fails if the number of `params` is wrong.
fn checked(prepared: Prepared, params: Option<Params<'_>>) -> Attempt<Prepared> {
    if let Some(params) = params {
        check_count(prepared.parameters, params.len()).map_err(Failed::Refused)?;
    }
    Ok(prepared)
}

pub(super) fn exec_sql(sql: &str) -> Request<'_> {
    let (db, sql, params) = (0, sql.as_bytes(), Params::NONE);
    Request::ExecSql { db, sql, params }
}

pub(super) fn query_sql<'a>(sql: &'a str, params: Params<'a>) -> Request<'a> {
    let (db, sql) = (0, sql.as_bytes());
    Request::QuerySql { db, sql, params }
}

/// Returns the rowid and row count to report for `statement`. The server's values describe the connection's last write, which may
/// be an earlier statement. So each value is left out if it does not apply to `statement`.
pub(crate) fn numbers(statement: &Statement<'_>, last_insert_id: i64, count: u64) -> Changes {
    let rows_affected = (count & !LACKS_ROWID).cast_signed();
    let has_inserted = statement.kind == Sql::Insert && rows_affected > 0 && count & LACKS_ROWID == 0;
    match statement.kind {
        Sql::Insert | Sql::Change => Changes {
            rowid: has_inserted.then_some(last_insert_id),
            rows_affected,
        },
        _ => Changes::default(),
    }
}
