//! Finds the members that the node knew last, also if the entry that names them lies behind damage.

use super::configuration;
use super::log::CHANGE;
use crate::engine::segment_entries::{self, Remnant};
use crate::node::directory::files::Entry;

/// Follows the changes of members through the segments, in the order of the log.
#[derive(Default)]
pub(super) struct LastMembers {
    /// None if a later change may be unreadable.
    members: Option<Vec<Entry>>,
    /// The last index so far. None if the number of unreadable entries is unknown.
    end: Option<u64>,
    /// The highest index that a batch behind damage proves.
    pub(super) proven_end: u64,
}

impl LastMembers {
    /// Takes the readable beginning of a segment: its first index, its number of entries, and its last list of members.
    pub(super) fn take_entries(&mut self, first: u64, count: u64, members: Option<&Vec<Entry>>) {
        if self.end.is_some_and(|end| first.saturating_sub(1) > end) {
            self.members = None;
        }
        self.members = members.cloned().or(self.members.take());
        self.end = Some(first.saturating_add(count).saturating_sub(1));
    }

    /// Takes the rest of that segment, which begins with a damaged batch.
    pub(super) fn take_rest(&mut self, rest: &[u8]) {
        for remnant in segment_entries::remnants(rest) {
            let Remnant::Entry { kind, data } = remnant else {
                (self.members, self.end) = (None, None);
                continue;
            };
            self.end = self.end.map(|end| end.saturating_add(1));
            self.proven_end = self.proven_end.max(self.end.unwrap_or(0));
            if kind == CHANGE {
                self.members = data.and_then(configuration);
            }
        }
    }

    /// Returns the members unless entries are missing before `known_end`.
    pub(super) fn finish(self, known_end: u64) -> Option<Vec<Entry>> {
        self.members.filter(|_| self.end.is_none_or(|end| end >= known_end))
    }
}
