//! Holds the pages that a transaction has written. The first `LARGE` pages stay in memory. Further pages go to a temporary file
//! if all members store their databases on disk.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use super::blocks::Blocks;
use super::disk::Disk;
use super::fault::{Fault, Result};
use super::node;
use crate::frames::Frame;
use crate::pages::{Field, PAGE_SIZE, Page};
use crate::variation::tunable;

/// The number of pages (8 MiB) above which a transaction is *large*. A large transaction is split into several log entries if all
/// members store their databases on disk (file mode).
pub(super) const LARGE: usize = 2048;

/// The step size, in pages, of the store's counter of uncommitted pages in memory. A transaction adds this many pages at a time.
const COUNTED_AT_ONCE: usize = 64;

pub fn is_large(pages: usize) -> bool {
    pages > tunable(LARGE)
}

pub(super) fn damaged_page() -> Fault {
    Fault::Write("an uncommitted page was damaged in memory or in a temporary file".into())
}

#[derive(Clone)]
pub(super) struct Item {
    pub(super) number: u32,
    pub(super) hash: u64,
    /// The page's content. None if the page was written to the transaction's temporary file instead, at position `slot`,
    /// or would have been if it did not consist of zeros.
    pub(super) frame: Option<Frame>,
    pub(super) slot: u32,
}

/// A guard for `COUNTED_AT_ONCE` pages that were added to the store's counter of uncommitted pages. Dropping the guard subtracts
/// them again.
struct Tally(Arc<AtomicUsize>);

impl Drop for Tally {
    fn drop(&mut self) {
        self.0.fetch_sub(COUNTED_AT_ONCE, Relaxed);
    }
}

/// Pages in the order in which they were written. A later page replaces an earlier one of the same number.
#[derive(Default)]
pub(super) struct Written {
    pub(super) items: Vec<Item>,
    scratch: Option<Arc<dyn Disk>>,
    tallies: Vec<Tally>,
    /// How often a page of zeros was set since the last commit. Overwritten ones count too.
    pub(super) zeros: usize,
}

impl Written {
    /// Stores `page` at position `at` of `items`, or appends it if `at` equals the length of `items`. `number` is its page
    /// number. If `spills` is true and the databases are kept on disk, the page's content goes to a temporary file instead of
    /// memory.
    pub(super) fn set(&mut self, blocks: &Blocks, at: usize, number: u32, page: &Page, spills: bool) -> Result<()> {
        self.items.try_reserve(1)?;
        let (slot, hash) = (at as u32, node::hash(number, page));
        self.zeros += usize::from(hash == 0);
        let frame = match blocks.file.as_ref().filter(|_| spills) {
            Some(_) if hash == 0 => None,
            Some(file) => {
                let scratch = self.scratch.clone().map_or_else(|| file.disk.scratch(), Ok);
                let written = scratch.and_then(|scratch| self.scratch.insert(scratch).write(slot, page));
                written.map_err(|error| Fault::of_write(&error))?;
                None
            }
            None => Some(blocks.frame(page)?),
        };
        if frame.is_some() && at / COUNTED_AT_ONCE > self.tallies.len() {
            blocks.uncommitted.fetch_add(COUNTED_AT_ONCE, Relaxed);
            self.tallies.push(Tally(Arc::clone(&blocks.uncommitted)));
        }
        let item = Item {
            number,
            hash,
            frame,
            slot,
        };
        match self.items.get_mut(at) {
            Some(earlier) => *earlier = item,
            None => self.items.push(item),
        }
        Ok(())
    }

    /// Copies a page into `into` and verifies it.
    pub(super) fn read(&self, item: &Item, into: &mut Page) -> Result<()> {
        let is_read = match (&item.frame, &self.scratch) {
            (Some(frame), _) => {
                *into = **frame;
                true
            }
            (None, _) if item.hash == 0 => {
                into.fill(0);
                true
            }
            (None, scratch) => scratch
                .as_ref()
                .is_some_and(|file| file.read(item.slot, into, true).is_ok()),
        };
        match is_read && node::hash(item.number, into) == item.hash {
            true => Ok(()),
            false => Err(damaged_page()),
        }
    }

    pub(super) fn has_spilled(&self) -> bool {
        self.items.iter().any(|item| item.frame.is_none())
    }

    /// Reads spilled pages back if too few remain to be sent in parts. A single log entry takes its pages from memory, and so do
    /// the writers that run behind it.
    pub(super) fn load_unless_large(&mut self, blocks: &Blocks) -> Result<()> {
        if is_large(self.items.len()) {
            return Ok(());
        }
        let mut page = [0; PAGE_SIZE];
        for at in 0..self.items.len() {
            if self.items[at].frame.is_none() {
                self.read(&self.items[at], &mut page)?;
                self.items[at].frame = Some(blocks.frame(&page)?);
            }
        }
        Ok(())
    }

    /// Returns a new list of the pages from index `first` on, without copying their content. They stay readable in `self` too.
    pub(super) fn share_from(&mut self, first: usize) -> Result<Self> {
        let mut items = Vec::new();
        items.try_reserve_exact(self.items.len() - first)?;
        items.extend_from_slice(&self.items[first..]);
        Ok(Self {
            items,
            scratch: self.scratch.clone(),
            tallies: std::mem::take(&mut self.tallies),
            zeros: std::mem::take(&mut self.zeros),
        })
    }

    /// Removes all pages. Keeps the allocation of `items` for the next transaction, unless that allocation is large.
    pub(super) fn clear(&mut self) {
        if self.items.capacity() > COUNTED_AT_ONCE {
            *self = Self::default();
        }
        self.items.clear();
        (self.scratch, self.zeros) = (None, 0);
    }
}

/// What a transaction does to the amount of data, which decides how much space it must leave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Demand {
    Grows,
    Rewrites,
    Frees,
}

/// What a transaction asks of the disk.
#[derive(Clone, Copy, Debug)]
pub struct Need {
    pub demand: Demand,
    pub pages: usize,
    /// How many of the pages consist of zeros. With `PRAGMA secure_delete`, SQLite writes one for each page that it frees.
    pub zeros: usize,
}

impl Need {
    pub(super) fn of(written: &Written, demand: Demand) -> Self {
        Self {
            demand,
            pages: written.items.len(),
            zeros: written.items.iter().filter(|item| item.hash == 0).count(),
        }
    }
}

/// Returns true if the database uses fewer pages after `written` than it did with the first page `before`.
pub(super) fn frees_pages(before: Option<&Page>, written: &Written) -> bool {
    let used = |page: &Page| Field::Size.get(page).saturating_sub(Field::FreePages.get(page));
    let item = written.items.iter().rfind(|item| item.number == 1);
    before.zip(item).is_some_and(|(before, item)| {
        let mut after = [0; PAGE_SIZE];
        written.read(item, &mut after).is_ok() && used(&after) < used(before)
    })
}

/// A transaction that SQLite has committed and raft has not.
pub struct Transaction {
    /// The id of the database state that results from this transaction.
    pub(super) id: u64,
    /// The id of the database state that the transaction builds on.
    pub(super) base: u64,
    pub(super) pages: Written,
    /// The number of pages of the database before and after the transaction.
    pub(super) sizes: (u32, u32),
    /// Whether the transaction restores the database from a backup. If so, the next backup cannot be incremental.
    pub(super) replaces: bool,
    pub(super) demand: Demand,
    /// Whether the transaction's entry was applied. It is set under the database's lock, when the transaction leaves the pending
    /// list.
    pub(super) is_applied: AtomicBool,
}

impl Transaction {
    pub fn need(&self) -> Need {
        Need::of(&self.pages, self.demand)
    }

    pub fn count(&self) -> usize {
        self.pages.items.len()
    }

    /// Returns the number of pages of the database before and after the transaction.
    pub fn sizes(&self) -> (u32, u32) {
        self.sizes
    }

    /// Returns the numbers and contents of the pages that are in memory.
    pub fn resident_pages(&self) -> impl Iterator<Item = (u32, &Page)> {
        let items = self.pages.items.iter();
        items.filter_map(|item| Some((item.number, &**item.frame.as_ref()?)))
    }

    pub fn has_spilled(&self) -> bool {
        self.pages.has_spilled()
    }
}

/// Returns the database's page count from the header in page 1. A deleted database stores 0 there, which counts as 1 page.
pub(super) fn size_in(first_page: &Page) -> u32 {
    Field::Size.get(first_page).max(1)
}
