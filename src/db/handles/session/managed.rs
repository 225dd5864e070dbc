//! Begins and ends a transaction that no statement can commit, and decides whether a lost one is repeated.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::{Mode, SharedSession};
use crate::db::session::Session;
use crate::error::Result;

/// The attempts are limited because the transaction itself may be the reason why its connection ends.
const MOST_ATTEMPTS: u32 = 10;

impl SharedSession {
    pub(in crate::db) fn begin_managed(&self, mode: Mode) -> Result<()> {
        self.may_repeat.store(false, Ordering::Relaxed);
        self.call_sql("BEGIN", |core, deadline| core.begin_managed(mode.sql(), deadline))
    }

    /// A failure must be followed by `roll_back_managed`.
    pub(in crate::db) fn commit_managed(&self) -> Result<()> {
        self.call_sql("COMMIT", Session::commit_managed)
    }

    /// Ends any transaction, even if the call is cancelled or the leader does not answer. Fails only if the transaction may have
    /// read a commit that is lost.
    pub(in crate::db) fn roll_back_managed(&self) -> Result<()> {
        self.may_repeat.store(false, Ordering::Relaxed);
        let rolled_back = self.call_sql("ROLLBACK", |core, deadline| {
            self.may_repeat.store(core.is_repeatable(), Ordering::Relaxed);
            Ok(core.roll_back_managed(deadline))
        });
        match rolled_back {
            Ok(confirmed) => confirmed,
            Err(_) if self.is_closed() => Ok(()),
            // Later writes would join a transaction that stays open, and be lost with it.
            Err(_) => self.abandon_transaction(),
        }
    }

    /// Tells whether the transaction that was rolled back last should run again. `elapsed` counts from the first attempt.
    pub(crate) fn may_repeat(&self, attempts: u32, elapsed: Duration) -> bool {
        self.may_repeat.load(Ordering::Relaxed) && attempts < MOST_ATTEMPTS && elapsed < self.timeout.get()
    }
}
