//! Holds one database: its applied state, its write lock, and the transactions that are on their way through the log.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::blocks::{Access, Blocks};
use super::fault::Result;
use super::image::Name;
use super::tree::Tree;
use super::written::{LARGE, Transaction};
use crate::pages::Page;

/// The limit on the total number of pages in transactions that were submitted to Raft but are not applied yet. Once it is
/// reached, a new transaction may not build on their changes. Otherwise each of its page reads would have to search all those
/// pages.
const MOST_PENDING: usize = 1000;
// Nothing may run behind a large transaction, because its entry would come between the parts.
const _: () = assert!(MOST_PENDING <= LARGE);

#[derive(Clone)]
pub(super) struct State {
    /// A unique id of this version of the database. A log index cannot serve as the id, because the index of an aborted
    /// transaction is used again for another transaction.
    pub(super) id: u64,
    pub(super) tree: Tree,
    /// Whether the database exists. If it was deleted or never written, `tree` holds an empty SQLite database of one page.
    pub(super) exists: bool,
}

pub(super) struct Database {
    pub(super) name: Name,
    pub(super) inner: Mutex<Inner>,
}

pub(super) struct Inner {
    pub(super) state: Arc<State>,
    pub(super) staged: Option<Staged>,
    /// The transactions submitted to raft and not yet applied or aborted, oldest first. Each builds on its predecessor.
    pub(super) pending: VecDeque<Arc<Transaction>>,
    /// Whether a transaction in `pending` depends on an outdated database state, for example because its predecessor was aborted.
    /// New writes are then blocked until `pending` is empty.
    pub(super) is_broken: bool,
    pub(super) has_writer: bool,
    pub(super) connections: usize,
    /// For each connection of the extension, the log indexes at which it may still be reading. They differ after a LOCK.
    pub(super) read_versions: Vec<Weak<[AtomicU64; 2]>>,
    /// The random id of the database's history. An incremental backup can build only on a backup with the same id.
    /// 0 means that the next backup gets a new id, and so must be a full one.
    pub(super) lineage: u64,
    /// The log index range of each transaction that spans several log entries. The list covers the time since the field `lineage`
    /// was last set.
    ///
    /// Incremental backups need these ranges. Each page of such a transaction is marked as changed at the index of the entry that
    /// carries the page. But the pages become visible only at the last entry. A backup taken in between therefore lacks them, and
    /// without the ranges the next backup would skip them too.
    pub(super) large_changes: Vec<Range<u64>>,
}

/// A working copy of the database for a large transaction. Such a transaction arrives in several log entries (*parts*). Each part
/// is applied to this copy, and the last part commits the transaction.
#[derive(Clone)]
pub(super) struct Staged {
    pub(super) tree: Tree,
    /// The number of pages written so far by the large transaction, which is split into several log entries. Only entries that
    /// this process has applied are counted.
    pub(super) written: usize,
    /// The index of the large transaction's first log entry, or 1 if that index is unknown.
    pub(super) began: u64,
}

/// Why the write lock is not granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Busy {
    Locked,
    /// The database has changed since the connection began to read.
    Outdated,
}

/// A reader's immutable snapshot of one database.
#[derive(Clone)]
pub(super) struct View {
    state: Arc<State>,
    /// The transactions on top of `state` that raft has not committed yet. Only a writer may see them.
    pub(super) pending: Vec<Arc<Transaction>>,
}

impl View {
    pub(super) fn tree(&self) -> &Tree {
        &self.state.tree
    }

    /// Returns the id and the page count of the database version that this view shows, including its uncommitted transactions.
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
            read_versions: Vec::new(),
            lineage: 0,
            large_changes: Vec::new(),
        });
        Arc::new(Self { name, inner })
    }
}

impl Inner {
    pub(super) fn may_be_read_at(&self, indexes: std::ops::Range<u64>) -> bool {
        self.read_versions
            .iter()
            .filter_map(Weak::upgrade)
            .any(|versions| versions.iter().any(|version| indexes.contains(&version.load(Relaxed))))
    }

    pub(super) fn view(&self, with_pending: bool) -> View {
        View {
            state: Arc::clone(&self.state),
            pending: match with_pending {
                true => self.pending.iter().cloned().collect(),
                false => Vec::new(),
            },
        }
    }

    /// The invariant of `pending`: each transaction builds on the one before it, unless writes are blocked until all have ended.
    pub(super) fn is_chain(&self) -> bool {
        let follow = |id, next: &Arc<Transaction>| (next.base == id).then_some(next.id);
        match self.is_broken {
            true => !self.pending.is_empty(),
            false => self.pending.iter().try_fold(self.state.id, follow).is_some(),
        }
    }

    fn newest_id(&self) -> u64 {
        self.pending.back().map_or(self.state.id, |last| last.id)
    }

    /// Returns true if some transactions still wait for Raft to commit them, and a new transaction may build on their changes.
    pub(super) fn admits_behind(&self) -> bool {
        let pages: usize = self.pending.iter().map(|pending| pending.count()).sum();
        !self.is_broken && !self.has_writer && (1..MOST_PENDING).contains(&pages)
    }

    /// Takes the write lock for a connection. `id` identifies the database version that the connection reads. Fails if that
    /// version is not the newest.
    ///
    /// Some transactions may still be waiting for Raft to commit them. In that case the lock is refused unless `is_behind` is
    /// true, which means that the connection sees their changes.
    pub(super) fn lock(&mut self, id: u64, is_behind: bool) -> std::result::Result<(), Busy> {
        if self.has_writer || self.is_broken || (!is_behind && !self.pending.is_empty()) {
            return Err(Busy::Locked);
        }
        if id != self.newest_id() {
            return Err(Busy::Outdated);
        }
        debug_assert!(self.is_chain());
        self.has_writer = true;
        Ok(())
    }

    /// Appends `transaction` to the queue of transactions that wait for Raft to commit them, and returns true. Returns false
    /// without appending if `transaction` is based on an outdated version of the database, as after a change of leader.
    pub(super) fn submit(&mut self, transaction: &Arc<Transaction>) -> bool {
        let is_current = !self.is_broken && transaction.base == self.newest_id();
        if is_current {
            self.pending.push_back(Arc::clone(transaction));
        }
        debug_assert!(self.is_chain());
        is_current
    }

    /// Drops the transaction `id`, which was submitted to Raft. Does nothing if the transaction has already been applied.
    pub(super) fn abort(&mut self, id: u64) {
        if let Some(at) = self.pending.iter().position(|pending| pending.id == id) {
            self.pending.remove(at);
            self.is_broken = (self.is_broken || at < self.pending.len()) && !self.pending.is_empty();
        }
        debug_assert!(self.is_chain());
    }

    /// Records the log index range of a committed transaction that spans several log entries, for use by incremental backups. If
    /// too many ranges are stored, resets the id of the database's history (`lineage`) instead. The next backup must then be a
    /// full one.
    pub(super) fn note_large_change(&mut self, indexes: Range<u64>) {
        const MOST: usize = 64;
        if self.lineage == 0 || self.large_changes.len() == MOST {
            (self.lineage, self.large_changes) = (0, Vec::new());
        } else {
            self.large_changes.push(indexes);
        }
    }

    /// Replaces the applied state, which invalidates all pending transactions. Returns the old state.
    pub(super) fn replace(&mut self, state: State) -> Arc<State> {
        (self.is_broken, self.lineage, self.staged) = (!self.pending.is_empty(), 0, None);
        std::mem::replace(&mut self.state, Arc::new(state))
    }
}
