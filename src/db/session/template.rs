//! Copies those settings of a session that its spare sessions need, so that they can be read during a call.

use std::sync::Arc;

use parking_lot::Mutex;

use super::Session;
use super::settings::{Busy, Fence};
use crate::statements::restriction::Restriction;
use crate::wire::Writer;

pub(in crate::db) struct Template {
    /// Whether the session has state that no other one can get.
    pub(in crate::db) has_objects: bool,
    busy: Busy,
    /// The session may get its spare's connection, whose OPEN must then have had this limit.
    idle_lock_ms: u32,
    pragmas: Vec<(String, String)>,
    column_info: bool,
    fence: Option<Fence>,
    pub(in crate::db) restriction: Restriction,
    replay_limit: u64,
    refusal_if_unused: Option<String>,
    undecided: Arc<Mutex<Option<Writer>>>,
}

impl Template {
    pub(in crate::db) fn of(session: &Session) -> Self {
        Self {
            has_objects: session.state.has_objects(),
            busy: session.settings.busy,
            idle_lock_ms: session.target.idle_lock_ms,
            pragmas: session.state.pragmas.clone(),
            column_info: session.settings.column_info,
            fence: session.settings.fence.clone(),
            restriction: session.settings.restriction,
            replay_limit: session.replay.limit,
            refusal_if_unused: session.refusal_if_unused.clone(),
            undecided: Arc::clone(&session.undecided),
        }
    }

    #[inline]
    pub(in crate::db) fn describes(&self, session: &Session) -> bool {
        self.has_objects == session.state.has_objects()
            && self.busy.limit() == session.settings.busy.limit()
            && self.idle_lock_ms == session.target.idle_lock_ms
            && self.pragmas == session.state.pragmas
            && self.column_info == session.settings.column_info
            && self.fence == session.settings.fence
            && self.restriction == session.settings.restriction
            && self.replay_limit == session.replay.limit
            && self.refusal_if_unused == session.refusal_if_unused
    }

    /// Returns true if queries have the same rights and results under both templates.
    pub(in crate::db) fn reads_like(&self, other: &Self) -> bool {
        self.restriction == other.restriction && self.pragmas == other.pragmas && self.column_info == other.column_info
    }

    /// Gives the settings that `reads_like` compares to a session that has not connected yet.
    pub(in crate::db) fn apply_to_reader(&self, reader: &mut Session) {
        reader.settings.restriction = self.restriction;
        reader.state.pragmas.clone_from(&self.pragmas);
        reader.settings.column_info = self.column_info;
    }

    /// Gives the settings to a session that has not connected yet. Returns true if they include a busy timeout.
    pub(in crate::db) fn apply(&self, spare: &mut Session) -> bool {
        spare.settings.busy = self.busy;
        spare.target.idle_lock_ms = self.idle_lock_ms;
        spare.state.pragmas.clone_from(&self.pragmas);
        spare.settings.column_info = self.column_info;
        spare.settings.fence.clone_from(&self.fence);
        spare.settings.restriction = self.restriction;
        spare.replay.set_limit(self.replay_limit);
        spare.refusal_if_unused.clone_from(&self.refusal_if_unused);
        spare.undecided = Arc::clone(&self.undecided);
        self.busy.limit().is_some()
    }
}
