//! Finds the subtrees that two consecutive states share, so that a comparison takes time only for what has changed.
//!
//! A page does not name its table, an overflow page can change without its leaf, and a freed page is not written. So the
//! numbers of the changed pages do not suffice: the tracker knows the parent of every page of every table.

use std::collections::BTreeSet;
use std::iter;

use super::pair::TablePair;
use crate::database::Database;
use crate::error::Result;
use crate::file::{Budget, Image, Page};

/// A valid page has fewer ancestors.
const MOST_ANCESTORS: usize = 32;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Role {
    #[default]
    Unused,
    Tree,
    /// Its parent is the page with the cell.
    FirstOverflow,
    /// Its parent is the first overflow page.
    LaterOverflow,
}

#[derive(Clone, Copy, Default)]
struct Link {
    /// 0 for a root.
    parent: u32,
    role: Role,
}

/// The pages at which a subtree or an overflow chain begins that is the same in two states, and in the same table.
#[derive(Default)]
pub struct SharedPages(pub(super) BTreeSet<u32>);

/// The parents of a state's pages, in 8 bytes for each page. The default describes an empty database.
#[derive(Default)]
pub struct Tracker {
    links: Vec<Link>,
}

impl Tracker {
    /// Reads all pages of all tables.
    pub fn new(database: &Database<'_>) -> Result<Self> {
        let mut tracker = Self::default();
        tracker.advance(&Database::open(&Vec::new())?, database, [])?;
        Ok(tracker)
    }

    /// Moves from `old`, the state that the tracker describes, to `new`. `changed` must include every page whose bytes
    /// differ. After an error the tracker still describes `old`.
    pub fn advance(
        &mut self,
        old: &Database<'_>,
        new: &Database<'_>,
        changed: impl IntoIterator<Item = u32>,
    ) -> Result<SharedPages> {
        let cut_off = (new.image.pages..old.image.pages).map(|before| before + 1);
        let mut dirty = BTreeSet::new();
        for page in changed.into_iter().chain(cut_off) {
            dirty.extend(self.ancestry(page));
        }
        let is_comparable = (old.image.page_size, old.image.usable) == (new.image.page_size, new.image.usable);
        let (mut shared, mut linked, mut unlinked) = (BTreeSet::new(), Vec::new(), Vec::new());
        let mut budget = Budget::new(&new.image);
        for pair in TablePair::all(&old.schema, &new.schema)
            .iter()
            .filter(|pair| pair.new.is_some())
        {
            let old_root = pair.old.filter(|_| is_comparable).map(|table| table.root);
            walk(&new.image, pair.table.root, &mut budget, |page, link| {
                linked.push((page, link));
                let is_shared = link.role != Role::LaterOverflow
                    && self.link(page).role == link.role
                    && !dirty.contains(&page)
                    && self.ancestry(page).last() == old_root;
                shared.extend(is_shared.then_some(page));
                !is_shared
            })?;
        }
        let mut budget = Budget::new(&old.image);
        for table in &old.schema.tables {
            walk(&old.image, table.root, &mut budget, |page, _| {
                unlinked.push((page, Link::default()));
                !shared.contains(&page)
            })?;
        }
        self.links.resize(new.image.pages as usize + 1, Link::default());
        for (page, link) in unlinked.into_iter().chain(linked) {
            if let Some(place) = self.links.get_mut(page as usize) {
                *place = link;
            }
        }
        Ok(SharedPages(shared))
    }

    fn link(&self, page: u32) -> Link {
        self.links.get(page as usize).copied().unwrap_or_default()
    }

    /// Returns a page and its ancestors, the root last.
    fn ancestry(&self, page: u32) -> impl Iterator<Item = u32> {
        let parent = |page: &u32| Some(self.link(*page).parent).filter(|parent| *parent > 0);
        iter::successors(Some(page), parent).take(MOST_ANCESTORS)
    }
}

/// Passes the pages of a tree to `enter`, which returns whether to visit a page's descendants.
fn walk(image: &Image<'_>, root: u32, budget: &mut Budget, mut enter: impl FnMut(u32, Link) -> bool) -> Result<()> {
    let link = |parent, role| Link { parent, role };
    let mut pending = vec![(root, 0)];
    while let Some((number, parent)) = pending.pop() {
        if !enter(number, link(parent, Role::Tree)) {
            continue;
        }
        let page = Page::read(image, number)?;
        if !page.is_leaf {
            budget.spend(page.cells + 1, number)?;
            for index in (0..=page.cells).rev() {
                pending.push((page.child(index)?, number));
            }
        }
        for index in 0..if page.has_rows() { page.cells } else { 0 } {
            let cell = page.cell(index)?;
            budget.spend(cell.overflow_pages(), number)?;
            if let Some(first) = cell
                .overflow
                .filter(|first| enter(*first, link(number, Role::FirstOverflow)))
            {
                cell.read_overflow(image, |later, _| {
                    if later != first {
                        enter(later, link(first, Role::LaterOverflow));
                    }
                })?;
            }
        }
    }
    Ok(())
}
