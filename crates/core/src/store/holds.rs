//! Keeps all databases as of one log index, so that a backup can read one after the other (SNAPSHOT_AT).

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::database::Inner;
use super::image::Name;
use super::tree::Tree;
use crate::pages::{FolderBackups, Version};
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

/// When backups last read a database, which may name files of `dqlitepy run`. The node notes that itself, because a backup with
/// a reader's certificate could not announce it.
///
/// A complete backup counts too, because a later one may add only the files to its store.
#[derive(Default)]
pub(super) struct FolderReads {
    separate: Option<Instant>,
    held: Option<Instant>,
}

impl FolderReads {
    const REMEMBERED: Duration = Duration::from_secs(600);

    pub(super) fn note_separate(&mut self) {
        self.separate = Some(Instant::now());
    }

    pub(super) fn note_held(&mut self) {
        self.held = Some(Instant::now());
    }

    pub(super) fn backups(&self, has_hold: bool) -> FolderBackups {
        let is_recent = |read: Option<Instant>| read.is_some_and(|at| at.elapsed() < Self::REMEMBERED);
        if is_recent(self.separate) {
            FolderBackups::Separate
        } else if has_hold || is_recent(self.held) {
            FolderBackups::Together
        } else {
            FolderBackups::None
        }
    }
}
