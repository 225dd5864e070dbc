//! Remembers recent deletions of databases, so that no transaction is replayed into a database's successor. [protocol 5.16]

use std::collections::VecDeque;
use std::sync::Arc;

use super::image::Name;

const KEPT: usize = 1024;

#[derive(Default)]
pub(super) struct Deletions {
    recent: VecDeque<(Name, u64)>,
    /// The log index after which `recent` is complete.
    pub(super) since: u64,
}

impl Deletions {
    pub(super) fn note(&mut self, name: &Name, index: u64) {
        if self.recent.len() == KEPT
            && let Some((_, forgotten)) = self.recent.pop_front()
        {
            self.since = self.since.max(forgotten);
        }
        self.recent.push_back((Arc::clone(name), index));
    }

    /// Returns the log index of the database's last known deletion, or 0.
    pub(super) fn last_of(&self, name: &[u8]) -> u64 {
        let found = self.recent.iter().rfind(|(deleted, _)| **deleted == *name);
        found.map_or(0, |(_, index)| *index)
    }
}
