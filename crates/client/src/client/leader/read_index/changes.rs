//! Learns of database changes from the leader. Used by processes that do not receive the Raft log: members without a copy of the
//! data (spares), removed members, the workers of a shared node, and clients without a node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::feed::ChangeFeed;
use super::{BootClock, BootTime, FindLeader, ReadIndex};
use crate::client::connection::Conn;
use crate::client::connection::queries::members;
use crate::error::{Error, Kind, Result};
use crate::wire::Role;
use crate::{limits, sys};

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
    /// This process asks the leader, through a `ChangeFeed`.
    Leader,
}

#[derive(Default)]
pub(super) struct Feeds {
    feed: Mutex<Feed>,
    /// The databases for which `follow` has started a thread. The value is true if a caller has come since that thread's last
    /// check.
    followed: Mutex<HashMap<String, bool>>,
    /// The open feed of each database, by name. A polled one reports a change at first, so all callers share it.
    open: Mutex<HashMap<String, ChangeFeed>>,
}

fn silent() -> Error {
    Error::new(Kind::NoLeader, "the leader did not answer in time")
}

impl ReadIndex {
    /// Creates a `ReadIndex` for a session that has no node in this process. It asks the leader for changes.
    pub fn without_node(connector: impl FindLeader + 'static) -> Self {
        let index = Self::new(NO_NODE);
        index.set_connector(connector);
        index.set_feed(Feed::Leader);
        index
    }

    pub fn has_node(&self) -> bool {
        self.member != NO_NODE
    }

    pub(super) fn set_feed(&self, feed: Feed) {
        *self.feeds.feed.lock() = feed;
    }

    fn feed(&self) -> Feed {
        *self.feeds.feed.lock()
    }

    /// Chooses how to detect database changes. This node uses the Raft log if the leader's member list shows that it receives the
    /// log. Otherwise it asks the leader. Called only if the leader cannot report its commit index (no INDEX request).
    pub(super) fn find_feed(&self, leader: &mut Conn, deadline: Instant) {
        if let Ok(members) = members(leader, deadline) {
            let receives = members.iter().any(|it| it.id == self.member && it.role != Role::Spare);
            self.set_feed(if receives { Feed::UnconfirmedLog } else { Feed::Leader });
        }
    }

    /// Returns a database's version: a raft log index at or after its last change. The version reflects every write that was
    /// acknowledged before this call.
    pub fn confirmed_version(&self, name: &str) -> Result<u64> {
        let deadline = Instant::now() + ChangeFeed::QUESTION;
        let applied = match self.has_node() {
            true => self.ask_and_apply(BootTime::now(), deadline),
            false => Ok(()),
        };
        let confirmed = match self.feed() {
            Feed::Log => applied,
            Feed::UnconfirmedLog => Ok(()),
            Feed::Leader => self.poll(name, deadline),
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

    /// Call it before a wait for the database `name`. Starts a thread that asks the leader for its changes, if that is needed.
    pub fn follow(self: &Arc<Self>, name: &str) {
        let mut followed = self.feeds.followed.lock();
        if self.feed() == Feed::Leader && followed.insert(name.to_owned(), true).is_none() {
            let (index, database) = (Arc::clone(self), name.to_owned());
            // Without the thread a wait still asks at its end.
            if sys::spawn("dqlite-changes", move || index.follow_while_wanted(&database)).is_err() {
                followed.remove(name);
            }
        }
    }

    /// Closes the feeds. Does nothing if a thread of `follow` is using one, because that thread closes them when it exits.
    pub(super) fn close_feeds(&self) {
        if let Some(mut open) = self.feeds.open.try_lock() {
            open.clear();
        }
    }

    fn follow_while_wanted(&self, name: &str) {
        // This thread takes a pushed feed for itself, because its questions wait, and would block `confirmed_version`.
        let mut own = None;
        loop {
            let is_wanted = self.replica.wait_for_waiter(name, Instant::now() + limits::READS_IDLE);
            let is_over = self.questions.lock().closed || self.feed() != Feed::Leader;
            let mut followed = self.feeds.followed.lock();
            let has_caller = followed.get_mut(name).is_some_and(std::mem::take);
            if is_over || !(is_wanted || has_caller) {
                followed.remove(name);
                if is_over {
                    self.close_feeds();
                }
                return;
            }
            drop(followed);
            if !is_wanted {
                continue;
            }
            let deadline = Instant::now() + ChangeFeed::QUESTION;
            let asked = match own.take() {
                Some(feed) => self.ask_feed(name, feed, ChangeFeed::WAIT, deadline).map(Some),
                None => self.poll(name, deadline).map(|()| self.take_unless_polled(name)),
            };
            match asked {
                Ok(feed) => own = feed,
                Err(error) if error.kind() == Kind::Misuse => self.replica.fail(name, &error),
                // Other failures pass, for example with the next leader.
                Err(_) => {}
            }
            if own.is_none() {
                std::thread::sleep(ChangeFeed::PAUSE);
            }
        }
    }

    fn take_unless_polled(&self, name: &str) -> Option<ChangeFeed> {
        let mut open = self.feeds.open.try_lock()?;
        open.get(name).filter(|feed| !feed.is_polled())?;
        open.remove(name)
    }

    /// Asks the leader once whether the database `name` has changed.
    fn poll(&self, name: &str, deadline: Instant) -> Result<()> {
        let mut open = self.feeds.open.try_lock_until(deadline).ok_or_else(silent)?;
        let ask = |feed| self.ask_feed(name, feed, Duration::ZERO, deadline);
        let feed = match open.remove(name).map(ask) {
            Some(Ok(feed)) => feed,
            // The connection that was kept may lead to a former leader.
            Some(Err(_)) | None => {
                let conn = self.connector.get().ok_or_else(silent)?.find_leader(None, deadline)?;
                ask(ChangeFeed::open(conn, name, false, deadline)?)?
            }
        };
        open.insert(name.to_owned(), feed);
        Ok(())
    }

    /// Notifies the callers that wait for a change, if the database may have one. Returns the feed unless it has failed.
    fn ask_feed(&self, name: &str, mut feed: ChangeFeed, wait: Duration, deadline: Instant) -> Result<ChangeFeed> {
        if feed.next(wait, deadline)?.is_some() {
            let version = feed.version(deadline)?;
            // Bounded reads must not miss the change in a copy that was current a moment ago.
            self.proofs.forget(BootTime::now());
            self.replica.changed_at_leader(name, version);
        }
        Ok(feed)
    }
}
