//! Scans for damaged pages, installs repaired pages, and replaces databases that differ from the other members' copies.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Store;
use super::blocks::Access;
use super::damage::PageId;
use super::fault::{Result, Wait};
use super::image::{Image, Name, STAGED};
use super::node::{self, Entry, Place};
use super::tree::{Tree, span};
use crate::pages::{PAGE_SIZE, Page};

/// The position at which a scrub (a scan for damaged pages) resumes: database name and next page number.
pub type ScrubPosition = (Name, u32);

impl Store {
    /// Verifies up to `pages` pages from `position` on, and reports damaged ones for repair. Returns the position to resume at,
    /// or None at the end. May block on disk I/O.
    pub fn scrub(&self, position: Option<ScrubPosition>, mut pages: usize) -> Option<ScrubPosition> {
        let (start, first) = position.unwrap_or_else(|| (Name::default(), 1));
        let (access, mut page) = (Access::once(Wait::Disk), [0; PAGE_SIZE]);
        for (name, tree) in self.image().range(Arc::clone(&start)..) {
            let mut next = None;
            let first = if *name == start { first } else { 1 };
            // An unreadable node is reported too, and ends this database's turn.
            let _ = tree.walk((&self.blocks, access), first, &|_| true, &mut |number, entry| {
                next = (pages == 0).then_some(number);
                if next.is_none() {
                    pages -= 1;
                    if !self.blocks.read_original(entry, number, &mut page, access)? {
                        // The copy from an earlier repair would hide that the page is damaged again.
                        self.blocks.damage.drop_copy((number, entry.sum));
                        self.blocks.damage.copy_of((number, entry.sum), access.wait);
                    }
                }
                Ok(next.is_none())
            });
            if let Some(next) = next {
                return Some((Arc::clone(name), next));
            }
        }
        None
    }

    /// Returns the pages that are waiting for a repair. The bool is true if an attempt to repair the page has already failed.
    pub fn damaged_pages(&self) -> Vec<(PageId, bool)> {
        self.blocks.damage.unrepaired()
    }

    /// Returns the names of the databases that currently contain a damaged copy of this page. May block on disk I/O.
    pub fn databases_with(&self, (number, hash): PageId) -> Vec<Name> {
        let (blocks, mut page) = (&self.blocks, [0; PAGE_SIZE]);
        let mut is_damaged = |tree: &Tree| {
            let entry = tree.find(blocks, u64::from(number) - 1, 0, Access::cached(Wait::Disk))?;
            Ok(entry.sum == hash && !blocks.read_original(&entry, number, &mut page, Access::once(Wait::Disk))?)
        };
        let image = self.image().into_iter();
        let damaged = image.filter(|(_, tree)| is_damaged(tree) == Result::Ok(true));
        damaged.map(|(name, _)| name).collect()
    }

    /// Replaces the damaged page `id` with the intact `copy`, and wakes the readers that wait for the repair. Pass None for
    /// `copy` to record that no member could supply the page.
    pub fn mend(&self, id @ (number, hash): PageId, copy: Option<&Page>) {
        let (names, copy) = (
            self.databases_with(id),
            copy.and_then(|page| self.blocks.frame(page).ok()),
        );
        let (position, access) = (u64::from(number) - 1, Access::cached(Wait::Disk));
        for (name, copy) in names.iter().zip(copy.iter().cycle()) {
            let catalog = self.catalog.lock();
            let Some(database) = catalog.databases.get(name.strip_suffix(STAGED).unwrap_or(name)) else {
                continue;
            };
            let inner = &mut *database.inner.lock();
            let tree = match &mut inner.staged {
                Some(staged) if name.ends_with(STAGED) => &mut staged.tree,
                _ => &mut Arc::make_mut(&mut inner.state).tree,
            };
            self.outdate_snapshot();
            let found = tree.find(&self.blocks, position, 0, access).ok();
            if let Some(Entry { changed, .. }) = found.filter(|entry| entry.sum == hash) {
                let page = Entry::of_page(number, hash, copy.clone(), changed);
                // After a failure readers still get the copy below.
                let _ = tree.put(&self.blocks, position, 0, page, access);
            }
        }
        if copy.is_some() && self.is_in_files() {
            self.snapshots.owed.fetch_max(1, Relaxed);
        }
        self.blocks.damage.settle(id, copy, !names.is_empty());
    }

    /// Returns true if an inner node of a database's page tree was unreadable. The only repair is then to `replace` all databases
    /// with another member's copy.
    pub fn has_lost_node(&self) -> bool {
        self.blocks.damage.has_lost_node.load(Relaxed)
    }

    /// Returns a snapshot of all databases in which known damaged pages and unreadable subtrees are zeroed. Reads all tree nodes,
    /// so it blocks.
    pub fn readable_image(&self) -> Image {
        let (mut image, lost) = (self.image(), self.damaged_pages());
        for tree in image.values_mut() {
            if let Some(root) = self.prune(&tree.root, tree.height(), 0, &lost) {
                tree.root = root;
            }
        }
        image
    }

    /// Returns a copy of the subtree at `entry` in which unreadable tree nodes and the pages in `lost` are replaced with empty
    /// entries. Returns None if the subtree is intact.
    fn prune(&self, entry: &Entry, height: u32, position: u64, lost: &[(PageId, bool)]) -> Option<Entry> {
        if height == 0 {
            let id = (position as u32 + 1, entry.sum);
            return lost.iter().any(|(other, _)| *other == id).then(Entry::default);
        }
        let Ok(mut children) = self.blocks.children(entry, Access::once(Wait::Disk)) else {
            return Some(Entry::default());
        };
        let mut has_changed = node::sum_of(&children) != entry.sum;
        for at in 0..children.len() {
            let start = position + at as u64 * span(height - 1);
            if let Some(pruned) = self.prune(&children[at], height - 1, start, lost) {
                (Arc::make_mut(&mut children)[at], has_changed) = (pruned, true);
            }
        }
        has_changed.then(|| Entry {
            sum: node::sum_of(&children),
            changed: entry.changed,
            place: Place::Node(children),
        })
    }

    /// Records that this node's databases differ from those of a majority of the members. Reads are refused until `replace` has
    /// installed a correct copy.
    pub fn mark_unsound(&self) {
        self.is_unsound.store(true, Relaxed);
    }

    /// Pauses the applying of log entries if `is_held` is true, and otherwise resumes it. Returns the log index of the last
    /// change to any database.
    pub fn hold(&self, is_held: bool) -> u64 {
        let mut catalog = self.catalog.lock();
        catalog.is_held = is_held;
        catalog.last_write
    }

    /// Replaces the databases with `image`, another member's copy as of log index `index`, and resumes applying log entries.
    /// Entries up to `index` then change nothing, because `image` already contains them. Reads are refused until this node has
    /// reached `index` in its log. Returns false and replaces nothing if the local databases have changed after `index`.
    pub fn replace(&self, image: Image, index: u64) -> bool {
        let mut catalog = self.catalog.lock();
        catalog.is_held = false;
        if catalog.last_write > index {
            return false;
        }
        catalog.replace(image, index, |tree| self.state_of(tree));
        self.blocks.damage.has_lost_node.store(false, Relaxed);
        for (id, _) in self.damaged_pages() {
            self.blocks.damage.settle(id, None, false);
        }
        self.outdate_snapshot();
        self.owe_snapshots();
        let is_ahead = index > catalog.applied.0;
        self.serves_from.store(if is_ahead { index } else { 0 }, Relaxed);
        self.is_unsound.store(false, Relaxed);
        true
    }
}
