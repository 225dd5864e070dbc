//! Runs a caller's function as a transaction, and repeats it when the transaction is lost.

use std::time::Instant;

use crate::db::handles::session::{Mode, SharedSession};
use crate::error::{Error, Kind, Result};

/// The transaction itself may be what ends its connection.
const MOST_ATTEMPTS: u32 = 10;

impl SharedSession {
    /// Commits unless `body` returns a failure, which is passed on. `lost` is its failure for a lost transaction.
    pub(crate) fn run_transaction<F: Copy + Eq>(&self, body: impl Fn() -> Option<F>, lost: F) -> Result<Option<F>> {
        if self.in_transaction()? {
            return Err(Error::misuse(
                "this call begins a transaction of its own: commit or roll back the open one first",
            ));
        }
        let (deadline, interrupts, mut attempts) = (self.deadline(), self.interrupts(), 0);
        loop {
            attempts += 1;
            self.begin(Mode::Immediate)?;
            let outcome = body().map_or_else(|| self.commit().map(|()| None), |failure| Ok(Some(failure)));
            let is_lost = match &outcome {
                Ok(None) => return outcome,
                Ok(Some(failure)) => *failure == lost,
                Err(error) => error.kind() == Kind::TransactionLost,
            };
            let may_repeat = is_lost && self.state().is_ok_and(|state| !state.was_stopped);
            // Later writes would join a transaction that stays open, and be lost with it.
            let is_open = || self.in_transaction().unwrap_or(false);
            if is_open() && self.rollback().is_err() && is_open() {
                self.abandon_transaction();
            }
            if !may_repeat || self.interrupts() != interrupts || attempts == MOST_ATTEMPTS || Instant::now() >= deadline
            {
                return outcome;
            }
        }
    }
}
