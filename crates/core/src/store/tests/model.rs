//! Defines the reference model for the store's tests: a log with a full copy of all databases after each entry. The model
//! represents the content of a page by a single number.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use crate::pages::{EmptyDatabase, FRAMES, Field, PAGE_SIZE, Page};
use crate::store::words::Words;
use crate::store::{command, node};

pub(super) const NAMES: [&[u8]; 3] = [b"a", b"accounts", b"third.db"];

thread_local! {
    static RANDOM: Cell<u64> = const { Cell::new(0) };
    static EVENTS: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
}

pub(super) fn seed_random(seed: u64) {
    RANDOM.set(seed.wrapping_mul(0x2545_f491_4f6c_dd1d));
}

/// `SplitMix64`, with whose sequence the default seeds reach all the events that the tests expect.
pub(super) fn below(limit: usize) -> usize {
    RANDOM.set(RANDOM.get().wrapping_add(0x9e37_79b9_7f4a_7c15));
    let mixed = (RANDOM.get() ^ RANDOM.get() >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    ((mixed ^ mixed >> 31) % limit as u64) as usize
}

pub(super) fn chance(percent: usize) -> bool {
    below(100) < percent
}

pub(super) fn one_of<T: Clone>(items: &[T]) -> T {
    items[below(items.len())].clone()
}

pub(super) fn note(event: &'static str) {
    EVENTS.with_borrow_mut(|events| events.push(event));
}

pub(super) fn take_events() -> Vec<&'static str> {
    EVENTS.take()
}

/// A number that stands for a page's content. 0 means all zeros. For page 1, the low 32 bits are the database's page count.
pub(super) type Stamp = u64;

/// The content of one database, with one number (`Stamp`) standing for each page's bytes. Empty if the database does not exist.
pub(super) type Stamps = Rc<Vec<Stamp>>;

pub(super) fn page_of(number: u32, stamp: Stamp) -> Page {
    let mut page = [0; PAGE_SIZE];
    if number == 1 {
        page = EmptyDatabase::new(1).first_page(2);
        Field::Size.set(&mut page, stamp as u32);
    }
    page[PAGE_SIZE - 8..].copy_from_slice(&stamp.to_le_bytes());
    page
}

/// Returns the number (`Stamp`) from which `page_of` generated this test page. Panics if the page's other bytes do not match.
#[track_caller]
pub(super) fn stamp_of(number: u32, page: &Page) -> Stamp {
    let stamp = u64::from_le_bytes(*page.last_chunk().unwrap());
    assert!(
        *page == page_of(number, stamp),
        "page {number} was never written like this"
    );
    stamp
}

#[track_caller]
pub(super) fn assert_same(found: &[Stamp], expected: &[Stamp], what: &str) {
    assert_eq!(found.len(), expected.len(), "the size of {what}");
    let wrong = found
        .iter()
        .zip(expected)
        .position(|(found, expected)| found != expected);
    assert_eq!(wrong.map(|at| at + 1), None, "a page of {what} is wrong");
}

/// The pages that a transaction writes, in their order.
#[derive(Clone, Default)]
pub(super) struct Writes(pub(super) Vec<(u32, Stamp)>);

impl Writes {
    /// Generates about `count` random page writes, and sometimes resizes the database to one of `sizes`. With `leaves_holes`,
    /// some added pages may stay unwritten.
    pub(super) fn draw(before: &[Stamp], sizes: &[u32], count: usize, leaves_holes: bool) -> Self {
        let old = before.len() as u32;
        let size = match below(10) {
            0 | 1 => one_of(sizes),
            2 => (old + below(7) as u32).saturating_sub(3).max(1),
            _ => old.max(1),
        };
        let mut numbers: Vec<u32> = (0..count).map(|_| 1 + below(size as usize) as u32).collect();
        if size != old {
            // SQLite may also have written a page before it cuts it off.
            numbers.extend([1, size, old.max(1)]);
        }
        let density = if leaves_holes { one_of(&[0, 3, 100]) } else { 100 };
        numbers
            .extend((old + 1..=size).filter(|number| chance(density) && (*number < 300 || !leaves_holes || chance(5))));
        let at = below(numbers.len());
        numbers.rotate_left(at);
        // Few values, so that pages often return to an earlier content.
        let stamp = |number| match (number, one_of(&[3, 1 << 30])) {
            (1, values) => (below(values) as u64) << 32 | u64::from(size),
            (_, values) => below(values) as u64,
        };
        Self(numbers.into_iter().map(|number| (number, stamp(number))).collect())
    }

    pub(super) fn deletion() -> Self {
        Self(vec![(1, 0)])
    }

    pub(super) fn after(&self, before: &[Stamp]) -> Stamps {
        let first = self.0.iter().rfind(|(number, _)| *number == 1);
        let mut stamps = before.to_vec();
        stamps.resize(first.map_or(before.len(), |(_, stamp)| *stamp as u32 as usize), 0);
        for (number, stamp) in &self.0 {
            if let Some(place) = stamps.get_mut(*number as usize - 1) {
                *place = *stamp;
            }
        }
        Rc::new(stamps)
    }

    pub(super) fn sealed(&self, database: usize) -> Vec<u8> {
        let mut entry = self.encode(database);
        let hashes = self
            .0
            .iter()
            .map(|(number, stamp)| node::hash(*number, &page_of(*number, *stamp)));
        command::seal(&mut entry, |_| hashes.fold(0, u64::wrapping_add)).unwrap();
        entry
    }

    /// Encodes the writes as a FRAMES log entry for this database, as go-dqlite does.
    pub(super) fn encode(&self, database: usize) -> Vec<u8> {
        let mut out = Words([&[1, FRAMES, 0, 0, 0, 0, 0, 0], NAMES[database], &[0]].concat());
        out.0.resize(out.0.len().next_multiple_of(8), 0);
        out.words([0, 1 << 32, self.0.len() as u64 | (PAGE_SIZE as u64) << 32]);
        out.words(self.0.iter().map(|(number, _)| u64::from(*number)));
        self.0
            .iter()
            .for_each(|(number, stamp)| out.0.extend_from_slice(&page_of(*number, *stamp)));
        out.0
    }
}

#[derive(Default)]
pub(super) struct Entry {
    pub(super) term: u64,
    /// The encoded entry. Empty for an entry that the store does not handle.
    pub(super) bytes: Vec<u8>,
    pub(super) after: [Stamps; NAMES.len()],
}

pub(super) struct Log {
    /// The entries by log index. Entry 0 is a placeholder for the empty log.
    pub(super) entries: Vec<Entry>,
    pub(super) term: u64,
    /// The expected checksum for each log index, as reported by the first member that reached it.
    checksums: RefCell<BTreeMap<u64, u64>>,
}

impl Log {
    pub(super) fn new() -> Self {
        Self {
            entries: vec![Entry::default()],
            term: 1,
            checksums: RefCell::default(),
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.entries.len() as u64 - 1
    }

    pub(super) fn at(&self, index: u64) -> &Entry {
        &self.entries[index as usize]
    }

    pub(super) fn newest(&self, database: usize) -> Stamps {
        Rc::clone(&self.at(self.last()).after[database])
    }

    pub(super) fn append(&mut self, bytes: Vec<u8>, change: Option<(usize, Stamps)>) {
        let (term, mut after) = (self.term, self.at(self.last()).after.clone());
        if let Some((database, stamps)) = change {
            after[database] = stamps;
        }
        self.entries.push(Entry { term, bytes, after });
    }

    pub(super) fn commit(&mut self, database: usize, writes: &Writes) {
        self.append(
            writes.encode(database),
            Some((database, writes.after(&self.newest(database)))),
        );
    }

    #[track_caller]
    pub(super) fn check_checksum(&self, index: u64, checksum: u64) {
        let first = *self.checksums.borrow_mut().entry(index).or_insert(checksum);
        assert_eq!(checksum, first, "members have different checksums at entry {index}");
    }
}
