//! Keeps the list of a node's databases, and updates their combined checksum at each change.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use super::database::{Database, Staged, State};
use super::deletions::Deletions;
use super::history::History;
use super::holds::{FolderReads, Hold};
use super::image::{Image, Name, STAGED};
use super::node;
use super::tree::Tree;
use crate::pages::PAGE_SIZE;

/// The number of recent checksums that are kept for comparison with other members. Each change produces one checksum, which
/// covers all databases.
const CHECKSUMS_KEPT: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Catalog {
    /// The databases that exist or that a connection has open.
    pub(super) databases: BTreeMap<Name, Arc<Database>>,
    /// The index and the term of the last applied log entry.
    pub(super) applied: (u64, u64),
    /// Log entries up to this index are not applied, because their changes are already in the databases, which were loaded from a
    /// snapshot or copied from another member.
    pub(super) contains: u64,
    /// The index of the last log entry that changed a database. An entry also counts if it stored or discarded parts of an
    /// unfinished transaction that spans several entries.
    pub(super) last_write: u64,
    /// Whether the node has paused applying log entries, because the databases are about to be replaced.
    pub(super) is_held: bool,
    pub(super) history: History,
    pub(super) deletions: Deletions,
    pub(super) holds: Vec<Weak<Hold>>,
    pub(super) folder_reads: FolderReads,
    /// The total page count of all existing databases.
    pub(super) pages: u64,
    /// The number of pages written since the last snapshot began. See `Store::counts_pages_once` for repeated writes.
    pub(super) unsaved: usize,
    checksum: u64,
    /// The log index of each recent change, and the checksum after it.
    checksums: VecDeque<(u64, u64)>,
}

/// A database's name, size and checksum, for the responses to STATUS and STORE.
pub struct Summary {
    pub name: Name,
    pub bytes: u64,
    pub checksum: u64,
}

/// One database's contribution to the catalog's checksum and size.
#[derive(Clone, Copy)]
pub(super) struct Share {
    checksum: u64,
    pages: u64,
}

impl State {
    /// Returns the database's checksum, or 0 if the database does not exist. Members that have applied the same log entries get
    /// the same checksum.
    pub(super) fn checksum(&self) -> u64 {
        if self.exists { self.tree.root.sum } else { 0 }
    }

    /// Like `checksum`, but never 0, which a client of VERSION takes for "unknown".
    pub(super) fn version_checksum(&self) -> u64 {
        self.checksum().max(1)
    }

    pub(super) fn share(&self) -> Share {
        Share {
            checksum: self.checksum(),
            pages: if self.exists { self.tree.size.into() } else { 0 },
        }
    }
}

impl Catalog {
    /// Updates the total checksum and page count after the log entry at `index` has changed a database.
    pub(super) fn account(&mut self, name: &[u8], index: u64, before: Share, after: Share) {
        let weight = node::checksum(0, name) | 1;
        let added = after.checksum.wrapping_sub(before.checksum).wrapping_mul(weight);
        self.checksum = self.checksum.wrapping_add(added);
        self.pages = self.pages + after.pages - before.pages;
        if self.checksums.len() == CHECKSUMS_KEPT {
            self.checksums.pop_front();
        }
        self.checksums.push_back((index, self.checksum));
    }

    /// Returns the log index of the last change, and the checksum of all databases.
    pub(super) fn newest_checksum(&self) -> (u64, u64) {
        self.checksums.back().copied().unwrap_or_default()
    }

    /// Returns the checksum of all databases as of a log index. Returns None if that index is not yet applied or too old.
    pub(super) fn checksum_at(&self, index: u64) -> Option<u64> {
        let after = self.checksums.partition_point(|(changed, _)| *changed <= index);
        let (_, checksum) = self.checksums.get(after.checked_sub(1)?)?;
        (index <= self.applied.0.max(self.contains)).then_some(*checksum)
    }

    pub(super) fn summaries(&self) -> Vec<Summary> {
        let summary = |database: &Arc<Database>| {
            let state = &database.inner.lock().state;
            Summary {
                name: Arc::clone(&database.name),
                bytes: u64::from(state.tree.size) * PAGE_SIZE as u64,
                checksum: state.checksum(),
            }
        };
        self.databases.values().map(summary).collect()
    }

    pub(super) fn image(&self) -> Image {
        let mut image = Image::new();
        for (name, database) in &self.databases {
            let inner = database.inner.lock();
            if inner.state.exists {
                image.insert(Arc::clone(name), inner.state.tree.clone());
            }
            if let Some(staged) = &inner.staged {
                image.insert([name, STAGED].concat().into(), staged.tree.clone());
            }
        }
        image
    }

    /// Replaces all databases with those of `image`, which reflects the log up to `index`. Reads in progress still see the old
    /// content. The callback `state` builds a database's `State` from its page tree, and receives None if the database does not
    /// exist.
    pub(super) fn replace(&mut self, mut image: Image, index: u64, state: impl Fn(Option<Tree>) -> State) {
        for name in image.keys() {
            let name: Name = name.strip_suffix(STAGED).unwrap_or(name).into();
            let new = || Database::new(Arc::clone(&name), state(None));
            self.databases.entry(Arc::clone(&name)).or_insert_with(new);
        }
        (self.pages, self.checksum, self.history) = (0, 0, History::default());
        self.holds.clear();
        self.deletions.since = index;
        for (name, database) in self.databases.clone() {
            let mut inner = database.inner.lock();
            inner.replace(state(image.remove(&name)));
            let staged = image.remove([&name, STAGED].concat().as_slice());
            inner.staged = staged.map(|tree| Staged {
                tree,
                written: 0,
                began: 1,
            });
            self.account(&name, index, state(None).share(), inner.state.share());
            drop(inner);
            self.drop_if_unused(&name);
        }
        self.checksums = VecDeque::from([(index, self.checksum)]);
        (self.contains, self.last_write) = (index, index);
    }

    /// Removes a database from the catalog if it was deleted or has never been written. Does nothing if the database is in use.
    pub(super) fn drop_if_unused(&mut self, name: &[u8]) {
        let is_unused = |database: &Arc<Database>| {
            let inner = database.inner.lock();
            !inner.state.exists && inner.connections == 0 && inner.staged.is_none()
        };
        if self.databases.get(name).is_some_and(is_unused) {
            self.databases.remove(name);
            self.history.forget(name);
        }
    }
}
