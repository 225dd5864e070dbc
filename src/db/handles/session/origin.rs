//! Describes what the watchers of a session take from it. Watchers with equal origins share their internal sessions.

use std::sync::Arc;
use std::time::Duration;

use super::SharedSession;
use crate::client::{Connector, Wake, WakeSlot};
use crate::db::session::Session;
use crate::db::session::local_reads::ReadMode;
use crate::db::session::template::Template;
use crate::error::Result;
use crate::statements::restriction::Restriction;

pub(in crate::db::handles) struct Origin {
    /// Stands for the cluster and the certificate.
    connector: Arc<Connector>,
    node_calls: Arc<WakeSlot>,
    database: String,
    template: Arc<Template>,
    /// Never bounded, because a run must see each change that the leader has reported.
    read_mode: ReadMode,
}

impl SharedSession {
    /// Does not wait for a running call of the session.
    pub(in crate::db::handles) fn origin(&self) -> Result<Origin> {
        self.check_open()?;
        Ok(Origin {
            connector: Arc::clone(&self.connector),
            node_calls: Arc::clone(&self.node_calls),
            database: self.database.clone(),
            template: Arc::clone(&self.template.lock()),
            read_mode: match self.reads.mode() {
                ReadMode::Leader => ReadMode::Leader,
                ReadMode::Linearizable | ReadMode::Bounded(_) => ReadMode::Linearizable,
            },
        })
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout.get()
    }

    /// Does not wait for a running call of the session.
    pub(in crate::db::handles) fn restriction(&self) -> Restriction {
        self.template.lock().restriction
    }

    /// Calls `waker` if the session is interrupted or closed while the result exists. Returns None if it is closed already.
    pub(in crate::db::handles) fn wake_on_interrupt(&self, waker: Box<dyn Wake>) -> Option<Arc<WakeSlot>> {
        let slot = self.wake.child().ok()?;
        slot.enter().and_then(|()| slot.watch(waker)).ok()?;
        Some(slot)
    }

    /// Makes later bounded reads see the state of the rows that a watcher has just given.
    pub(in crate::db::handles) fn note_watched_rows(&self) {
        self.reads.note_leader();
    }
}

impl Origin {
    /// Returns true if the sessions of this origin, which are in use, can run the queries of `other`.
    pub(in crate::db::handles) fn serves(&self, other: &Self) -> bool {
        (Arc::ptr_eq(&self.connector, &other.connector) || self.connector.can_replace(&other.connector))
            && self.database == other.database
            && self.read_mode == other.read_mode
            && self.template.reads_like(&other.template)
    }

    pub(in crate::db::handles) fn database(&self) -> &str {
        &self.database
    }

    /// Returns a slot that outlives the session, and is closed with its node's handle.
    pub(in crate::db::handles) fn new_wake(&self) -> Result<Arc<WakeSlot>> {
        self.node_calls.child()
    }

    pub(in crate::db::handles) fn connector(&self, wake: &Arc<WakeSlot>) -> Connector {
        self.connector.for_call(wake)
    }

    /// Returns a session that has not connected yet.
    pub(in crate::db::handles) fn session(&self, wake: Arc<WakeSlot>) -> Session {
        let mut session = Session::new(Arc::new(self.connector(&wake)), self.database.clone(), wake);
        self.template.apply_to_reader(&mut session);
        session.reads.set(self.read_mode, false);
        session
    }
}
