//! Visits the rows of a b-tree in the order of their keys.

use std::collections::BTreeSet;
use std::rc::Rc;

use super::image::Image;
use super::page::{Cell, Page};
use crate::error::{Error, Result};

/// SQLite refuses deeper trees too.
const MOST_LEVELS: usize = 20;

/// The pages that a traversal may still visit. Only a cycle or a page with two parents needs more than the file has.
pub(crate) struct Budget(usize);

impl Budget {
    pub(crate) fn new(image: &Image<'_>) -> Self {
        Self(image.pages as usize)
    }

    pub(crate) fn spend(&mut self, pages: usize, at: u32) -> Result<()> {
        let rest = self.0.checked_sub(pages);
        self.0 = rest.ok_or_else(|| Error::page(at, "is in a tree that has more pages than the file"))?;
        Ok(())
    }
}

pub(crate) struct Cursor<'a> {
    image: &'a Image<'a>,
    has_rowids: bool,
    /// The roots of subtrees that are left out.
    skipped: Option<&'a BTreeSet<u32>>,
    /// The page to enter next.
    child: Option<u32>,
    /// The pages from the root down, each with the index of its next cell.
    path: Vec<(Rc<Page>, usize)>,
    last_rowid: Option<i64>,
    budget: Budget,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(image: &'a Image<'a>, root: u32, has_rowids: bool, skipped: Option<&'a BTreeSet<u32>>) -> Self {
        Self {
            image,
            has_rowids,
            skipped,
            child: Some(root),
            path: Vec::new(),
            last_rowid: None,
            budget: Budget::new(image),
        }
    }

    pub(crate) fn advance(&mut self) -> Result<Option<Cell>> {
        loop {
            while let Some(number) = self.child.take() {
                self.enter(number)?;
            }
            let Some((page, next)) = self.path.last_mut() else {
                return Ok(None);
            };
            if *next == page.cells {
                self.path.pop();
                continue;
            }
            *next += 1;
            if !page.is_leaf {
                self.child = Some(page.child(*next)?);
            }
            if page.has_rows() {
                let cell = page.cell(*next - 1)?;
                self.budget.spend(cell.overflow_pages(), page.number)?;
                if self.has_rowids && cell.rowid <= self.last_rowid {
                    return Err(Error::page(page.number, "has a rowid that is out of order"));
                }
                self.last_rowid = cell.rowid;
                return Ok(Some(cell));
            }
        }
    }

    fn enter(&mut self, number: u32) -> Result<()> {
        if self.skipped.is_some_and(|skipped| skipped.contains(&number)) {
            return Ok(());
        }
        self.budget.spend(1, number)?;
        let page = Page::read(self.image, number)?;
        if page.has_rowids != self.has_rowids || self.path.len() >= MOST_LEVELS {
            return Err(Error::page(number, "does not fit into its tree"));
        }
        if !page.is_leaf {
            self.child = Some(page.child(0)?);
        }
        self.path.push((page, 0));
        Ok(())
    }
}
