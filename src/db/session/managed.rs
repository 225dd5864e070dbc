//! Keeps the transaction of a caller's function whole: none of its statements commits, even after another has rolled back.

use std::time::Instant;

use super::call::Call;
use super::transaction::{Cause, Transaction};
use super::{Changes, Session};
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Result};

impl Session {
    pub(in crate::db) fn begin_managed(&mut self, begin: &str, deadline: Instant) -> Result<()> {
        if self.in_transaction() {
            return Err(Error::misuse(
                "this call begins a transaction of its own: commit or roll back the open one first. Threads that share a \
                 session must all use dqlitepy_session_run_transaction",
            ));
        }
        self.exec(&Statement::of(begin), deadline)?;
        self.is_managed = true;
        Ok(())
    }

    /// Commits the managed transaction. After a failure the transaction counts as open, so that no other thread begins a
    /// transaction that `roll_back_managed` would end.
    pub(in crate::db) fn commit_managed(&mut self, deadline: Instant) -> Result<()> {
        self.is_managed = false;
        let done = self.exec(&Statement::of("COMMIT"), deadline);
        done.map(drop)
            .inspect_err(|error| self.keep_managed(error.message(), Cause::of(error)))
    }

    /// Returns false if the transaction may be committed, or was ended on purpose.
    pub(in crate::db) fn is_repeatable(&self) -> bool {
        let loss = self.leader.transaction.cause_of_loss();
        !matches!(loss, Some(Cause::Stopped | Cause::UnknownCommit))
    }

    pub(in crate::db) fn roll_back_managed(&mut self, deadline: Instant) -> Result<()> {
        self.is_managed = false;
        self.roll_back_for_caller(deadline)
    }

    #[inline(never)]
    pub(super) fn execute_managed(
        &mut self,
        statement: &Statement<'_>,
        call: &mut Call<'_>,
        deadline: Instant,
    ) -> Result<Changes> {
        if statement.kind == Sql::Commit {
            return Err(Error::misuse(
                "this transaction commits only when its callback returns, or through the driver's commit; nothing was committed",
            ));
        }
        let loss = self.leader.transaction.cause_of_loss();
        self.is_managed = false;
        let done = self.execute(statement, call, deadline);
        match &done {
            Ok(_) => self.keep_managed("it was rolled back", loss.unwrap_or(Cause::Other)),
            // A repetition would meet the same error.
            Err(error) => self.keep_managed(error.message(), Cause::Stopped),
        }
        done
    }

    /// Makes later statements fail if the transaction has ended, as through ON CONFLICT ROLLBACK.
    fn keep_managed(&mut self, reason: &str, cause: Cause) {
        self.is_managed = true;
        if !self.in_transaction() {
            let reason = reason.to_owned();
            self.leader.transaction = Transaction::Lost { reason, cause };
        }
    }
}
