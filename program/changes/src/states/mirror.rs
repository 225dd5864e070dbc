//! Keeps a copy of a database and, in a second file, the pages of its next state.
//!
//! Both files are arrays of blocks of a page's size. Block 0 is left to the caller.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use dqlitepy::PAGE_SIZE;
use dqlitepy_base::failure::Result;
use dqlitepy_rows::{Comparison, Source, Tracker};

use super::file::compare;

pub(crate) fn block_offset(block: u32) -> u64 {
    u64::from(block) * PAGE_SIZE as u64
}

pub(crate) struct Mirror {
    /// Has each page in the block with its number.
    pub(crate) copy: File,
    pub(crate) pages: u32,
    pub(crate) overlay: File,
    /// Maps the numbers of the pages in the overlay to their blocks.
    pub(crate) blocks: BTreeMap<u32, u32>,
    /// Describes the copy, or the next state between `compare` and `apply`.
    tracker: Option<Tracker>,
    is_compared: bool,
}

impl Mirror {
    pub(crate) fn new(copy: File, pages: u32, overlay: File) -> Self {
        Self {
            copy,
            pages,
            overlay,
            blocks: BTreeMap::new(),
            tracker: None,
            is_compared: false,
        }
    }

    /// Adds consecutive pages to the next state. Unchanged ones are not stored, so a new leader's full copy costs no writes.
    pub(crate) fn put(&mut self, first_page: u32, run: &[u8]) -> io::Result<()> {
        let mut old = [0; PAGE_SIZE];
        for (page, number) in run.chunks_exact(PAGE_SIZE).zip(first_page..=u32::MAX) {
            if number <= self.pages && !self.blocks.contains_key(&number) {
                self.copy.read_exact_at(&mut old, block_offset(number))?;
                if old == page {
                    continue;
                }
            }
            let unused = self.blocks.len() as u32 + 1;
            self.overlay
                .write_all_at(page, block_offset(*self.blocks.entry(number).or_insert(unused)))?;
        }
        Ok(())
    }

    /// Compares the copy with the next state, which has `pages` pages. `apply` must follow.
    pub(crate) fn compare<T>(&mut self, pages: u32, read: impl FnOnce(&Comparison<'_>) -> Result<T>) -> Result<T> {
        let tracker = self.tracker.take();
        let [old, new] = [(self.pages, false), (pages, true)].map(|(pages, is_next)| View {
            mirror: self,
            pages,
            is_next,
        });
        let mut states = compare(&old, &new)?;
        let mut tracker = tracker.map_or_else(|| Tracker::new(&states.old), Ok)?;
        states.shared = tracker.advance(&states.old, &states.new, self.blocks.keys().copied())?;
        let result = read(&states)?;
        (self.tracker, self.is_compared) = (Some(tracker), true);
        Ok(result)
    }

    /// Makes the next state the copy. After a crash it can be repeated with the same overlay.
    pub(crate) fn apply(&mut self, pages: u32) -> io::Result<()> {
        let mut page = [0; PAGE_SIZE];
        for (number, block) in self.blocks.range(..=pages) {
            self.overlay.read_exact_at(&mut page, block_offset(*block))?;
            self.copy.write_all_at(&page, block_offset(*number))?;
        }
        self.copy.set_len(block_offset(pages) + PAGE_SIZE as u64)?;
        self.blocks.clear();
        self.tracker = self.tracker.take().filter(|_| self.is_compared);
        (self.pages, self.is_compared) = (pages, false);
        Ok(())
    }
}

struct View<'a> {
    mirror: &'a Mirror,
    pages: u32,
    is_next: bool,
}

impl Source for View<'_> {
    fn size(&self) -> u64 {
        block_offset(self.pages)
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        let number = (offset / PAGE_SIZE as u64) as u32 + 1;
        match self.mirror.blocks.get(&number).filter(|_| self.is_next) {
            Some(block) => self.mirror.overlay.read_exact_at(buffer, block_offset(*block)),
            None => self.mirror.copy.read_exact_at(buffer, block_offset(number)),
        }
    }
}
