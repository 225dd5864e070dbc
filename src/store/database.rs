//! Holds one database: its applied state, its write lock, and the transactions that are on their way through the log.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;

use super::blocks::{Access, Blocks};
use super::fault::Result;
use super::image::Name;
use super::tree::Tree;
use super::written::Transaction;
use crate::pages::Page;

/// The maximum number of pending pages behind which another transaction may write. Each of its reads searches them.
const MOST_PENDING: usize = 1000;

#[derive(Clone)]
pub(super) struct State {
    /// Differs for every content. A log index would not, because an aborted transaction's index is used again.
    pub(super) id: u64,
    pub(super) tree: Tree,
    /// False for a database that was deleted or never written. Its tree has one page without tables.
    pub(super) exists: bool,
}

pub(super) struct Database {
    pub(super) name: Name,
    pub(super) inner: Mutex<Inner>,
}

pub(super) struct Inner {
    pub(super) state: Arc<State>,
    pub(super) staged: Option<Staged>,
    /// The transactions that went to the log and have not ended, oldest first. Each has read the one before it.
    pub(super) pending: VecDeque<Arc<Transaction>>,
    /// Whether a pending transaction has read a state that will not come about. Nobody writes until all have ended.
    pub(super) is_broken: bool,
    pub(super) has_writer: bool,
    pub(super) connections: usize,
    /// The random id under which backups know the pages' change stamps, or 0 before the first backup.
    pub(super) lineage: u64,
    /// From the first to the last part of each large transaction in that lineage. Its pages have the stamps of their parts, although
    /// only the last part has changed the database.
    large_changes: Vec<Range<u64>>,
}

/// The database with the parts of a large transaction that have arrived so far.
#[derive(Clone)]
pub(super) struct Staged {
    pub(super) tree: Tree,
    /// The number of pages that these parts have written, as far as this process has applied them.
    pub(super) written: usize,
    /// The log index of the first part, or 1 if that is unknown.
    pub(super) began: u64,
}

/// Why the write lock is not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Busy {
    Locked,
    /// The database has changed since the connection began to read.
    Outdated,
}

/// A state that stays the same while a reader holds it.
pub(super) struct View {
    state: Arc<State>,
    /// Transactions on top of `state`. Only a writer may see them.
    pending: Vec<Arc<Transaction>>,
}

impl View {
    /// Returns the id of the state and its number of pages.
    pub(super) fn id_and_size(&self) -> (u64, u32) {
        let applied = (self.state.id, self.state.tree.size);
        self.pending.last().map_or(applied, |last| (last.id, last.sizes.1))
    }

    pub(super) fn read(&self, blocks: &Blocks, number: u32, into: &mut Page, access: Access) -> Result<()> {
        for transaction in self.pending.iter().rev() {
            if number > transaction.sizes.1 {
                into.fill(0);
                return Ok(());
            }
            if let Some(item) = transaction.pages.items.iter().rfind(|item| item.number == number) {
                return transaction.pages.read(item, into);
            }
        }
        self.state.tree.read(blocks, number, into, access)
    }
}

impl Database {
    pub(super) fn new(name: Name, state: State) -> Arc<Self> {
        let inner = Mutex::new(Inner {
            state: Arc::new(state),
            staged: None,
            pending: VecDeque::new(),
            is_broken: false,
            has_writer: false,
            connections: 0,
            lineage: 0,
            large_changes: Vec::new(),
        });
        Arc::new(Self { name, inner })
    }
}

impl Inner {
    pub(super) fn view(&self, with_pending: bool) -> View {
        View {
            state: Arc::clone(&self.state),
            pending: match with_pending {
                true => self.pending.iter().cloned().collect(),
                false => Vec::new(),
            },
        }
    }

    fn newest_id(&self) -> u64 {
        self.pending.back().map_or(self.state.id, |last| last.id)
    }

    /// Returns true if a transaction may run on top of the pending ones.
    pub(super) fn admits_behind(&self) -> bool {
        let pages: usize = self.pending.iter().map(|pending| pending.count()).sum();
        !self.is_broken && !self.has_writer && (1..MOST_PENDING).contains(&pages)
    }

    /// Grants the write lock to a connection that sees the state `id`.
    pub(super) fn lock(&mut self, id: u64, is_behind: bool) -> std::result::Result<(), Busy> {
        if self.has_writer || self.is_broken || (!is_behind && !self.pending.is_empty()) {
            return Err(Busy::Locked);
        }
        if id != self.newest_id() {
            return Err(Busy::Outdated);
        }
        self.has_writer = true;
        Ok(())
    }

    /// Makes a transaction pending. Returns false and drops the transaction if the state that it has
    /// read is no longer the newest, as after a change of the leader.
    pub(super) fn submit(&mut self, transaction: &Arc<Transaction>) -> bool {
        let is_current = !self.is_broken && transaction.base == self.newest_id();
        if is_current {
            self.pending.push_back(Arc::clone(transaction));
        }
        is_current
    }

    /// Drops a pending transaction. Does nothing if it was applied.
    pub(super) fn abort(&mut self, id: u64) {
        if let Some(at) = self.pending.iter().position(|pending| pending.id == id) {
            self.pending.remove(at);
            self.is_broken = (self.is_broken || at < self.pending.len()) && !self.pending.is_empty();
        }
    }

    /// Notes the log indexes of a large transaction that has been committed.
    pub(super) fn note_large_change(&mut self, indexes: Range<u64>) {
        const MOST: usize = 64;
        if self.lineage == 0 || self.large_changes.len() == MOST {
            (self.lineage, self.large_changes) = (0, Vec::new());
        } else {
            self.large_changes.push(indexes);
        }
    }

    /// Returns the highest change stamp of which a backup at this log index has all pages.
    pub(super) fn stamp_at(&self, index: u64) -> u64 {
        let unfinished = self.large_changes.iter().find(|indexes| indexes.contains(&index));
        unfinished.map_or(index, |indexes| indexes.start - 1)
    }

    /// Replaces the applied state by one that no pending transaction has produced.
    pub(super) fn replace(&mut self, state: State) -> Arc<State> {
        (self.is_broken, self.lineage, self.staged) = (!self.pending.is_empty(), 0, None);
        std::mem::replace(&mut self.state, Arc::new(state))
    }
}
