//! Scans for damaged pages, installs repaired pages, and replaces databases that differ from the other members' copies.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Store;
use super::blocks::Access;
use super::damage::PageId;
use super::fault::{Result, Wait};
use super::image::{Image, Name, STAGED, database_of};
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
        let (blocks, access, mut page) = (&self.blocks, Access::direct(), [0; PAGE_SIZE]);
        for (name, tree) in self.image().range(Arc::clone(&start)..) {
            let mut done = if *name == start { first - 1 } else { 0 };
            while done < tree.size {
                for (number, entry) in tree.leaf(blocks, done + 1, access) {
                    if pages == 0 {
                        return Some((Arc::clone(name), number));
                    }
                    (done, pages) = (number, pages - 1);
                    if let Some(entry) = entry
                        && blocks.read_original(&entry, number, &mut page, access) == Ok(false)
                    {
                        // The copy from an earlier repair would hide that the page is damaged again.
                        blocks.damage.drop_copy((number, entry.sum));
                        blocks.damage.copy_of((number, entry.sum), access.wait);
                    }
                }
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
            let mut is_intact = |access| blocks.read_original(&entry, number, &mut page, access);
            Ok(entry.sum == hash && !(is_intact(Access::once(Wait::Disk))? && is_intact(Access::direct())?))
        };
        let image = self.image().into_iter();
        let damaged = image.filter(|(_, tree)| is_damaged(tree) == Result::Ok(true));
        damaged.map(|(name, _)| name).collect()
    }

    /// Returns an intact copy of a damaged page from this node: a cache may have it if the device has not, or the other way round.
    pub fn own_copy(&self, (number, hash): PageId) -> Option<Page> {
        let (cached, mut page) = (Access::cached(Wait::Disk), [0; PAGE_SIZE]);
        let is_found = self.image().values().any(|tree| {
            let found = tree.find(&self.blocks, u64::from(number) - 1, 0, cached);
            found.is_ok_and(|entry| {
                let mut reads = |access| self.blocks.read_original(&entry, number, &mut page, access) == Ok(true);
                entry.sum == hash && (reads(cached) || reads(Access::direct()))
            })
        });
        is_found.then_some(page)
    }

    /// Lets `repair` change the current tree with this name, without changing its content. The next checkpoint stores the result.
    pub(super) fn repair_tree(&self, name: &[u8], repair: impl FnOnce(&mut Tree)) {
        let catalog = self.catalog.lock();
        let Some(database) = catalog.databases.get(database_of(name)) else {
            return;
        };
        let inner = &mut *database.inner.lock();
        self.outdate_snapshot();
        repair(match &mut inner.staged {
            Some(staged) if name.ends_with(STAGED) => &mut staged.tree,
            _ => &mut Arc::make_mut(&mut inner.state).tree,
        });
        self.snapshots.owed.fetch_max(self.is_in_files().into(), Relaxed);
    }

    /// Replaces the damaged page `id` with the intact `copy`, and wakes the readers that wait for the repair. Pass None for
    /// `copy` to record that no member could supply the page.
    pub fn mend(&self, id @ (number, hash): PageId, copy: Option<&Page>) {
        if copy.is_none() && self.damaged_pages().contains(&(id, false)) {
            self.blocks.verify_cached_nodes();
        }
        let (names, copy) = (
            self.databases_with(id),
            copy.and_then(|page| self.blocks.frame(page).ok()),
        );
        let (position, access) = (u64::from(number) - 1, Access::cached(Wait::Disk));
        for (name, copy) in names.iter().zip(copy.iter().cycle()) {
            self.repair_tree(name, |tree| {
                let found = tree.find(&self.blocks, position, 0, access).ok();
                if let Some(Entry { changed, .. }) = found.filter(|entry| entry.sum == hash) {
                    let page = Entry::of_page(number, hash, copy.clone(), changed);
                    // After a failure readers still get the copy below.
                    let _ = tree.put(&self.blocks, position, 0, page, access);
                }
            });
        }
        self.blocks.damage.settle(id, copy, !names.is_empty());
    }

    /// Returns true if a log entry or a tree node in memory is damaged. The only repair is then to `replace` all databases with
    /// another member's copy.
    pub fn needs_replacement(&self) -> bool {
        self.blocks.damage.needs_replacement.load(Relaxed)
    }

    /// Returns a snapshot of all databases in which known damaged pages and unreadable subtrees are zeroed. Reads all tree nodes,
    /// so it blocks.
    pub fn readable_image(&self) -> Image {
        self.blocks.verify_cached_nodes();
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
        let Ok(Some(mut children)) = self.blocks.children_if_intact(entry, Access::once(Wait::Disk)) else {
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

    /// Undoes `mark_unsound`.
    pub fn mark_sound(&self) {
        self.is_unsound.store(false, Relaxed);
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
        self.blocks.damage.needs_replacement.store(false, Relaxed);
        for (id, _) in self.damaged_pages() {
            self.blocks.damage.settle(id, None, false);
        }
        self.outdate_snapshot();
        self.owe_snapshots();
        self.replaced_at.store(catalog.applied.0, Relaxed);
        let is_ahead = index > catalog.applied.0;
        self.serves_from.store(if is_ahead { index } else { 0 }, Relaxed);
        self.is_unsound.store(false, Relaxed);
        true
    }
}
