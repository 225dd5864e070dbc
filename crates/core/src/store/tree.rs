//! Holds one state of a database as a copy-on-write radix tree of pages.
//!
//! A clone is a stable view: it shares all nodes and pages with the original, and a change copies only the nodes on its path.
//! Each tree entry stores the sum of the hashes of the pages below it. Two cluster members can therefore find the pages in which
//! they differ by descending only into subtrees whose sums differ.

use std::collections::HashMap;
use std::sync::Arc;

use super::blocks::{Access, Blocks};
use super::fault::{Fault, Result};
use super::node::{self, Entry, FANOUT, Node, Place};
use super::slots::{Bitmap, Claim};
use crate::frames::Frame;
use crate::pages::Page;

#[derive(Clone, Default)]
pub struct Tree {
    /// The root of the page tree. It is the page itself if the database has only one page, and an inner node otherwise.
    pub(super) root: Entry,
    /// The number of pages.
    pub(super) size: u32,
    /// Guards that keep the on-disk blocks of this tree from being overwritten while the tree exists.
    pub(super) claims: Vec<Arc<Claim>>,
}

/// Returns the height of a tree with `size` pages. A single page has height 0.
pub(super) fn height_for(size: u32) -> u32 {
    (u32::BITS - size.saturating_sub(1).leading_zeros()).div_ceil(FANOUT.ilog2())
}

/// Returns the maximum number of pages in a subtree of this height. A single page has height 0.
pub(super) fn span(height: u32) -> u64 {
    1 << (height * FANOUT.ilog2())
}

/// Returns which child of a tree node at `height` contains the page at `position` (the page number minus 1).
fn child_at(position: u64, height: u32) -> usize {
    (position / span(height - 1)) as usize % FANOUT
}

/// Returns the children of `entry` for modification. Loads the node if it is on disk, and copies it if it is shared.
fn children_mut<'a>(entry: &'a mut Entry, blocks: &Blocks, access: Access) -> Result<&'a mut Vec<Entry>> {
    if !matches!(entry.place, Place::Node(_)) {
        entry.place = Place::Node(blocks.children(entry, access)?);
    }
    match &mut entry.place {
        Place::Node(node) => Ok(Arc::make_mut(node)),
        _ => Err(Fault::DamagedNode),
    }
}

impl Tree {
    pub(super) fn height(&self) -> u32 {
        height_for(self.size)
    }

    /// Returns the root entry of the subtree that has this `height` (0 is a single page) and begins at the zero-based page index
    /// `position`. Pages beyond the end of the tree count as zeros, and `height` may exceed the tree's own height.
    pub(super) fn find(&self, blocks: &Blocks, position: u64, height: u32, access: Access) -> Result<Entry> {
        fn descend(
            entry: &Entry,
            (level, height): (u32, u32),
            position: u64,
            from: (&Blocks, Access),
        ) -> Result<Entry> {
            if level <= height {
                return Ok(entry.clone());
            }
            let below = |children: &[Entry]| match children.get(child_at(position, level)) {
                Some(child) => descend(child, (level - 1, height), position, from),
                None => Ok(Entry::default()),
            };
            match &entry.place {
                Place::Node(children) => below(children),
                _ => below(&from.0.children(entry, from.1)?),
            }
        }
        if position >= self.size.into() {
            return Ok(Entry::default());
        }
        let mut entry = descend(&self.root, (self.height(), height), position, (blocks, access))?;
        for _ in self.height()..height {
            entry.place = Place::Node(Arc::new(vec![entry.clone()]));
        }
        Ok(entry)
    }

    /// Returns the numbers and entries of the pages from `first` to the end of the node that lists it. The entries are None if a
    /// node on the way is damaged.
    pub(super) fn leaf(&self, blocks: &Blocks, first: u32, access: Access) -> Vec<(u32, Option<Entry>)> {
        let node = self.find(blocks, u64::from(first) - 1, 1, access);
        let children = node.and_then(|node| blocks.children(&node, access)).ok();
        let entry = |number: u32| {
            Some(
                children
                    .as_ref()?
                    .get((number as usize - 1) % FANOUT)
                    .cloned()
                    .unwrap_or_default(),
            )
        };
        let last = first.checked_next_multiple_of(FANOUT as u32).unwrap_or(u32::MAX);
        (first..=last.min(self.size))
            .map(|number| (number, entry(number)))
            .collect()
    }

    /// Copies a page into `into`. Pages beyond the end hold zeros.
    pub(super) fn read(&self, blocks: &Blocks, number: u32, into: &mut Page, access: Access) -> Result<()> {
        let path = Access::cached(access.wait);
        let entry = self.find(blocks, u64::from(number).wrapping_sub(1), 0, path)?;
        blocks.read(&entry, number, into, access)
    }

    /// Replaces a page or subtree with `new`. `height` is its height in the tree (0 for a page), and `position` is the zero-based
    /// index of its first page. After a failure the tree's content is unchanged.
    pub(super) fn put(
        &mut self,
        blocks: &Blocks,
        position: u64,
        height: u32,
        new: Entry,
        access: Access,
    ) -> Result<()> {
        fn put(
            entry: &mut Entry,
            levels: (u32, u32),
            position: u64,
            new: Entry,
            from: (&Blocks, Access),
        ) -> Result<u64> {
            let (level, height) = levels;
            if level == height {
                let added = new.sum.wrapping_sub(entry.sum);
                *entry = new;
                return Ok(added);
            }
            let (children, at, changed) = (
                children_mut(entry, from.0, from.1)?,
                child_at(position, level),
                new.changed,
            );
            if children.len() <= at {
                children.reserve_exact((at + 1).next_power_of_two() - children.len());
                children.resize(at + 1, Entry::default());
            }
            let added = put(&mut children[at], (level - 1, height), position, new, from)?;
            (entry.sum, entry.changed) = (entry.sum.wrapping_add(added), entry.changed.max(changed));
            Ok(added)
        }
        if position < self.size.into() {
            let levels = (self.height(), height);
            put(&mut self.root, levels, position, new, (blocks, access))?;
        }
        Ok(())
    }

    /// Returns false if resizing the tree and putting pages at `positions` needs only nodes in memory, and so cannot fail.
    pub(super) fn may_load(&self, size: u32, mut positions: impl Iterator<Item = u64>) -> bool {
        fn is_in_memory(entry: &Entry, level: u32, position: u64) -> bool {
            match &entry.place {
                _ if level == 0 => true,
                Place::Node(children) => children
                    .get(child_at(position, level))
                    .is_none_or(|child| is_in_memory(child, level - 1, position)),
                _ => false,
            }
        }
        let height = self.height();
        let keeps_shape = size >= self.size && height_for(size) == height;
        !(keeps_shape && positions.all(|position| is_in_memory(&self.root, height, position)))
    }

    /// Returns the memory, in pages, of the pages and nodes that have changed at the log index `since` or later.
    pub(super) fn resident(&self, since: u64) -> usize {
        /// A node takes half a page.
        fn halves(entry: &Entry, since: u64) -> usize {
            match &entry.place {
                _ if entry.changed < since => 0,
                Place::Node(children) => 1 + children.iter().map(|child| halves(child, since)).sum::<usize>(),
                Place::Page(_) => 2,
                Place::Hole | Place::Stored { .. } => 0,
            }
        }
        halves(&self.root, since).div_ceil(2)
    }

    /// Returns true if the page at `position` is in memory. In file mode, it then waits for a checkpoint.
    pub(super) fn holds_in_memory(&self, position: u64) -> bool {
        let leaf = (1..=self.height())
            .rev()
            .try_fold(&self.root, |entry, level| match &entry.place {
                Place::Node(node) => node.get(child_at(position, level)),
                _ => None,
            });
        position < self.size.into() && leaf.is_some_and(|leaf| matches!(leaf.place, Place::Page(_)))
    }

    /// Returns true if the page at `position` is in memory, and no other tree or transaction shares it.
    pub(super) fn owns(&self, position: u64) -> bool {
        let leaf = (1..=self.height())
            .rev()
            .try_fold(&self.root, |entry, level| match &entry.place {
                Place::Node(node) if Arc::strong_count(node) == 1 => node.get(child_at(position, level)),
                _ => None,
            });
        position < self.size.into()
            && leaf.is_some_and(|leaf| matches!(&leaf.place, Place::Page(frame) if frame.is_unique()))
    }

    /// Removes and returns the memory buffer of the page at `position`, for which `owns` must be true. The page is unreadable
    /// until `put` has replaced it.
    pub(super) fn take_frame(&mut self, position: u64) -> Option<Frame> {
        let mut levels = (1..=self.height()).rev();
        let leaf = levels.try_fold(&mut self.root, |entry, level| match &mut entry.place {
            Place::Node(node) => Arc::get_mut(node)?.get_mut(child_at(position, level)),
            _ => None,
        })?;
        match std::mem::take(&mut leaf.place) {
            Place::Page(frame) => Some(frame),
            _ => None,
        }
    }

    /// Sets the number of pages. New pages hold zeros. Fails only if a tree node cannot be read from disk. After a failure the
    /// tree may be partly changed, so the caller must discard it.
    pub(super) fn resize(&mut self, blocks: &Blocks, size: u32, changed: u64, access: Access) -> Result<()> {
        fn cut(entry: &mut Entry, height: u32, keep: u64, changed: u64, from: (&Blocks, Access)) -> Result<()> {
            if keep >= span(height) {
                return Ok(());
            }
            let (children, last) = (children_mut(entry, from.0, from.1)?, child_at(keep - 1, height));
            children.truncate(last + 1);
            if let Some(child) = children.get_mut(last) {
                cut(child, height - 1, keep - last as u64 * span(height - 1), changed, from)?;
            }
            (entry.sum, entry.changed) = (node::sum_of(children), changed);
            Ok(())
        }
        let height = height_for(size);
        if size == 0 {
            self.root = Entry::default();
        } else if height != self.height() {
            self.root = self.find(blocks, 0, height, access)?;
        }
        if (1..self.size).contains(&size) {
            cut(&mut self.root, height, size.into(), changed, (blocks, access))?;
        }
        self.size = size;
        Ok(())
    }

    /// Calls `visit` with the number and tree entry of each page from page `first` on, until `visit` returns false. Skips
    /// subtrees for which `enters` returns false. An entry's `changed` field is the log index of its last change. For a hole
    /// (pages of zeros), the callbacks see the parent's value in that field.
    pub(super) fn walk(
        &self,
        (blocks, access): (&Blocks, Access),
        first: u32,
        enters: &dyn Fn(&Entry) -> bool,
        visit: &mut dyn FnMut(u32, &Entry) -> Result<bool>,
    ) -> Result<()> {
        let mut ahead = vec![(self.root.clone(), self.height(), 0)];
        while let Some((entry, height, position)) = ahead.pop() {
            if position >= self.size.into() || position + span(height) < first.into() || !enters(&entry) {
                continue;
            }
            if height == 0 {
                if !visit(position as u32 + 1, &entry)? {
                    break;
                }
                continue;
            }
            let children = blocks.children(&entry, access)?;
            let count = (u64::from(self.size) - position).div_ceil(span(height - 1));
            for at in (0..count.min(FANOUT as u64)).rev() {
                let mut child = children.get(at as usize).cloned().unwrap_or_default();
                if matches!(child.place, Place::Hole) {
                    child.changed = entry.changed;
                }
                ahead.push((child, height - 1, position + at * span(height - 1)));
            }
        }
        Ok(())
    }

    /// Frees memory after a checkpoint has written the tree `saved` to disk. If a subtree of `self` equals the corresponding
    /// subtree of `saved`, it is replaced by a reference to the copy on disk.
    ///
    /// `nodes` holds the tree nodes that this checkpoint wrote, keyed by their position in the page file. The comparison descends
    /// only into these nodes, because the rest of `saved` was already on disk before the checkpoint.
    pub(super) fn adopt(&mut self, saved: &Self, nodes: &HashMap<u32, Node>) {
        fn adopt(own: &mut Entry, height: u32, saved: &Entry, saved_height: u32, nodes: &HashMap<u32, Node>) {
            if height == saved_height && (own.sum, own.changed) == (saved.sum, saved.changed) {
                *own = saved.clone();
                return;
            }
            let theirs = saved.slot().and_then(|slot| nodes.get(&slot));
            match (&mut own.place, theirs) {
                (_, Some(theirs)) if saved_height > height => {
                    let first = theirs.first().cloned().unwrap_or_default();
                    adopt(own, height, &first, saved_height - 1, nodes);
                }
                (Place::Node(children), _) if height > saved_height => {
                    if let Some(first) = Arc::make_mut(children).first_mut() {
                        adopt(first, height - 1, saved, saved_height, nodes);
                    }
                }
                (Place::Node(children), Some(theirs)) if height > 0 => {
                    for (own, saved) in Arc::make_mut(children).iter_mut().zip(theirs.iter()) {
                        adopt(own, height - 1, saved, height - 1, nodes);
                    }
                }
                _ => {}
            }
        }
        let height = self.height();
        adopt(&mut self.root, height, &saved.root, saved.height(), nodes);
    }

    /// Makes the tree hold `claim`, a reservation that keeps on-disk blocks from being overwritten. Releases the tree's other
    /// reservations if `claim` covers every block that the tree uses.
    pub(super) fn renew_claims(&mut self, claim: &Arc<Claim>) {
        /// Returns true if every on-disk block of the subtree `entry` is in `slots`, a set of positions in the page file. The
        /// children of an on-disk tree node are not checked, because a node is always reserved together with its whole subtree.
        fn is_within(entry: &Entry, slots: &Bitmap) -> bool {
            match &entry.place {
                Place::Stored { slot, .. } => slots.has(*slot),
                Place::Node(children) => children.iter().all(|child| is_within(child, slots)),
                Place::Hole | Place::Page(_) => true,
            }
        }
        if is_within(&self.root, &claim.0.lock()) {
            self.claims.clear();
        }
        self.claims.retain(|other| !Arc::ptr_eq(other, claim));
        self.claims.push(Arc::clone(claim));
    }
}
