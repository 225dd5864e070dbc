//! Encodes a log entry with deltas against the pages in numbered slots [protocol 5.15], for raft's connections and the packed log.

use twox_hash::XxHash3_64;

use super::frames;
use crate::pages::{PAGE_SIZE, Page, delta, new_page};
use crate::variation::tunable;
use crate::wire::cursor::{Cursor, put_u32};

/// The number of slots (1 MiB).
pub(crate) const SLOTS: usize = 256;

/// Remembers which page the encoder has put into each slot.
#[derive(Default)]
pub(crate) struct Keys {
    /// Each stands for a database and a page number. A wrong key only makes a delta longer.
    keys: Vec<u64>,
    /// The slots, from the least recently used one on.
    order: Vec<u8>,
}

impl Keys {
    /// Returns the page's slot and true, or else a new or the least recently used slot and false. None means that memory is short.
    pub(crate) fn choose(&mut self, key: u64) -> Option<(usize, bool)> {
        let known = self.order.iter().rposition(|at| self.keys[usize::from(*at)] == key);
        let place = known.or_else(|| self.free_place())?;
        let at = self.order.remove(place);
        self.order.push(at);
        self.keys[usize::from(at)] = key;
        Some((at.into(), known.is_some()))
    }

    /// Returns a position in `order`.
    fn free_place(&mut self) -> Option<usize> {
        let count = self.keys.len();
        if count >= tunable(SLOTS) {
            return Some(0);
        }
        self.keys.try_reserve(1).and(self.order.try_reserve(1)).ok()?;
        self.keys.push(0);
        self.order.push(count as u8);
        Some(count)
    }

    /// Forgets the slots from `count` on.
    pub(crate) fn truncate(&mut self, count: usize) {
        self.keys.truncate(count);
        self.order.retain(|at| usize::from(*at) < count);
    }
}

/// Returns the most bytes that `put_entry` appends for an entry of this size.
pub(crate) const fn largest_encoding(size: usize) -> usize {
    3 * 4 + size + size / PAGE_SIZE * (1 + delta::LARGEST - PAGE_SIZE)
}

/// Appends an entry. `put_page` gets each page with its key, and appends the slot's number and the delta.
pub(crate) fn put_entry(
    entry: &[u8],
    out: &mut Vec<u8>,
    mut put_page: impl FnMut(u64, &Page, &mut Vec<u8>) -> Option<()>,
) -> Option<()> {
    let mut from = Cursor::at(entry, 8);
    let found = frames(&mut from).unwrap_or_default();
    let after = from.rest();
    let before = &entry[..entry.len() - after.len() - found.pages.len() * PAGE_SIZE];
    for length in [before.len(), found.pages.len(), after.len()] {
        put_u32(length as u32, out);
    }
    out.extend_from_slice(before);
    let database = XxHash3_64::oneshot(found.database);
    for (number, page) in found.numbers.iter().zip(found.pages) {
        put_page(database ^ u64::from_le_bytes(*number), page, out)?;
    }
    out.extend_from_slice(after);
    Some(())
}

/// Takes an entry from `from`, and passes its bytes to `emit` in pieces. `apply` does the job of `delta::apply`. Returns None if
/// the entry is malformed, a page has the wrong hash, or there is no memory for a further slot. The slots may then hold anything.
pub(crate) fn take_entry(
    from: &mut &[u8],
    slots: &mut Vec<Box<Page>>,
    mut apply: impl FnMut(&mut &[u8], &mut Page) -> Option<()>,
    mut emit: impl FnMut(&[u8]) -> Option<()>,
) -> Option<()> {
    let [before, pages, after] = [length(from)?, length(from)?, length(from)?];
    emit(from.split_off(..before)?)?;
    for _ in 0..pages {
        let at = usize::from(*from.split_off_first()?);
        let page = slot(slots, at)?;
        apply(from, page)?;
        emit(page)?;
    }
    emit(from.split_off(..after)?)
}

/// Returns an existing slot, or adds the next one.
pub(crate) fn slot(slots: &mut Vec<Box<Page>>, at: usize) -> Option<&mut Page> {
    if at == slots.len() {
        slots.try_reserve(1).ok()?;
        slots.push(new_page()?);
    }
    slots.get_mut(at).map(|page| &mut **page)
}

fn length(from: &mut &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(from.split_off(..4)?.try_into().ok()?) as usize)
}
