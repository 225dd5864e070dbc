//! Builds a valid database of a given size that has no tables. Its unused pages are on the free list, so SQLite ignores their
//! content.
//!
//! A large restore writes its data into these free pages in several commits, and replaces page 1 in the final commit. Until then
//! every reader, snapshot and backup sees an empty database that passes `integrity_check`.

use super::header::{BEGINNING, FRACTIONS, Field, for_replication};
use super::{LOCK_PAGE, PAGE_SIZE, Page};

/// The number of leaf pages per free-list trunk page. Like SQLite, this leaves the last six slots unused.
const LEAVES: usize = PAGE_SIZE / 4 - 8;

/// The b-tree header of an empty schema table: a leaf page with no cells.
const NO_TABLES: [u8; 8] = [0x0d, 0, 0, 0, 0, 0x10, 0, 0];

/// Returns page 1 of a database that was never written, as SQLite creates it in WAL mode.
pub fn unwritten_page() -> Page {
    let mut page = EmptyDatabase::new(1).first_page(0);
    Field::ChangeCounter.set(&mut page, 1);
    Field::ValidFor.set(&mut page, 1);
    page
}

/// Turns page 1 into a deletion marker by setting its database size to 0. Each member deletes the database when it applies this
/// page. Open connections see a database without tables.
pub fn mark_deleted(page: &mut Page) {
    let schema_version = Field::SchemaVersion.get(page).wrapping_add(1);
    for range in [28..40, 48..56, 60..72, 100..PAGE_SIZE] {
        page[range].fill(0);
    }
    page[100..108].copy_from_slice(&NO_TABLES);
    Field::SchemaVersion.set(page, schema_version);
    // With another value than the change counter, SQLite ignores the size in the header.
    Field::ValidFor.set(page, 1 << 24);
}

pub struct EmptyDatabase {
    /// The number of the last free-list leaf page. The leaves start at page 2, and the trunk pages come after them.
    filled: u32,
}

/// Returns the page numbers from `first` on, skipping the page that SQLite reserves for file locks.
fn usable(first: u32) -> impl Iterator<Item = u32> {
    (first..u32::MAX).filter(|number| *number != LOCK_PAGE)
}

impl EmptyDatabase {
    pub fn new(filled: u32) -> Self {
        Self { filled }
    }

    fn leaf_count(&self) -> usize {
        (self.filled - 1 - u32::from(self.filled >= LOCK_PAGE)) as usize
    }

    fn trunk_numbers(&self) -> impl Iterator<Item = u32> {
        usable(self.filled + 1).take(self.leaf_count().div_ceil(LEAVES))
    }

    pub fn first_page(&self, schema_version: u32) -> Page {
        let mut page = [0; PAGE_SIZE];
        page[..BEGINNING.len()].copy_from_slice(BEGINNING);
        page[FRACTIONS.0].copy_from_slice(&FRACTIONS.1);
        page[100..108].copy_from_slice(&NO_TABLES);
        for_replication(&mut page, self.trunk_numbers().last().unwrap_or(1), schema_version);
        Field::FirstTrunk.set(&mut page, self.trunk_numbers().next().unwrap_or(0));
        Field::FreePages.set(&mut page, (self.leaf_count() + self.trunk_numbers().count()) as u32);
        page
    }

    /// Returns (page number, content) of each free-list trunk page. A trunk holds the next trunk's page number, a leaf count, and
    /// the leaves' page numbers.
    pub fn trunks(&self) -> impl Iterator<Item = (u32, Page)> {
        let mut leaves = usable(2).take(self.leaf_count());
        let following = self.trunk_numbers().skip(1).chain([0]);
        self.trunk_numbers().zip(following).map(move |(number, next)| {
            let mut page = [0; PAGE_SIZE];
            let (words, _) = page.as_chunks_mut::<4>();
            let mut count = 0_u32;
            for (word, leaf) in words[2..2 + LEAVES].iter_mut().zip(&mut leaves) {
                *word = leaf.to_be_bytes();
                count += 1;
            }
            (words[0], words[1]) = (next.to_be_bytes(), count.to_be_bytes());
            (number, page)
        })
    }
}
