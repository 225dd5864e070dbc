//! Resets a session for its next user, and moves its state to another session (docs/using/bindings.md).
//!
//! Only the node knows everything that SQL has left on a connection. So the session forgets its own records, and lets its next
//! request ask the node for a reset.

use std::time::Instant;

use super::Session;
use super::saved::{Flag, Saved};
use super::settings::Busy;
use super::state::ConnectionState;
use super::transaction::{Cause, Transaction};
use crate::error::Result;

/// What SQL has left in a session.
pub(crate) struct StateReport {
    pub(crate) in_transaction: bool,
    pub(crate) has_temporary_state: bool,
    pub(crate) has_counters: bool,
    pub(crate) foreign_keys_off: bool,
    pub(crate) was_stopped: bool,
    pub(crate) saved: String,
}

/// Resets the session, and then continues the one that has reported `saved` as if that had lost its connection. A write of unknown
/// outcome stays on record, so that the next user's statements wait for it.
pub(in crate::db) fn resume(session: &mut Session, saved: &str, deadline: Instant) -> Result<()> {
    let saved = Saved::parse(saved)?;
    session.roll_back_for_caller(deadline)?;
    // Closing the connection frees its temporary tables. It also makes the next statement report the saved ones as lost.
    session
        .leader
        .reset(session.is_tainted() || saved.has(Flag::LostObjects));
    session.copy.connection.reset(session.is_tainted());
    let settings = &mut session.settings;
    settings.busy = saved.busy.map_or(Busy::Retries(settings.chosen_busy), Busy::Limit);
    settings.autocheckpoint = 0;
    settings.foreign_keys.resume(&saved);
    if saved.has(Flag::InTransaction) {
        session.leader.transaction = Transaction::Lost {
            reason: "its session has ended".to_owned(),
            cause: if saved.has(Flag::MayBeCommitted) {
                Cause::UnknownCommit
            } else {
                Cause::Resumed
            },
        };
        session.leader.unconfirmed_base = saved.base;
    }
    session.state = ConnectionState::resumed(saved);
    Ok(())
}

pub(in crate::db) fn report(session: &Session) -> StateReport {
    let (mut saved, loss) = (Saved::default(), session.leader.transaction.cause_of_loss());
    session.state.save(&mut saved);
    session.settings.foreign_keys.save(&mut saved);
    saved.add_if(Flag::InTransaction, session.in_transaction());
    saved.add_if(Flag::MayBeCommitted, loss == Some(Cause::UnknownCommit));
    saved.base = match loss {
        Some(_) => session.leader.unconfirmed_base,
        None => session.leader.pending_base(),
    };
    saved.busy = session.settings.busy.limit();
    StateReport {
        in_transaction: session.in_transaction(),
        has_temporary_state: saved.has(Flag::LostObjects),
        has_counters: session.state.has_counters(),
        foreign_keys_off: saved.has(Flag::KeysRequestedOff),
        was_stopped: loss == Some(Cause::Stopped),
        saved: saved.text(),
    }
}
