//! Gives a spare session the counters and the idle connections of its session.

use std::mem;
use std::time::Instant;

use super::failure::Failed;
use super::{Attempt, Session};
use crate::db::sql::Statement;
use crate::error::{Error, Kind};

/// The value of last_insert_rowid() that a spare has got from its session.
#[derive(Clone, Copy)]
pub(in crate::db) enum GivenRowid {
    Known(i64),
    Unknown,
}

impl Session {
    pub(in crate::db) fn rowid_for_spare(&self) -> GivenRowid {
        self.state.known_rowid().map_or(GivenRowid::Unknown, GivenRowid::Known)
    }

    /// Sets the rowid before each call of a spare. Forgets the rowid of an earlier answer, which must not reach another
    /// connection.
    pub(in crate::db) fn give_rowid(&mut self, rowid: GivenRowid) {
        self.given_rowid = Some(rowid);
        self.state.forget_reported_rowid();
    }

    /// Gives the connection the main session's rowid before each statement of a spare. Refuses a statement that reads a counter
    /// which only the main session has.
    #[cold]
    pub(super) fn apply_counters(
        &mut self,
        rowid: GivenRowid,
        statement: &Statement<'_>,
        deadline: Instant,
    ) -> Attempt<()> {
        let has_rowid = match rowid {
            GivenRowid::Known(rowid) => self.connection().set_rowid(rowid, deadline)?,
            GivenRowid::Unknown => false,
        };
        if statement.spare {
            return Ok(());
        }
        match statement
            .counters()
            .find(|name| !(has_rowid && *name == "last_insert_rowid"))
        {
            None => Ok(()),
            Some(name) => Err(Failed::Refused(Error::new(
                Kind::Misuse,
                format!(
                    "{name} is not available on a spare session, as in Python's transaction(read_only=True). Use the numbers \
                     that the change has returned, or ask outside the read-only transaction"
                ),
            ))),
        }
    }

    /// Moves the open connections to a spare that has none, so that a client without concurrent calls needs only one place on a
    /// node. Returns false if one of the sessions is in use.
    pub(in crate::db) fn lend(&mut self, spare: &mut Self) -> bool {
        let lends = self.is_connected() && !self.in_transaction() && !spare.is_connected() && spare.is_untouched();
        if lends {
            self.note_report();
            self.exchange(spare);
            // If the spare never returns the connections, this session's next connections continue the numbering.
            (self.leader.number, self.leader.opened_as) = (spare.leader.number, spare.leader.opened_as);
            spare.leader.note_rowid(self.state.known_rowid());
        }
        lends
    }

    /// Undoes `lend`, unless the spare still needs the connections or has left state on them.
    pub(in crate::db) fn take_back(&mut self, spare: &mut Self) {
        if spare.is_untouched() && !spare.leader.lacks_counters() {
            let has_reconnected = spare.leader.number != self.leader.number;
            self.exchange(spare);
            if has_reconnected {
                self.state.move_on(self.leader.restores_counters());
            }
            if has_reconnected || !self.leader.has_rowid(self.state.known_rowid()) {
                self.leader.forget_pragmas();
            }
        }
    }

    pub(super) fn is_connected(&self) -> bool {
        self.leader.is_open() || self.copy.connection.is_open()
    }

    fn is_untouched(&self) -> bool {
        !self.in_transaction() && !self.state.has_tried_write() && !self.state.has_objects()
    }

    fn exchange(&mut self, other: &mut Self) {
        mem::swap(&mut self.leader, &mut other.leader);
        mem::swap(&mut self.copy.connection, &mut other.copy.connection);
        self.wake().exchange_watched(other.wake());
    }
}
