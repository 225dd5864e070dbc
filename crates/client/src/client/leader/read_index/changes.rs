//! Detects database changes by polling the leader. Used by processes that do not receive the Raft log: members without a copy of
//! the data (spares), removed members, and clients without a node.
//!
//! Each poll reads `PRAGMA data_version` on the leader. That value changes whenever another connection commits. Callers need a
//! Raft log index at or after the change (the database's *version*). The poll therefore asks the leader for its last applied
//! index whenever `data_version` has changed.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::{BootClock, BootTime, FindLeader, ReadIndex, UNKNOWN_REQUEST};
use crate::client::connection::queries::members;
use crate::client::connection::queries::unexpected;
use crate::client::connection::{Broken, Conn};
use crate::error::{Error, Kind, Result};
use crate::sys;
use crate::wire::{Params, Request, Response, Role, Value};

/// The pause between two requests that ask the leader whether a database has changed.
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// The time limit for asking the leader whether a database has changed, including the search for the leader.
const QUESTION: Duration = Duration::from_secs(3);
/// The placeholder member id in a process without a node. It is never a real node's id.
const NO_NODE: u64 = 0;

/// The source from which this process learns that a database has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Feed {
    /// The node receives the raft log.
    #[default]
    Log,
    /// The node receives the Raft log, but cannot check whether it lags behind, because the leader is unable to report its commit
    /// index (INDEX request).
    UnconfirmedLog,
    /// This process detects database changes by polling the leader with `PRAGMA data_version`.
    Polling,
}

#[derive(Default)]
pub(super) struct Polls {
    feed: Mutex<Feed>,
    /// True while a background thread is polling the leader for database changes.
    running: Mutex<bool>,
    /// The polling connection of each database, by name. Connections are kept open, because `PRAGMA data_version` values are
    /// comparable only within one connection.
    databases: Mutex<HashMap<String, Poll>>,
}

/// A connection to one database on the leader, and its last `data_version`.
struct Poll {
    conn: Conn,
    seen: Option<i64>,
}

impl ReadIndex {
    /// Creates a `ReadIndex` for a session that has no node in this process. It detects changes by polling the leader.
    pub fn without_node(connector: impl FindLeader + 'static) -> Self {
        let index = Self::new(NO_NODE);
        index.set_connector(connector);
        index.set_feed(Feed::Polling);
        index
    }

    pub fn has_node(&self) -> bool {
        self.member != NO_NODE
    }

    pub(super) fn set_feed(&self, feed: Feed) {
        *self.polls.feed.lock() = feed;
    }

    fn feed(&self) -> Feed {
        *self.polls.feed.lock()
    }

    /// Chooses how to detect database changes. This node uses the Raft log if the leader's member list shows that it receives the
    /// log. Otherwise it polls the leader. Called only if the leader cannot report its commit index (no INDEX request).
    pub(super) fn find_feed(&self, leader: &mut Conn, deadline: Instant) {
        if let Ok(members) = members(leader, deadline) {
            let receives = members.iter().any(|it| it.id == self.member && it.role != Role::Spare);
            self.set_feed(if receives { Feed::UnconfirmedLog } else { Feed::Polling });
        }
    }

    /// Returns a database's version: a raft log index at or after its last change. The version reflects every write that was
    /// acknowledged before this call.
    pub fn confirmed_version(&self, name: &str) -> Result<u64> {
        let deadline = Instant::now() + QUESTION;
        let applied = match self.has_node() {
            true => self.ask_and_apply(BootTime::now(), deadline),
            false => Ok(()),
        };
        let confirmed = match self.feed() {
            Feed::Log => applied,
            Feed::UnconfirmedLog => Ok(()),
            Feed::Polling => self.poll(name, deadline),
        };
        let version = self.replica.version(name)?;
        confirmed.map(|()| version).map_err(|error| match error.kind() {
            Kind::Misuse | Kind::Shutdown | Kind::Stopped => error,
            // Above all not Timeout, which means that nothing has changed.
            _ => {
                Error::new(Kind::NoLeader, error.message()).at(format!("it is not known whether {name:?} has changed"))
            }
        })
    }

    /// Starts the polling thread if polling is needed and the thread is not running.
    pub(super) fn start_polling(self: &Arc<Self>) {
        let mut running = self.polls.running.lock();
        if !*running && self.feed() == Feed::Polling {
            let index = Arc::clone(self);
            // Without the thread a wait still asks at its end.
            *running = sys::spawn("dqlite-changes", move || index.poll_while_wanted()).is_ok();
        }
    }

    /// Closes the connections that poll the leader for database changes. Does nothing if the background thread is using them,
    /// because that thread closes them when it exits.
    pub(super) fn end_polls(&self) {
        if let Some(mut databases) = self.polls.databases.try_lock() {
            databases.clear();
        }
    }

    fn poll_while_wanted(&self) {
        loop {
            for name in self.replica.awaited() {
                self.listened_at.advance(BootTime::now());
                // Other failures pass, for example with the next leader.
                if let Err(error) = self.poll(&name, Instant::now() + QUESTION)
                    && error.kind() == Kind::Misuse
                {
                    self.replica.fail(&name, &error);
                }
            }
            std::thread::sleep(POLL_PAUSE);
            let is_over = self.questions.lock().closed || self.feed() != Feed::Polling;
            if is_over {
                self.end_polls();
            }
            let mut running = self.polls.running.lock();
            if is_over || !self.listens() {
                *running = false;
                return;
            }
        }
    }

    /// Asks the leader once whether the database `name` has changed. If it may have, notifies the callers that wait for a change.
    fn poll(&self, name: &str, deadline: Instant) -> Result<()> {
        let silent = || Error::new(Kind::NoLeader, "the leader did not answer in time");
        let mut databases = self.polls.databases.try_lock_until(deadline).ok_or_else(silent)?;
        let ask = |mut poll: Poll| poll.new_version(deadline).map(|version| (poll, version));
        let (poll, version) = match databases.remove(name).map(ask) {
            Some(Ok(answer)) => answer,
            // The connection that was kept may lead to a former leader.
            Some(Err(_)) | None => ask(Poll::open(
                self.connector.get().ok_or_else(silent)?.as_ref(),
                name,
                deadline,
            )?)?,
        };
        databases.insert(name.to_owned(), poll);
        if let Some(version) = version {
            // Bounded reads must not miss the change in a copy that was current a moment ago.
            self.proofs.forget(BootTime::now());
            self.replica.changed_at_leader(name, version);
        }
        Ok(())
    }
}

impl Poll {
    fn open(connector: &dyn FindLeader, name: &str, deadline: Instant) -> Result<Self> {
        let mut conn = connector.find_leader(None, deadline)?;
        let request = Request::Open {
            name: name.as_bytes(),
            flags: 0,
            vfs: b"volatile",
        };
        match conn.call(&request, deadline).map_err(Broken::into_error)? {
            Response::Db { .. } => Ok(Self { conn, seen: None }),
            other => Err(unexpected("OPEN", &other)),
        }
    }

    /// Asks the leader whether the database has changed since the last call, and returns None if not. Otherwise, and on the first
    /// call, returns the leader's last applied log index, which serves as the database's new version number.
    fn new_version(&mut self, deadline: Instant) -> Result<Option<u64>> {
        let current = self.data_version(deadline)?;
        if self.seen.replace(current) == Some(current) {
            return Ok(None);
        }
        match self.conn.call(&Request::Status, deadline).map_err(Broken::into_error)? {
            Response::Status(status) => Ok(Some(status.applied_index)),
            Response::Failure {
                code: UNKNOWN_REQUEST, ..
            } => Err(Error::misuse(
                "the leader runs go-dqlite, and tells changes only to voters and stand-bys: \
                 open the session on such a node, or upgrade the leader",
            )),
            other => Err(unexpected("STATUS", &other)),
        }
    }

    fn data_version(&mut self, deadline: Instant) -> Result<i64> {
        let request = Request::QuerySql {
            db: 0,
            sql: b"PRAGMA data_version",
            params: Params::NONE,
        };
        match self.conn.query(&request, deadline).map_err(Broken::into_error)? {
            Response::Rows(mut rows) => match rows.next_row().map(|found| found.then(|| rows.next_value())) {
                Ok(Some(Ok(Value::Integer(version)))) => Ok(version),
                _ => Err(Error::internal("PRAGMA data_version returned no number")),
            },
            other => Err(unexpected("QUERY_SQL", &other)),
        }
    }
}
