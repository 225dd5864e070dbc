//! Holds the pages of a transaction or of its journal: the first 32 MiB in memory, and further ones in a temporary file.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use dqlitepy_os::unnamed_file;

use crate::engine::checksum::checksum;
use crate::error::{Error, Result};
use crate::memory;
use crate::pages::{self, PAGE_SIZE, Page, PageSource};

const MOST_IN_MEMORY: usize = 8192;

pub(crate) enum Kept {
    Memory(Box<Page>),
    /// A page stored in the temporary file: (file, offset in pages, checksum of the page).
    File(Arc<File>, u32, u32),
}

impl PageSource for Kept {
    fn in_memory(&self) -> Option<&Page> {
        match self {
            Self::Memory(page) => Some(page),
            Self::File(..) => None,
        }
    }

    fn copy_to(&self, into: &mut Page) -> Result<()> {
        match self {
            Self::Memory(page) => *into = **page,
            Self::File(file, slot, sum) => {
                if file.read_exact_at(into, offset(*slot)).is_err() || checksum(into, 0) != *sum {
                    return Err(Error::internal("an uncommitted page was damaged in a temporary file"));
                }
            }
        }
        Ok(())
    }
}

fn offset(slot: u32) -> u64 {
    u64::from(slot) * PAGE_SIZE as u64
}

#[derive(Default)]
pub(crate) struct PageMap {
    pub(crate) pages: BTreeMap<u32, Kept>,
    /// The temporary file for pages beyond the memory limit. None until it is needed, and `Some(None)` if it could not be
    /// created.
    file: Option<Option<Arc<File>>>,
    slots: u32,
}

impl PageMap {
    /// Stores a page in memory, or in the temporary file once the memory limit is reached. Page 1 always stays in memory, as does
    /// a page that cannot be written to the file.
    pub(crate) fn set(&mut self, number: u32, page: &Page) -> Result<()> {
        let slot = match self.pages.get_mut(&number) {
            Some(Kept::Memory(kept)) => {
                **kept = *page;
                return Ok(());
            }
            Some(Kept::File(_, slot, _)) => Some(*slot),
            None => (self.pages.len() >= MOST_IN_MEMORY && number != 1).then_some(self.slots),
        };
        let kept = match slot.and_then(|slot| self.write(slot, page)) {
            Some(kept) => kept,
            None => {
                let mut copy = pages::new_page().ok_or_else(|| memory::none_for(PAGE_SIZE, "a written page"))?;
                *copy = *page;
                Kept::Memory(copy)
            }
        };
        self.pages.insert(number, kept);
        Ok(())
    }

    fn write(&mut self, slot: u32, page: &Page) -> Option<Kept> {
        let file = self
            .file
            .get_or_insert_with(|| unnamed_file::temporary().map(Arc::new))
            .clone()?;
        file.write_all_at(page, offset(slot)).ok()?;
        self.slots = self.slots.max(slot + 1);
        Some(Kept::File(file, slot, checksum(page, 0)))
    }

    /// Fills `into` from page `number`, starting at `offset`. Returns false if the map does not contain the page.
    pub(crate) fn read(&self, number: u32, offset: usize, into: &mut [u8]) -> Result<bool> {
        let Some(kept) = self.pages.get(&number) else {
            return Ok(false);
        };
        let range = offset..offset + into.len();
        if let Some(page) = kept.in_memory() {
            into.copy_from_slice(&page[range]);
            return Ok(true);
        }
        let mut page = [0; PAGE_SIZE];
        kept.copy_to(&mut page)?;
        into.copy_from_slice(&page[range]);
        Ok(true)
    }

    /// Returns the pages of a database that has `size` pages, in ascending order.
    pub(crate) fn within(&self, size: u32) -> Vec<(u32, &Kept)> {
        self.pages
            .range(..=size)
            .map(|(number, page)| (*number, page))
            .collect()
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }
}
