//! Moves the connections of a closed session to a new one, with the reset that pools use.

use std::mem;
use std::sync::Arc;

use dqlitepy_os::time_zone;

use super::connection::{Connection, Role};
use super::{Session, Target};
use crate::client::WakeSlot;
use crate::statements::restriction::Restriction;

/// Idle connections whose next request asks the node for a reset.
pub(in crate::db) struct Connections {
    leader: Connection,
    copy: Connection,
    /// Holds the connections' wakers, because closing a session ends all connections that the session's own slot
    /// watches.
    wake: WakeSlot,
}

impl Session {
    /// Returns None if the session has state that a reset cannot end at once.
    pub(in crate::db) fn give_up_connections(&mut self) -> Option<Connections> {
        if !self.opens_like_new_session() || self.in_transaction() || self.is_tainted() || self.has_undecided_write() {
            return None;
        }
        self.leader.reset(false);
        self.copy.connection.reset(false);
        if !self.is_connected() {
            return None;
        }
        let wake = WakeSlot::default();
        wake.exchange_watched(self.wake());
        Some(Connections {
            leader: mem::replace(&mut self.leader, Connection::new(Role::Main)),
            copy: mem::replace(&mut self.copy.connection, Connection::new(Role::Copy)),
            wake,
        })
    }

    /// Returns true if this session's OPEN sets nothing that a new session's would not. No reset undoes those settings.
    fn opens_like_new_session(&self) -> bool {
        // Only a session with the same connector and database gets the connections. A further field must be considered here.
        let Target {
            connector: _,
            database: _,
            wake: _,
            idle_lock_ms,
        } = &self.target;
        *idle_lock_ms == 0 && self.settings.restriction == Restriction::Unrestricted
    }

    /// Takes over the connections of a closed session. This session must never have connected.
    pub(in crate::db) fn adopt_connections(&mut self, found: Connections) {
        // Do not adopt them after a change of the time zone, because their OPEN may have sent the former one.
        if time_zone::has_switched() {
            return;
        }
        (self.leader, self.copy.connection) = (found.leader, found.copy);
        self.wake().exchange_watched(&found.wake);
        let finder = Arc::new(self.connector().for_call(self.wake()));
        self.leader.find_successor_with(&finder);
    }
}
