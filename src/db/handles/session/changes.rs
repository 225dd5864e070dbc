//! Reports the version of a session's database, and waits for its changes. Other calls can run meanwhile.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::SharedSession;
use crate::client::{Change, Changed, ReadIndex};
use crate::error::{Error, Kind, Result};

/// A registered callback, such as one for the next change of a database.
pub(crate) struct Subscription(Box<dyn Fn() + Send + Sync>);

impl Subscription {
    pub(in crate::db::handles) fn new(end: impl Fn() + Send + Sync + 'static) -> Self {
        Self(Box::new(end))
    }

    /// Drops the callback without calling it.
    pub(crate) fn end(&self) {
        self.0();
    }
}

impl SharedSession {
    /// Waits until the database's version is above `since`, and returns the new version. A version is a Raft log index at or after
    /// the database's last change. Other calls on the session can run meanwhile.
    pub(crate) fn await_change(&self, since: u64) -> Result<u64> {
        let index = self.changes()?;
        let deadline = self.deadline();
        let name = &self.database;
        index.follow(name);
        self.wake
            .call(|call| match index.replica().wait_changed(name, since, call, deadline) {
                // A node that is cut off, or was made a spare a moment ago, hears of no change either.
                Err(unchanged) if unchanged.kind() == Kind::Timeout => {
                    self.note_version_read();
                    let version = index.confirmed_version(name)?;
                    if version > since { Ok(version) } else { Err(unchanged) }
                }
                ended => ended,
            })
            .inspect(|_| self.note_change())
    }

    /// Returns the database's version, a Raft log index at or after its last change. Checks with the leader that it is current.
    pub(crate) fn database_version(&self) -> Result<u64> {
        self.note_version_read();
        self.changes()?
            .confirmed_version(&self.database)
            .inspect(|_| self.note_change())
    }

    fn note_version_read(&self) {
        self.has_read_version.store(true, Ordering::SeqCst);
    }

    /// Subscribes to the first database version above `since`. Returns `Ok(Ok(version))` if that version exists already. Otherwise
    /// calls `changed` to create a callback, registers that callback, and returns `Ok(Err(subscription))`.
    pub(crate) fn on_change(
        &self,
        since: u64,
        changed: impl FnOnce() -> Changed,
    ) -> Result<std::result::Result<u64, Subscription>> {
        let index = self.changes()?;
        index.follow(&self.database);
        let changed = || -> Changed {
            let (changed, reads) = (changed(), self.remote.as_ref().map(|_| Arc::clone(&self.reads)));
            Box::new(move |version| {
                reads.inspect(|reads| reads.note_leader());
                changed(version);
            })
        };
        match index.replica().when_changed(&self.database, since, changed)? {
            Change::Made(version) => {
                self.note_change();
                Ok(Ok(version))
            }
            Change::Awaited(ticket) => {
                let name = self.database.clone();
                Ok(Err(Subscription::new(move || index.replica().forget(&name, ticket))))
            }
        }
    }

    /// Makes later bounded reads see a change that the leader has reported, and that the host's node may still lack.
    fn note_change(&self) {
        if self.remote.is_some() {
            self.reads.note_leader();
        }
    }

    fn changes(&self) -> Result<Arc<ReadIndex>> {
        self.check_open()?;
        let stopped = || Error::new(Kind::Stopped, "the node is stopped");
        let index = self.local.upgrade().ok_or_else(stopped)?;
        index.listen();
        Ok(index)
    }
}
