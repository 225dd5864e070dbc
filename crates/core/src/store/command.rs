//! Decodes the log entries that change pages, and encodes the parts of a large transaction (docs/internals/protocol.md, 5.12).
//!
//! An entry's *seal* is a checksum in bytes of its header that other engines ignore. It is made from the hashes that the pages got
//! when SQLite wrote them, so a page is protected from then until each member has applied it.

use super::fault::{Fault, Result};
use super::image::plain_name;
use super::node;
use super::words::{Reader, Room};
use super::written::{Transaction, damaged_page, size_in};
use crate::pages::{FRAMES, LAST_PART, PAGE_SIZE, PART, Page};
use crate::variation::tunable;

const FORMAT: u8 = 1;
/// The command types OPEN, UNDO and CHECKPOINT. Only old versions of dqlite wrote them, and they change nothing.
const UNUSED: [u8; 3] = [1, 3, 4];

/// Bytes 2 and 3 of an entry that has a seal in bytes 4 to 7.
const SEALED: [u8; 2] = [0xa5, 0xe1];

/// The number of pages (2 MiB) in each log entry of a large transaction. A write to another database waits for at most one such
/// entry. The entries are small to keep that wait short.
const PART_PAGES: usize = 512;

pub(super) struct Command<'a> {
    pub(super) database: &'a [u8],
    /// Set if this log entry is one of several into which a large transaction was split. None if it holds a whole transaction.
    pub(super) part: Option<Part>,
    /// The entry's bytes before its pages.
    head: &'a [u8],
    numbers: &'a [[u8; 8]],
    pages: &'a [Page],
}

#[derive(Clone, Copy)]
pub(super) struct Part {
    /// The zero-based position of this log entry among the entries into which a large transaction is split.
    pub(super) number: u64,
    pub(super) is_last: bool,
    /// The number of pages of the database after the transaction.
    pub(super) size: u32,
}

impl<'a> Command<'a> {
    /// Decodes a log entry. Returns None for an obsolete command type that changes nothing.
    pub(super) fn decode(bytes: &'a [u8]) -> Result<Option<Self>> {
        match bytes {
            [FORMAT, kind, ..] if UNUSED.contains(kind) && !is_sealed(bytes) => Some(None),
            [FORMAT, kind @ (FRAMES | PART | LAST_PART), ..] => Self::decode_pages(*kind, bytes).map(Some),
            _ => None,
        }
        .ok_or_else(|| match is_sealed(bytes) {
            true => Fault::DamagedEntry,
            false => Fault::Malformed("a log entry"),
        })
    }

    /// Returns the seal for pages whose hashes have the wrapping sum `hashes`.
    fn seal(&self, hashes: u64) -> [u8; 4] {
        let sum = node::checksum(hashes ^ u64::from(self.head[1]), &self.head[8..]);
        ((sum >> 32) as u32).to_le_bytes()
    }

    /// Fails if the entry has a seal that does not match it. `hashes` is the wrapping sum of the hashes of its pages.
    pub(super) fn verify(&self, hashes: u64) -> Result<()> {
        match is_sealed(self.head) && self.head[4..8] != self.seal(hashes) {
            true => Err(Fault::DamagedEntry),
            false => Ok(()),
        }
    }

    /// Returns the wrapping sum of the pages' hashes. `known` has the XXH3 hashes of the first pages, or of all.
    fn hashes(&self, known: &[u64]) -> u64 {
        let pages = self.pages().enumerate();
        let hashes = pages.map(|(at, (number, page))| node::hash_given(number, page, known.get(at).copied()));
        hashes.fold(0, u64::wrapping_add)
    }

    /// Returns the zero-based positions of the pages whose tree nodes are needed to apply this entry.
    pub(super) fn positions(&self) -> Vec<u64> {
        let first_page = self.pages().rfind(|(number, _)| *number == 1);
        let size = self.part.map(|part| part.size);
        let size = size.or(first_page.map(|(_, page)| size_in(page)));
        let numbers = self.pages().map(|(number, _)| number).chain(size);
        numbers.map(|number| u64::from(number).wrapping_sub(1)).collect()
    }

    fn decode_pages(kind: u8, bytes: &'a [u8]) -> Option<Self> {
        let mut from = Reader(bytes.get(8..)?);
        let length = from.0.iter().position(|byte| *byte == 0)?;
        let database = plain_name(&from.bytes((length + 1).next_multiple_of(8))?[..length]);
        let [number, end, sizes] = from.words()?;
        let (count, page_size) = (sizes as u32 as usize, usize::from((sizes >> 32) as u16));
        let numbers = from.bytes(count * 8)?.as_chunks().0;
        let head = &bytes[..bytes.len() - from.0.len()];
        let pages = from.bytes(count * PAGE_SIZE)?.as_chunks().0;
        let part = (kind != FRAMES).then_some(Part {
            number,
            is_last: kind == LAST_PART,
            size: end as u32,
        });
        let is_commit = (end >> 32) as u8 != 0;
        (is_commit && page_size == PAGE_SIZE).then_some(Self {
            database,
            part,
            head,
            numbers,
            pages,
        })
    }

    pub(super) fn pages(&self) -> impl DoubleEndedIterator<Item = (u32, &'a Page)> + ExactSizeIterator + use<'a> {
        let numbers = self.numbers.iter().map(|word| u64::from_le_bytes(*word) as u32);
        numbers.zip(self.pages)
    }

    /// Returns the page number and content of this log entry's page at index `at`, or None if `at` is out of range.
    pub(super) fn page(&self, at: usize) -> Option<(u32, &'a Page)> {
        Some((u64::from_le_bytes(*self.numbers.get(at)?) as u32, self.pages.get(at)?))
    }
}

fn is_sealed(entry: &[u8]) -> bool {
    entry.get(2..4) == Some(&SEALED)
}

/// Returns false if the log entry has a seal and does not match it.
pub fn is_intact(entry: &[u8]) -> bool {
    is_intact_given(entry, &[])
}

/// Like `is_intact`, for a caller that has computed the XXH3 hashes of the entry's pages. The result applies to the pages as they
/// were when they were hashed.
pub(crate) fn is_intact_given(entry: &[u8], known: &[u64]) -> bool {
    let matches = |command: Command<'_>| command.verify(command.hashes(known)).is_ok();
    !is_sealed(entry) || Command::decode(entry).is_ok_and(|command| command.is_some_and(matches))
}

/// Seals a new log entry. `original` gets the number of its pages, and returns the sum of the hashes that they had when they were
/// written. If a page has changed since, it fails or the entry does not match its seal.
pub(super) fn seal(entry: &mut [u8], original: impl FnOnce(usize) -> u64) -> Result<()> {
    let command = Command::decode(entry)?.ok_or(Fault::Malformed("a log entry"))?;
    let hashes = original(command.pages.len());
    // The log verifies each entry that it writes, and stops the node after damage. This earlier check spares the node, but a
    // single page was written only a moment ago, and hashing it once more would slow the most common commit.
    if command.pages.len() > 1 && hashes != command.hashes(&[]) {
        return Err(damaged_page());
    }
    let seal = command.seal(hashes);
    entry[2..4].copy_from_slice(&SEALED);
    entry[4..8].copy_from_slice(&seal);
    Ok(())
}

#[cfg(test)]
pub(crate) fn seal_as_it_is(entry: &mut [u8]) {
    let hashes = Command::decode(entry).unwrap().unwrap().hashes(&[]);
    seal(entry, |_| hashes).unwrap();
}

impl Transaction {
    pub fn parts(&self) -> usize {
        self.count().div_ceil(tunable(PART_PAGES))
    }

    /// Returns the maximum size in bytes of one log entry of a large transaction, as written by `encode_part`.
    pub fn part_size(database: &[u8]) -> usize {
        5 * 8 + database.len() + tunable(PART_PAGES) * (8 + PAGE_SIZE)
    }

    /// Encodes one of the log entries into which a large transaction is split, and returns its size in bytes. `number` counts
    /// these entries from 0. May block, because the transaction's pages may be in a temporary file.
    pub fn encode_part(&self, database: &[u8], number: usize, into: &mut [u8]) -> Result<usize> {
        let items = self
            .pages
            .items
            .chunks(tunable(PART_PAGES))
            .nth(number)
            .unwrap_or_default();
        let kind = if number + 1 == self.parts() { LAST_PART } else { PART };
        let mut out = Room::new(into);
        out.bytes(&[FORMAT, kind, 0, 0, 0, 0, 0, 0]);
        out.text(database);
        out.words([
            number as u64,
            u64::from(self.sizes.1) | 1 << 32,
            items.len() as u64 | (PAGE_SIZE as u64) << 32,
        ]);
        out.words(items.iter().map(|item| item.number.into()));
        for item in items {
            self.pages.read(item, out.next())?;
        }
        let (size, hashes) = (out.size, items.iter().map(|item| item.hash));
        seal(&mut into[..size], |_| hashes.fold(0, u64::wrapping_add)).map(|()| size)
    }
}
