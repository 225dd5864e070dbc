//! Decides whether a refused writer waits in the leader's queue.
//!
//! SQLite counts only its own sleeps against the busy timeout, so each wait lengthens that. Waiting pays only while other writers
//! overtake this one. Behind one long transaction, SQLite's retries suffice.

use std::time::Duration;

/// How long a retry waits. The connection's own busy timeout is unknown.
pub(crate) const QUEUE_WAIT: Duration = Duration::from_millis(100);
/// How many retries wait after each commit of another writer.
const WAITS: u8 = 3;

#[derive(Default)]
pub(crate) struct Patience {
    /// The database's version at the last refusal, and the waits since that has changed.
    version: Option<u32>,
    waits: u8,
}

impl Patience {
    pub(crate) fn next_wait(&mut self) -> Option<Duration> {
        self.waits = self.waits.saturating_add(1);
        (self.waits <= WAITS).then_some(QUEUE_WAIT)
    }

    pub(crate) fn refused_at(&mut self, version: u32) {
        if self.version.replace(version).is_some_and(|former| former != version) {
            self.waits = 0;
        }
    }
}
