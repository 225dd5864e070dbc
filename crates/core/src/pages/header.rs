//! Reads and writes the header at the beginning of page 1 (sqlite.org/fileformat2.html, section 1.3).

use super::{LOCK_PAGE, Page};

/// The first 20 header bytes: the magic string, a page size of 4096, and the write and read versions for WAL mode.
pub(super) const BEGINNING: &[u8; 20] = b"SQLite format 3\0\x10\x00\x02\x02";
const JOURNAL_MODE: std::ops::Range<usize> = 18..20;
/// The position and values of the three payload fractions, which are the same in every database.
pub(super) const FRACTIONS: (std::ops::Range<usize>, [u8; 3]) = (21..24, [64, 32, 32]);

/// The 32-bit fields of the database header. Each value is the field's byte offset.
#[derive(Clone, Copy)]
pub enum Field {
    ChangeCounter = 24,
    Size = 28,
    FirstTrunk = 32,
    FreePages = 36,
    SchemaVersion = 40,
    SchemaFormat = 44,
    /// 0 unless the database has `auto_vacuum`.
    LargestRoot = 52,
    Encoding = 56,
    UserVersion = 60,
    IncrementalVacuum = 64,
    ApplicationId = 68,
    /// The "version-valid-for" number. SQLite trusts `Size` only if this field equals `ChangeCounter`.
    ValidFor = 92,
    /// The version of the SQLite that has last written this page. Commits of a program's own SQLite leave it unchanged.
    SqliteVersion = 96,
}

impl Field {
    pub fn get(self, page: &Page) -> u32 {
        let at = self as usize;
        u32::from_be_bytes([page[at], page[at + 1], page[at + 2], page[at + 3]])
    }

    pub fn set(self, page: &mut Page, value: u32) {
        page[self as usize..][..4].copy_from_slice(&value.to_be_bytes());
    }
}

/// Returns true if dqlite can open a database with this page 1. An unusable header would stop a member from applying the log.
pub(super) fn is_usable(page: &Page) -> bool {
    let counter = Field::ChangeCounter.get(page);
    page.starts_with(BEGINNING)
        && page[FRACTIONS.0] == FRACTIONS.1
        // A size of 0 means deletion, and the engine drops a database of one page that it takes for never written.
        && !matches!(Field::Size.get(page), 0 | LOCK_PAGE)
        && counter > 1
        && counter == Field::ValidFor.get(page)
        && Field::SchemaFormat.get(page) <= 4
        && Field::Encoding.get(page) <= 3
}

/// Converts page 1 of a standalone SQLite file into page 1 of a replicated database. Sets WAL mode, `size` (in pages) and
/// `schema_version`. Open connections reload the schema if `schema_version` differs from theirs.
pub fn for_replication(page: &mut Page, size: u32, schema_version: u32) {
    page[JOURNAL_MODE].fill(2);
    Field::Size.set(page, size);
    Field::SchemaVersion.set(page, schema_version);
    Field::ChangeCounter.set(page, schema_version.max(2));
    Field::ValidFor.set(page, schema_version.max(2));
}

/// Switches page 1 of a replicated database to rollback-journal mode, for a standalone file without a WAL.
pub fn for_file(page: &mut Page) {
    page[JOURNAL_MODE].fill(1);
}

pub const HEADER_SIZE: usize = 100;

pub fn is_in_wal_mode(page: &Page) -> bool {
    page[JOURNAL_MODE] != [1, 1]
}

/// Returns page 1 without the fields that change when the database grows or frees pages. No query of a reader depends on those.
pub fn without_allocation(page: &Page) -> Page {
    let mut rest = *page;
    rest[Field::ChangeCounter as usize..Field::SchemaVersion as usize].fill(0);
    rest[Field::ValidFor as usize..HEADER_SIZE].fill(0);
    rest
}

/// Returns true if the database consists only of this page and has no schema, user version or application id.
pub fn is_unused(page: &Page) -> bool {
    let has_schema = page[HEADER_SIZE + 3..][..2] != [0, 0];
    Field::Size.get(page) <= 1
        && !has_schema
        && (Field::UserVersion.get(page), Field::ApplicationId.get(page)) == (0, 0)
}

/// Overwrites the database header fields in `bytes`: sets rollback-journal mode, the change counter, the size in pages and the
/// schema version. `bytes` is the part of page 1 that starts at `offset`. Fields outside that part are skipped.
pub fn show_as_file(bytes: &mut [u8], offset: usize, counter: u32, size: u32, schema_version: u32) {
    let [counter, size, schema_version] = [counter, size, schema_version].map(u32::to_be_bytes);
    for (start, values) in [
        (JOURNAL_MODE.start, &[1, 1][..]),
        (Field::ChangeCounter as usize, &counter),
        (Field::Size as usize, &size),
        (Field::SchemaVersion as usize, &schema_version),
        (Field::ValidFor as usize, &counter),
    ] {
        for (at, value) in (start..).zip(values) {
            if let Some(byte) = at.checked_sub(offset).and_then(|at| bytes.get_mut(at)) {
                *byte = *value;
            }
        }
    }
}

/// Converts page 1 into the form in which it is replicated. `written` is the page as the application's SQLite wrote it, and
/// `stored` is the page before the commit.
///
/// Returns None if the two differ only in the journal mode and in the fields that SQLite updates at every commit. Page 1 then
/// need not be replicated.
pub fn to_commit(written: &Page, stored: &Page) -> Option<Page> {
    let mut page = *written;
    for range in [JOURNAL_MODE, 24..28, Field::ValidFor as usize..HEADER_SIZE] {
        page[range.clone()].copy_from_slice(&stored[range]);
    }
    if page == *stored {
        return None;
    }
    for_replication(&mut page, Field::Size.get(written), Field::SchemaVersion.get(written));
    Some(page)
}
