//! Forces SQLite to reload the schema when a database is replaced by one with a different schema but the same schema cookie.
//!
//! SQLite keeps a parsed schema for as long as the cookie in page 1 stays the same. Normally the cookie only grows. It can repeat
//! after the database is deleted or the cluster is recovered or recreated. In that case this module adds an offset to the cookie
//! that SQLite reads, so that SQLite sees a change.

use crate::engine::checksum::checksum;
use crate::error::Result;
use crate::page_cache::State;
use crate::pages::{HEADER_SIZE, PAGE_SIZE, Page};

/// A callback that reads the page with the given number into a buffer.
pub(super) type ReadPage<'a> = &'a mut dyn FnMut(u32, &mut Page) -> Result<()>;

/// The schema cookie that one connection sees.
#[derive(Default)]
pub(super) struct Cookie {
    /// The schema cookie (schema version number) stored in the database header. SQLite sees this value plus `offset`.
    stored: u32,
    offset: u32,
    /// The last database version that the connection has seen.
    state: Option<State>,
    /// The checksum of the schema table in the database version `state`, or None if the table could not be read.
    checksum: Option<u32>,
}

impl Cookie {
    /// Identifies the schema that the connection has seen last.
    pub(super) fn identity(&self) -> Option<(u32, u32)> {
        Some((self.stored, self.checksum?))
    }

    pub(super) fn shown(&self) -> u32 {
        self.stored.wrapping_add(self.offset)
    }

    /// Converts a schema cookie written by the application's SQLite to the value to store in the database.
    pub(super) fn to_stored(&self, shown: u32) -> u32 {
        shown.wrapping_sub(self.offset)
    }

    /// Records that this connection now reads the database version `state`, written by another connection. In that version, the
    /// schema cookie is `stored` and the page count is `size`. If the database may have been replaced, compares its schema and
    /// cookie with the previous ones. If either differs, raises the cookie that SQLite sees, so that SQLite reloads the schema.
    pub(super) fn follow(&mut self, state: State, stored: u32, size: u32, read: ReadPage<'_>) -> Result<()> {
        let may_repeat = self.state.is_some_and(|seen| !seen.has_history_of(&state));
        if may_repeat || stored != self.stored || self.checksum.is_none() {
            let checksum = Some(schema_checksum(size, read)?);
            // A change of the leader looks like another history too, and should not change PRAGMA schema_version.
            if may_repeat && (stored, checksum) != (self.stored, self.checksum) {
                self.offset = self.shown().saturating_add(1).saturating_sub(stored);
            }
            (self.stored, self.checksum) = (stored, checksum);
        }
        self.state = Some(state);
        Ok(())
    }

    /// Records the database version `state` and the schema cookie `stored` after this connection's own commit. Does not force a
    /// schema reload, because SQLite already knows the schema that it has written.
    pub(super) fn follow_own(&mut self, state: State, stored: u32, size: u32, read: ReadPage<'_>) {
        if stored != self.stored {
            (self.stored, self.checksum) = (stored, schema_checksum(size, read).ok());
        }
        self.state = Some(state);
    }
}

/// The page type (first header byte) of interior and leaf pages of a table b-tree (sqlite.org/fileformat2.html, section 1.6).
const INTERIOR: u8 = 5;
const LEAF: u8 = 13;

/// Returns a checksum of the schema table's pages. A corrupt table is not an error here, because SQLite itself reports it.
fn schema_checksum(size: u32, read: ReadPage<'_>) -> Result<u32> {
    let (mut sum, mut page, mut usable) = (0, [0; PAGE_SIZE], PAGE_SIZE);
    // The numbers of pages to visit, and whether each is an overflow page.
    let mut pending = vec![(1, false)];
    // Damaged pages may form a cycle.
    for _ in 0..size {
        let Some((number, is_overflow)) = pending.pop() else {
            break;
        };
        read(number, &mut page)?;
        let start = if number == 1 { HEADER_SIZE } else { 0 };
        if number == 1 {
            usable -= usize::from(page[20]);
        }
        sum = checksum(&page[start..], sum);
        let mut visit = |at: Option<usize>, is_overflow| {
            let next = at.and_then(|at| page.get(at..)?.first_chunk().copied().map(u32::from_be_bytes));
            pending.extend(
                next.filter(|next| (2..=size).contains(next))
                    .map(|next| (next, is_overflow)),
            );
        };
        match page[start] {
            _ if is_overflow => visit(Some(0), true),
            INTERIOR => cells(&page, start, 12)
                .chain([start + 8])
                .for_each(|at| visit(Some(at), false)),
            LEAF => cells(&page, start, 8).for_each(|at| visit(overflow_pointer(&page, at, usable), true)),
            _ => {}
        }
    }
    Ok(sum)
}

/// Returns the offsets of the cells of a page whose b-tree header begins at `start`.
fn cells(page: &Page, start: usize, header_size: usize) -> impl Iterator<Item = usize> {
    let count = u16::from_be_bytes([page[start + 3], page[start + 4]]);
    let (pointers, _) = page[start + header_size..].as_chunks();
    pointers
        .iter()
        .take(count.into())
        .map(|at| u16::from_be_bytes(*at).into())
}

/// Returns the offset of a leaf cell's overflow page pointer, or None if the cell does not overflow.
fn overflow_pointer(page: &Page, cell: usize, usable: usize) -> Option<usize> {
    let varint_size = |at: usize| Some(page.get(at..)?.iter().take(8).take_while(|byte| **byte >= 0x80).count() + 1);
    let rowid = cell + varint_size(cell)?;
    let payload = (page.get(cell..rowid)?.iter()).fold(0, |size, byte| size << 7 | usize::from(byte & 0x7f));
    let (most, least) = (usable - 35, (usable - 12) * 32 / 255 - 23);
    if payload <= most {
        return None;
    }
    let local = least + (payload - least) % (usable - 4);
    Some(rowid + varint_size(rowid)? + if local <= most { local } else { least })
}
