//! Holds the detours for a leader of go-dqlite.

use std::time::Instant;

use super::statements::{exec_sql, query_sql};
use super::{Connection, Role};
use crate::db::session::failure::{Failed, refused};
use crate::db::session::{Attempt, Changes, Session};
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Detail, Error, Result};
use crate::statements::restriction::Restriction;
use crate::wire::{Params, Response, Value};

/// A no-op statement that returns no columns, because SQLite ignores an unknown PRAGMA.
const WITHOUT_COLUMNS: &str = "PRAGMA dqlitepy_no_columns";
/// The error message with which old dqlite versions refuse a query without columns, without running it.
const NO_COLUMNS: &str = "not an error";

/// More parameters need an encoding with a longer count, of which dqlite 1.11 reads only the first byte.
const FEW_PARAMETERS: usize = 255;
/// For 256 values that byte is 0, so such a leader binds nothing.
const BINDS_MANY: &str = "SELECT ?256 IS NOT NULL";

/// SQLITE_ROW, with which dqlite 1.18 fails a write that returns rows.
const UNEXPECTED_ROW: i32 = 100;
const WITHOUT_RETURNING: &str = "Leave RETURNING out, or let a node of libdqlitepy lead (dqlitepy transfer)";

fn has_returning(statement: &Statement<'_>) -> bool {
    statement.rows && matches!(statement.kind, Sql::Insert | Sql::Change)
}

/// `confirmed` comes from the answer to OPEN. go-dqlite ignores the flag, and confirms nothing.
pub(super) fn check_restriction(wanted: Restriction, confirmed: u64, address: &str) -> Result<()> {
    if confirmed >= wanted as u64 {
        return Ok(());
    }
    Err(Error::misuse(format!(
        "the node at {address} runs go-dqlite, which cannot restrict a session; nothing was \
         changed. Upgrade all members"
    )))
}

/// Commits a no-op write, so that the members can decide the outcome of an earlier write whose response was lost. That outcome is
/// certain only after the new leader has committed an entry in its own term. An idle go-dqlite leader appends no such entry.
pub(in crate::db::session) fn commit_nothing(session: &mut Session, deadline: Instant) {
    let written = session.exec(&Statement::of("BEGIN IMMEDIATE"), deadline).and_then(|_| {
        let version = session.texts("PRAGMA user_version", deadline)?.concat().parse::<i32>();
        let version = version.map_err(|error| Error::internal(error.to_string()))?;
        session.exec_all(&format!("PRAGMA user_version = {version}; COMMIT"), deadline, |_, _| ())
    });
    if written.is_err() {
        session.roll_back(deadline);
    }
}

impl Connection {
    /// Returns `failed`, unless old dqlite has refused a query because it has no columns, like most PRAGMAs that set a value.
    pub(super) fn exec_if_without_columns(
        &mut self,
        statement: &Statement<'_>,
        failed: Failed,
        deadline: Instant,
    ) -> Attempt<Changes> {
        match failed {
            Failed::Refused(error) if error.message() == NO_COLUMNS => {
                self.exec_request(&exec_sql(statement.text), statement, deadline)
            }
            failed => Err(failed),
        }
    }

    /// Refuses a write with RETURNING outside a transaction if the leader runs an old dqlite version. That leader would acknowledge
    /// the write without replicating it. Its greeting does not show its version, but it refuses a query without columns.
    pub(in crate::db::session) fn check_returning(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<()> {
        if !has_returning(statement) || self.is_inside() || self.keeps_receipts() {
            return Ok(());
        }
        match self.ask(&query_sql(WITHOUT_COLUMNS, Params::NONE), deadline)? {
            Response::Failure { message, .. } if message == NO_COLUMNS.as_bytes() => {
                Err(Failed::Refused(Error::misuse(format!(
                    "the leader runs an old version of dqlite, which loses a write with RETURNING outside a transaction; \
                     nothing was changed. {WITHOUT_RETURNING}"
                ))))
            }
            Response::Failure { code, message } => Err(refused(&Statement::READ, code, message)),
            _ => Ok(()),
        }
    }

    /// dqlite 1.18 fails a write with RETURNING after it has changed the rows, so the transaction must not be committed.
    #[cold]
    pub(in crate::db::session) fn end_after_returning(&self, statement: &Statement<'_>, failed: Failed) -> Failed {
        match failed {
            Failed::Refused(error)
                if error.sqlite_code() == UNEXPECTED_ROW && has_returning(statement) && self.is_inside() =>
            {
                let text = format!(
                    "the leader runs a version of dqlite that fails a write with RETURNING. {WITHOUT_RETURNING}"
                );
                Failed::Ended(Error::misuse(text).with_detail(Detail::Stopped))
            }
            failed => failed,
        }
    }

    /// Refuses parameters that the leader would misread. Bulk, chained and joined requests need no check: only our leaders get them.
    #[inline]
    pub(super) fn check_parameters(&mut self, params: Params<'_>, deadline: Instant) -> Attempt<()> {
        if params.len() <= FEW_PARAMETERS || self.keeps_receipts() || self.role == Role::Copy || self.live.binds_many {
            return Ok(());
        }
        self.probe_parameters(deadline)
    }

    #[cold]
    fn probe_parameters(&mut self, deadline: Instant) -> Attempt<()> {
        static VALUES: [Value<'static>; FEW_PARAMETERS + 1] = [Value::Integer(1); FEW_PARAMETERS + 1];
        let probe = query_sql(BINDS_MANY, Params::new(&VALUES));
        if self.receive_integers(Some(&probe), BINDS_MANY, deadline)? != [1] {
            return Err(Failed::Refused(Error::misuse(
                "the leader runs an old version of dqlite, which misreads more than 255 parameters; nothing was changed. \
                 Use fewer, or upgrade all members",
            )));
        }
        self.live.binds_many = true;
        Ok(())
    }

    /// Like `integers`, for a query with functions of the node. Returns None if the leader lacks them, or this client may only read.
    pub(in crate::db::session) fn integers_if_known<const N: usize>(
        &mut self,
        sql: &str,
        deadline: Instant,
    ) -> Attempt<Option<[i64; N]>> {
        match self.integers(sql, deadline) {
            Err(failed) if !failed.ends_connection() => Ok(None),
            found => found.map(Some),
        }
    }
}
