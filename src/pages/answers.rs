//! Encodes a node's responses to the VERSION and FETCH requests (docs/reference/protocol.md, 5.8).

use super::undo::{Current, Record};
use super::{Field, PAGE_SIZE, Position};
use crate::limits::tunable;

/// The maximum number of pages in one FETCH response.
pub(crate) const MOST_FETCHED: u32 = 64;
/// The maximum number of page changes listed in a VERSION response. With more, none are listed and the client drops its cache.
const MOST_LISTED: usize = 4096;
/// The maximum number of changed pages for which a VERSION response also carries the content. This saves the client a FETCH for
/// each.
const MOST_SENT: usize = 8;
/// The value sent as the number of changed pages if the node does not know which pages have changed.
pub(crate) const UNKNOWN: u64 = u64::MAX;

struct Output<'a> {
    room: &'a mut [u8],
    size: usize,
}

impl Output<'_> {
    fn bytes(&mut self, bytes: &[u8]) {
        self.room[self.size..][..bytes.len()].copy_from_slice(bytes);
        self.size += bytes.len();
    }

    fn words(&mut self, words: impl IntoIterator<Item = u64>) {
        for word in words {
            self.bytes(&word.to_le_bytes());
        }
    }

    fn pages(&mut self, record: &Record, numbers: &[u32], index: u64, current: Current) {
        for (number, present) in numbers.iter().zip(current(numbers)) {
            self.bytes(record.page_at(*number, index).or(present).unwrap_or(&[0; PAGE_SIZE]));
        }
    }
}

/// Encodes a VERSION response into `room`: the log position `now` and the pages changed after log index `since` (0 if unknown).
/// Returns the response's size in bytes.
pub(crate) fn describe(record: &Record, since: u64, now: Position, current: Current, room: &mut [u8]) -> usize {
    let mut out = Output { room, size: 0 };
    let changed = (since != 0)
        .then(|| record.changed(since, tunable(MOST_LISTED)))
        .flatten();
    let count = changed.as_ref().map_or(UNKNOWN, |numbers| numbers.len() as u64);
    let numbers = changed.unwrap_or_default();
    let sent = count_to_send(record, &numbers, now.index, current);
    out.words([
        now.lineage,
        now.index,
        now.term,
        record.last_change(now.index),
        count,
        sent as u64,
    ]);
    out.words(numbers.iter().copied().map(u64::from));
    if sent > 0 {
        out.pages(record, &numbers[..sent], now.index, current);
    }
    out.size
}

/// Returns how many of the changed pages `numbers` a VERSION response should include the content of. Pages beyond the database's
/// end at log index `index` are left out, because a version 0.2 client would cache them and keep them even after the database
/// grows again.
fn count_to_send(record: &Record, numbers: &[u32], index: u64, current: Current) -> usize {
    if numbers.len() > tunable(MOST_SENT) {
        return 0;
    }
    // Only a change of page 1 changes the size.
    if numbers.first() != Some(&1) {
        return numbers.len();
    }
    let first = record.page_at(1, index).or_else(|| current(&[1])[0]);
    let size = first.map_or(0, |page| Field::Size.get(page));
    numbers.partition_point(|number| *number <= size)
}

/// Encodes a FETCH response into `room`: `count` pages starting at `first`, as of log index `index`. Returns its size in bytes.
pub(crate) fn fetch(record: &Record, index: u64, first: u32, count: u32, current: Current, room: &mut [u8]) -> usize {
    let mut out = Output { room, size: 0 };
    let numbers: Vec<u32> = (0..count).map(|offset| first + offset).collect();
    out.words([count.into()]);
    out.words(numbers.iter().copied().map(u64::from));
    out.pages(record, &numbers, index, current);
    out.size
}
