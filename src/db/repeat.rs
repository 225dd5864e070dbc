//! Runs a caller's function as a transaction, and repeats it when the transaction is lost.

use std::time::Instant;

use crate::db::handles::session::{Mode, SharedSession};
use crate::error::{Kind, Result};

impl SharedSession {
    /// Commits unless `body` returns a failure, which is passed on. `lost` is its failure for a lost transaction. The calls of
    /// other threads wait until this returns.
    pub(crate) fn run_transaction<F: Copy + Eq>(&self, body: impl Fn() -> Option<F>, lost: F) -> Result<Option<F>> {
        let _owner = self.own(self.deadline())?;
        let (began, interrupts, mut attempts) = (Instant::now(), self.interrupts(), 0);
        loop {
            attempts += 1;
            self.begin_managed(Mode::Immediate)?;
            let outcome = body().map_or_else(|| self.commit_managed().map(|()| None), |failure| Ok(Some(failure)));
            let outcome = match outcome {
                Ok(None) => return outcome,
                // Report a failed rollback first, because the body may have failed on data from a commit that is lost.
                Ok(Some(_)) => self.roll_back_managed().and(outcome),
                Err(_) => {
                    let _ = self.roll_back_managed();
                    outcome
                }
            };
            let is_lost = match &outcome {
                Ok(failure) => *failure == Some(lost),
                Err(error) => error.kind() == Kind::TransactionLost,
            };
            if !is_lost || self.interrupts() != interrupts || !self.may_repeat(attempts, began.elapsed()) {
                return outcome;
            }
        }
    }
}
