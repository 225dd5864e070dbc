//! Resets a session for its next user, and moves its state to another session (docs/using/pools.md).
//!
//! Only the node knows everything that SQL has left on a connection. So the session forgets its own records, and lets its next
//! request ask the node for a reset.

use std::time::Instant;

use super::Session;
use super::lost_leaders::NOT_SENT_AGAIN;
use super::saved::{Flag, Saved};
use super::settings::Busy;
use super::state::ConnectionState;
use super::transaction::Transaction;
use crate::error::Result;
use crate::wire::SESSION_ENDED;

/// The reason for the loss of a resumed transaction. Its own session may have committed it after the state was saved.
pub(super) const RESUMED: &str = "its session has ended";

/// What SQL has left in a session.
pub(crate) struct StateReport {
    pub(crate) in_transaction: bool,
    pub(crate) has_temporary_state: bool,
    pub(crate) has_counters: bool,
    pub(crate) foreign_keys_off: bool,
    pub(crate) was_stopped: bool,
    pub(crate) saved: String,
}

impl Session {
    /// A write of unknown outcome stays on record, so that the next user's statements wait for it.
    fn reset(&mut self, deadline: Instant) {
        self.take_back(deadline);
        self.replay.stop_recording();
        if let Some(copy) = &mut self.copy {
            copy.session().reset(deadline);
        }
        // The node would refuse to reset such a connection. Closing it now also frees its temporary tables.
        let has_settings = self.is_tainted() || self.sent_features.fence.is_some();
        let describes = self.sent_features.column_info;
        if has_settings
            || self
                .conn
                .as_mut()
                .is_some_and(|conn| !conn.reset_before_next(describes))
        {
            self.disconnect();
        }
        self.sent_busy_limit = None;
    }

    /// Resets the session, and then continues the one that has reported `saved` as if that had lost its connection.
    pub(in crate::db) fn resume(&mut self, saved: &str, deadline: Instant) -> Result<()> {
        let saved = Saved::parse(saved)?;
        self.reset(deadline);
        self.busy = saved.busy.map_or(Busy::Retries(self.chosen_busy), Busy::Limit);
        self.foreign_keys.resume(&saved);
        if saved.has(Flag::InTransaction) {
            self.transaction = Transaction::Lost {
                reason: RESUMED.to_owned(),
                unknown: saved.has(Flag::MayBeCommitted),
            };
        }
        if saved.has(Flag::LostObjects) {
            // The next attempt to connect reports the loss.
            self.disconnect();
        }
        self.state = ConnectionState::resumed(saved);
        Ok(())
    }

    pub(in crate::db) fn report_state(&self) -> StateReport {
        let mut saved = Saved::default();
        self.state.save(&mut saved);
        self.foreign_keys.save(&mut saved);
        saved.add_if(Flag::InTransaction, self.in_transaction());
        saved.add_if(
            Flag::MayBeCommitted,
            matches!(self.transaction, Transaction::Lost { unknown: true, .. }),
        );
        if let Busy::Limit(time) = self.busy {
            saved.busy = Some(time);
        }
        StateReport {
            in_transaction: self.in_transaction(),
            has_temporary_state: saved.has(Flag::LostObjects),
            has_counters: self.state.has_counters(),
            foreign_keys_off: saved.has(Flag::KeysRequestedOff),
            was_stopped: match &self.transaction {
                Transaction::Lost { reason, .. } => reason.contains(SESSION_ENDED) || reason.contains(NOT_SENT_AGAIN),
                _ => false,
            },
            saved: saved.text(),
        }
    }
}
