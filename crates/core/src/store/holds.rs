//! Keeps all databases as of one log index, so that a backup can read one after the other (SNAPSHOT_AT).

use std::collections::BTreeMap;
use std::ops::Range;

use super::database::Inner;
use super::image::Name;
use super::tree::Tree;
use crate::pages::Version;
use crate::variation::random;

/// One state of a database, and what tells its changes from those of an earlier one.
#[derive(Clone)]
pub(super) struct Held {
    pub(super) tree: Tree,
    pub(super) lineage: u64,
    large_changes: Vec<Range<u64>>,
}

impl Held {
    pub(super) fn of(inner: &mut Inner) -> Self {
        if inner.lineage == 0 {
            inner.lineage = random().max(1);
        }
        Self {
            tree: inner.state.tree.clone(),
            lineage: inner.lineage,
            large_changes: inner.large_changes.clone(),
        }
    }

    /// Returns a state that continues no earlier one.
    pub(super) fn unrelated(tree: &Tree) -> Self {
        Self {
            tree: tree.clone(),
            lineage: random().max(1),
            large_changes: Vec::new(),
        }
    }

    /// Returns the log index after which pages count as changed for a backup that has `since`, or None if it needs all.
    ///
    /// That is the index of `since`, unless a transaction of several log entries was in progress then. The backup has none of
    /// its pages, so the result is the index before its first entry.
    pub(super) fn stamp_at(&self, since: Version) -> Option<u64> {
        let unfinished = self.large_changes.iter().find(|indexes| indexes.contains(&since.index));
        (since.lineage == self.lineage).then(|| unfinished.map_or(since.index, |indexes| indexes.start - 1))
    }
}

/// Lives as long as the pin of the connection that has asked for it.
pub(super) struct Hold {
    pub(super) index: u64,
    pub(super) databases: BTreeMap<Name, Held>,
}
