//! Runs a caller's function as a transaction, and repeats it when the transaction is lost.

use std::time::Instant;

use crate::db::handles::session::SharedSession;
use crate::db::session::Session;
use crate::error::{Kind, Result};

/// The transaction itself may be what ends its connection.
const MOST_ATTEMPTS: u32 = 10;

impl SharedSession {
    /// Commits unless `body` returns a failure, which is passed on. `lost` is its failure for a lost transaction. The calls of
    /// other threads wait until this returns.
    pub(crate) fn run_transaction<F: Copy + Eq>(&self, body: impl Fn() -> Option<F>, lost: F) -> Result<Option<F>> {
        let _owner = self.own(self.deadline())?;
        let (deadline, interrupts, mut attempts) = (self.deadline(), self.interrupts(), 0);
        loop {
            attempts += 1;
            self.call_sql("BEGIN", Session::begin_managed)?;
            let commit = || self.call_sql("COMMIT", Session::commit_managed);
            let outcome = body().map_or_else(|| commit().map(|()| None), |failure| Ok(Some(failure)));
            let is_lost = match &outcome {
                Ok(None) => return outcome,
                Ok(Some(failure)) => *failure == lost,
                Err(error) => error.kind() == Kind::TransactionLost,
            };
            let may_repeat = is_lost && self.state().is_ok_and(|state| !state.was_stopped);
            // Later writes would join a transaction that stays open, and be lost with it.
            let rolled_back = self.call_sql("ROLLBACK", |core, deadline| {
                core.roll_back_managed(deadline);
                Ok(())
            });
            if rolled_back.is_err() && !self.is_closed() {
                self.abandon_transaction();
            }
            if !may_repeat || self.interrupts() != interrupts || attempts == MOST_ATTEMPTS || Instant::now() >= deadline
            {
                return outcome;
            }
        }
    }
}
