//! Keeps the connections of a closed session for the next `open`, because connecting costs as much as dozens of short queries.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::SharedSession;
use crate::client::Connector;
use crate::db::session::handover::Connections;
use crate::fork::PerProcess;

/// The most databases whose connections are kept. The connections of each database can occupy a client's place on the node.
const MOST_DATABASES: usize = 4;
/// How long connections are kept for reuse. An older connection may lead to a former leader, which a write would notice only
/// late.
const LONGEST_WAIT: Duration = Duration::from_secs(1);

static CLOSED: PerProcess<Mutex<VecDeque<Closed>>> = PerProcess::new();

/// The latest closed session of one database.
struct Closed {
    connector: Weak<Connector>,
    database: String,
    at: Instant,
    connections: Option<Connections>,
}

impl SharedSession {
    /// Lets a new session take the connections of the last closed session. Only a program that reopens a database within
    /// `LONGEST_WAIT` keeps connections.
    pub(crate) fn reuse_connections(&mut self) {
        let mut all = CLOSED.get().lock();
        let last = all.iter_mut().find(|it| self.follows(it));
        let last = last.map(|it| (it.at.elapsed() < LONGEST_WAIT, it.connections.take()));
        drop(all);
        let (is_soon, connections) = last.unwrap_or_default();
        *self.passes_on.get_mut() = Some(is_soon);
        if let Some(connections) = connections.filter(|_| is_soon) {
            self.core.get_mut().adopt_connections(connections);
        }
    }

    /// Keeps this session's idle connections for the next `open`. Call it after `closed` is set, and before the connections
    /// end.
    pub(super) fn pass_connections_on(&self) {
        let Some(keeps) = self.passes_on.lock().take() else {
            return;
        };
        let is_idle = || !self.is_streaming() && self.hold.try_lock().is_some_and(|it| it.is_none());
        let core = self.core.try_lock().filter(|_| keeps && is_idle());
        let closed = Closed {
            connector: Arc::downgrade(&self.connector),
            database: self.database.clone(),
            connections: core.and_then(|mut core| core.give_up_connections()),
            at: Instant::now(),
        };
        let mut all = CLOSED.get().lock();
        let same = all.iter().position(|it| self.follows(it));
        let _ended = all.remove(same.unwrap_or(MOST_DATABASES - 1));
        all.push_front(closed);
        drop(all);
    }

    /// Closes the connections that wait for a session.
    pub(crate) fn end_reuse() {
        let _ended = std::mem::take(&mut *CLOSED.get().lock());
    }

    fn follows(&self, closed: &Closed) -> bool {
        std::ptr::eq(closed.connector.as_ptr(), Arc::as_ptr(&self.connector)) && closed.database == self.database
    }
}
