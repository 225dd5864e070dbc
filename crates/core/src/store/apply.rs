//! Applies committed log entries to the databases.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use super::Store;
use super::answers::Answer;
use super::blocks::Access;
use super::catalog::Catalog;
use super::command::{Command, Part, is_intact};
use super::database::{Database, Inner, Staged, State};
use super::fault::{Fault, Result, Wait};
use super::history::{MOST_LISTED, Step};
use super::node::{self, Entry, FANOUT};
use super::slots::Bitmap;
use super::tree::Tree;
use super::written::{is_large, size_in};
use crate::pages::{Field, Page};
use crate::variation::tunable;

/// A committed log entry.
pub struct Committed<'a> {
    pub index: u64,
    pub bytes: &'a [u8],
    /// The number of transactions in this log entry that this node proposed itself and still has in its queue of uncommitted
    /// transactions. Their pages are already in memory, so they need not be copied from `bytes`.
    pub own: usize,
    pub wait: Wait,
}

/// The checks that enforce the node's memory limit while a log entry is applied.
pub trait Limit {
    /// Fails if the memory limit does not allow the log entry at `index` to grow a database by `pages` pages. Not called for a
    /// transaction that this node is itself committing as the leader.
    fn admit_growth(&self, index: u64, pages: u32) -> Result<()>;
    /// Returns how many bytes the node may use to keep old versions of the databases for readers, or None if there is no limit.
    fn history_allowance(&self) -> Option<u64>;
}

/// The changes that applying one log entry has made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    pub pages: usize,
    /// The new schema version, if the entry has written page 1.
    pub schema_version: Option<u32>,
    pub has_deleted: bool,
    /// Whether the log entry is one of several into which a large transaction is split.
    pub is_part: bool,
}

/// The pages that one Raft log entry writes, ready to be inserted into the database's page tree.
struct Change {
    pages: Vec<(u32, Entry)>,
    /// The page count and schema version in the database header, or None if the log entry does not write page 1.
    header: Option<(u32, u32)>,
    deletes: bool,
    /// The indexes of the items in `pages` that have no content yet. `reuse_frames` fills these items later. To save an
    /// allocation, it reuses the memory buffer (frame) of each page's old version.
    reusing: Vec<u32>,
}

impl Change {
    fn new(capacity: usize) -> Result<Self> {
        let mut pages = Vec::new();
        pages.try_reserve_exact(capacity)?;
        Ok(Self {
            pages,
            header: None,
            deletes: false,
            reusing: Vec::new(),
        })
    }

    /// Copies page content from `command` into the items of `pages` that are still empty. Each page reuses the memory buffer
    /// (frame) of its old version in `tree`. An error from this function indicates a bug.
    ///
    /// The buffers are removed from `tree`, so the caller must apply this change to `tree` afterwards. Applying it cannot fail
    /// when the databases are kept in memory.
    fn reuse_frames(&mut self, tree: &mut Tree, command: &Command<'_>, index: u64) -> Result<()> {
        for &at in &self.reusing {
            let filled = command.page(at as usize).and_then(|(number, page)| {
                let frame = tree.take_frame(u64::from(number) - 1)?.overwritten(page)?;
                Some(Entry::of_page(number, self.pages[at as usize].1.sum, frame, index))
            });
            self.pages[at as usize].1 = filled.ok_or(Fault::Malformed("a page tree"))?;
        }
        Ok(())
    }

    fn has_pages_of(&self, command: &Command<'_>) -> bool {
        let numbers: BTreeSet<u32> = self.pages.iter().map(|(number, _)| *number).collect();
        numbers == command.pages().map(|(number, _)| number).collect()
    }

    fn note_first_page(&mut self, page: &Page) {
        self.header = Some((size_in(page), Field::SchemaVersion.get(page)));
        self.deletes = Field::Size.get(page) == 0;
    }
}

impl Store {
    /// Records the index and term of an applied log entry. Call it for every entry, even one that changes no database. If the
    /// term is new, discards the parts of any large transaction whose last part has not been applied.
    pub fn advance(&self, index: u64, term: u64) {
        let mut catalog = self.catalog.lock();
        catalog.applied.0 = index;
        if (1..=index).contains(&self.serves_from.load(Relaxed)) {
            self.serves_from.store(0, Relaxed);
        }
        self.enter_term(&mut catalog, index, term);
    }

    fn enter_term(&self, catalog: &mut Catalog, index: u64, term: u64) {
        if std::mem::replace(&mut catalog.applied.1, term) != term && index > catalog.contains {
            let is_cancelled = |database: &&Arc<Database>| database.inner.lock().staged.take().is_some();
            let cancelled: Vec<_> = catalog.databases.values().filter(is_cancelled).cloned().collect();
            for database in cancelled {
                catalog.last_write = index;
                catalog.drop_if_unused(&database.name);
            }
        }
    }

    /// Applies a committed entry whose term is `term`. Returns None if the caller must retry later. After None or an error the
    /// databases are unchanged.
    pub fn apply(&self, entry: &Committed<'_>, term: u64, limit: &dyn Limit) -> Result<Option<Applied>> {
        let catalog = &mut *self.catalog.lock();
        if entry.index <= catalog.contains {
            return Ok(Some(Applied::default()));
        }
        let report = |fault: &Fault| {
            if *fault == Fault::DamagedEntry {
                self.blocks.damage.ask_for_replacement();
            }
        };
        let Some(command) = Command::decode(entry.bytes).inspect_err(report)? else {
            return Ok(Some(Applied::default()));
        };
        let is_too_fast = command.part.is_some() && entry.own > 0 && self.is_making_room();
        if catalog.is_held || is_too_fast || self.waits_for_checkpoint(catalog.unsaved) {
            return Ok(None);
        }
        self.enter_term(catalog, entry.index, term);
        let database = self.database(catalog, command.database);
        let applied = self.apply_to(catalog, &database, entry, &command, limit);
        if applied.is_ok() {
            catalog.last_write = entry.index;
            if catalog.trim_history(Instant::now) {
                self.wake();
            }
        }
        if !matches!(applied, Ok(Applied { has_deleted: false, .. })) {
            catalog.drop_if_unused(&database.name);
        }
        applied.map(Some).inspect_err(report)
    }

    fn apply_to(
        &self,
        catalog: &mut Catalog,
        database: &Database,
        entry: &Committed<'_>,
        command: &Command<'_>,
        limit: &dyn Limit,
    ) -> Result<Applied> {
        let inner = &mut *database.inner.lock();
        let is_own = !inner.is_broken && (1..=inner.pending.len()).contains(&entry.own);
        let keeps_versions = (catalog.history.get(&database.name)).is_some_and(|it| it.keeps_versions());
        // Without this a VACUUM would be in memory three times: as the old pages, as the entry, and as the new pages.
        let reuses_frames = is_large(command.pages().len())
            && command.part.is_none()
            && !self.is_in_files()
            && Arc::strong_count(&inner.state) == 1
            && !keeps_versions;
        let own = (is_own && command.part.is_none()).then(|| own_change(inner, entry));
        let mut change = match own.transpose()?.flatten() {
            Some(change) => change,
            None => self.copied_change(command, entry.index, reuses_frames.then_some(&inner.state.tree))?,
        };
        debug_assert!(
            change.has_pages_of(command) || !is_intact(entry.bytes),
            "the leader applies other pages than its followers"
        );
        let old_size = inner.state.tree.size;
        let stated = command.part.map(|part| part.size);
        let size = stated.or(change.header.map(|(size, _)| size)).unwrap_or(old_size);
        if !is_own && size > old_size {
            limit.admit_growth(entry.index, size - old_size)?;
        }
        let applied = Applied {
            pages: change.pages.len(),
            schema_version: change.header.map(|(_, version)| version),
            has_deleted: change.deletes,
            is_part: command.part.is_some(),
        };
        let is_recorded = catalog.history.get(&database.name).is_some() && !change.deletes;
        let mut step = is_recorded.then(|| self.step(inner, entry.index, &change, size));
        // While the step shares the tree, the change has to copy each node on its path.
        if let Some(step) = step.as_mut().filter(|_| !keeps_versions) {
            step.before = Tree::default();
        }
        let before = inner.state.share();
        let is_unsaved =
            |(number, _): &&(u32, Entry)| inner.state.tree.holds_in_memory(u64::from(*number).wrapping_sub(1));
        let rewritten = match command.part.is_none() && self.counts_pages_once() {
            true => change.pages.iter().filter(is_unsaved).count(),
            false => 0,
        };
        match command.part {
            Some(part) => {
                let staged = self.stage(inner, part, change, entry)?;
                if !part.is_last {
                    inner.staged = Some(staged);
                    catalog.unsaved += applied.pages;
                    return Ok(applied);
                }
                if let Some(step) = &mut step {
                    step.numbers = None;
                    if self.is_in_files() {
                        step.slots = (step.slots + staged.written).min(old_size as usize);
                    }
                    step.cost = step.cost.max(staged.written.min(self.most_resident(old_size)));
                }
                inner.note_large_change(staged.began..entry.index);
                Arc::make_mut(&mut inner.state).tree = staged.tree;
            }
            None => {
                let state = Arc::make_mut(&mut inner.state);
                change.reuse_frames(&mut state.tree, command, entry.index)?;
                self.change_state(state, change, size, entry)?;
            }
        }
        self.finish(inner, if is_own { entry.own } else { 0 }, applied.has_deleted);
        debug_assert!(inner.is_chain());
        debug_assert_eq!(inner.state.tree.size, size);
        catalog.unsaved += applied.pages - rewritten;
        catalog.account(&database.name, entry.index, before, inner.state.share());
        if applied.has_deleted {
            catalog.deletions.note(&database.name, entry.index);
        }
        if size < old_size
            && self.is_in_files()
            && catalog.history.note_sizes(&database.name, entry.index, old_size, size)
        {
            self.wake();
        }
        match step {
            Some(step) => {
                let (allowance, has_readers) = (limit.history_allowance(), inner.may_be_read_at(0..entry.index));
                catalog.history.add(&database.name, step, allowance, has_readers);
            }
            None if applied.has_deleted => catalog.history.forget(&database.name),
            None => {}
        }
        Ok(applied)
    }

    /// Updates a database's bookkeeping after a log entry was applied. Removes the first `own` transactions from the queue of
    /// uncommitted transactions, because the entry has committed them, and assigns the id of the database's new version.
    fn finish(&self, inner: &mut Inner, own: usize, has_deleted: bool) {
        let mut last = None;
        for transaction in inner.pending.drain(..own) {
            transaction.is_applied.store(true, std::sync::atomic::Ordering::Relaxed);
            last = Some(transaction);
        }
        let state = Arc::make_mut(&mut inner.state);
        state.id = last.as_ref().map_or_else(|| self.new_id(), |last| last.id);
        state.exists = !has_deleted;
        inner.is_broken = last.is_none() && !inner.pending.is_empty();
        inner.staged = None;
        if has_deleted || last.is_some_and(|last| last.replaces) {
            inner.lineage = 0;
        }
    }

    /// Builds a `Change` with copies of the pages in the log entry `command`. `replaced` is the database's old page tree. If that
    /// tree has an unshared buffer for a page, the page is not copied yet. It is listed in `Change::reusing` instead, so that the
    /// buffer can be reused.
    fn copied_change(&self, command: &Command<'_>, index: u64, replaced: Option<&Tree>) -> Result<Change> {
        let mut change = Change::new(command.pages().len())?;
        let (mut reused, mut hashes) = (Bitmap::default(), 0_u64);
        change
            .reusing
            .try_reserve_exact(replaced.map_or(0, |_| command.pages().len()))?;
        for (number, page) in command.pages() {
            let sum = node::hash(number, page);
            hashes = hashes.wrapping_add(sum);
            let entry =
                if replaced.is_some_and(|tree| tree.owns(u64::from(number).wrapping_sub(1))) && !reused.has(number) {
                    reused.insert(number);
                    change.reusing.push(change.pages.len() as u32);
                    Entry {
                        sum,
                        ..Entry::default()
                    }
                } else {
                    Entry::of_page(number, sum, self.blocks.frame(page)?, index)
                };
            change.pages.push((number, entry));
            if number == 1 {
                change.note_first_page(page);
            }
        }
        command.verify(hashes).map(|()| change)
    }

    fn change_state(&self, state: &mut State, change: Change, size: u32, entry: &Committed<'_>) -> Result<()> {
        let positions = change
            .pages
            .iter()
            .map(|(number, _)| u64::from(*number).wrapping_sub(1));
        if change.deletes {
            let mut tree = Tree::default();
            self.change_tree(&mut tree, change, size, entry)?;
            state.tree = tree;
        } else if self.is_in_files() && state.tree.may_load(size, positions) {
            // Loading a node can fail halfway. The clone costs a copy of each node on the way to a page.
            let mut tree = state.tree.clone();
            self.change_tree(&mut tree, change, size, entry)?;
            state.tree = tree;
        } else {
            self.change_tree(&mut state.tree, change, size, entry)?;
        }
        Ok(())
    }

    fn change_tree(&self, tree: &mut Tree, change: Change, size: u32, entry: &Committed<'_>) -> Result<()> {
        let access = Access::cached(entry.wait);
        tree.resize(&self.blocks, size, entry.index, access)?;
        let mut pages = change.pages.into_iter();
        pages.try_for_each(|(number, page)| tree.put(&self.blocks, u64::from(number).wrapping_sub(1), 0, page, access))
    }

    /// Adds one part of a large transaction to a copy of the page tree that holds the earlier parts, and returns that copy. The
    /// first part starts from the database's current tree.
    fn stage(&self, inner: &Inner, part: Part, change: Change, entry: &Committed<'_>) -> Result<Staged> {
        let mut staged = match (part.number, &inner.staged) {
            (0, _) => Staged {
                tree: inner.state.tree.clone(),
                written: 0,
                began: entry.index,
            },
            (_, Some(staged)) => staged.clone(),
            (_, None) => return Err(Fault::Malformed("a large transaction without its beginning")),
        };
        staged.written += change.pages.len();
        self.change_tree(&mut staged.tree, change, part.size, entry)?;
        Ok(staged)
    }

    /// Builds the history record for `change`: the database's previous page tree, and the numbers of the pages that `change`
    /// overwrites or truncates. Call this before the change is applied.
    fn step(&self, inner: &Inner, index: u64, change: &Change, size: u32) -> Step {
        let before = inner.state.tree.clone();
        let written = || change.pages.iter().map(|(number, _)| *number);
        let cut = before.size.saturating_sub(size) as usize;
        let overwritten = || written().filter(|number| *number <= before.size);
        let replaced = overwritten().count() + cut;
        // In file mode, the tree also keeps new pages in memory after a checkpoint has freed them.
        let pages = match self.is_in_files() {
            true => change.pages.len(),
            false => replaced,
        };
        let leaves = change
            .pages
            .chunk_by(|a, b| a.0 as usize / FANOUT == b.0 as usize / FANOUT);
        let nodes = leaves.count() + before.height() as usize;
        let numbers = || overwritten().chain((size..before.size).map(|at| at + 1)).collect();
        Step {
            index,
            numbers: (replaced <= tunable(MOST_LISTED)).then(numbers),
            // A node takes half a page.
            cost: pages + nodes / 2,
            slots: if self.is_in_files() { replaced + nodes } else { 0 },
            time: Instant::now(),
            checksum: inner.state.version_checksum(),
            before,
        }
    }

    /// Returns a job that loads page tree nodes from disk, so that the log entry `bytes` can be applied. Use it after applying
    /// the entry has failed with `Fault::WouldBlock`.
    pub fn load_for(&self, bytes: &[u8]) -> Option<Answer> {
        let command = Command::decode(bytes).ok()??;
        let database = Arc::clone(self.catalog.lock().databases.get(command.database)?);
        let inner = database.inner.lock();
        let staged = inner.staged.as_ref().filter(|_| command.part.is_some());
        let tree = staged.map_or(&inner.state.tree, |staged| &staged.tree).clone();
        let positions = command.positions();
        Some(Answer::new(0, move |blocks, _, wait| {
            let load = |position: &u64| tree.find(blocks, *position, 0, Access::cached(wait)).map(drop);
            positions.iter().try_for_each(load)
        }))
    }
}

/// Builds the `Change` for a log entry that this node proposed itself. Takes the pages from the first `entry.own` transactions in
/// the queue of uncommitted transactions. Returns None if page 1 is damaged there, because it decides the database's size.
fn own_change(inner: &Inner, entry: &Committed<'_>) -> Result<Option<Change>> {
    let transactions = || inner.pending.range(..entry.own);
    let mut change = Change::new(transactions().map(|pending| pending.count()).sum())?;
    for item in transactions().flat_map(|pending| &pending.pages.items) {
        let frame = item.frame.clone().ok_or(Fault::Malformed("a pending transaction"))?;
        if item.number == 1 {
            if node::hash(1, &frame) != item.hash {
                return Ok(None);
            }
            change.note_first_page(&frame);
        }
        let page = Entry::of_page(item.number, item.hash, frame, entry.index);
        change.pages.push((item.number, page));
    }
    Ok(Some(change))
}
