//! Moves the connections of a closed session to a new one, with the reset that pools use.

use std::mem;
use std::sync::Arc;

use super::Session;
use super::connection::{Connection, Role};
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
        let is_restricted = self.settings.restriction != Restriction::Unrestricted;
        if is_restricted || self.in_transaction() || self.is_tainted() || self.has_undecided_write() {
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

    /// Takes over the connections of a closed session. This session must never have connected.
    pub(in crate::db) fn adopt_connections(&mut self, found: Connections) {
        (self.leader, self.copy.connection) = (found.leader, found.copy);
        self.wake().exchange_watched(&found.wake);
        let finder = Arc::new(self.connector().for_call(self.wake()));
        self.leader.find_successor_with(&finder);
    }
}
