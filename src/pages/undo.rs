//! Keeps old versions of changed pages, so that a reader's snapshot is just a log index and needs no lock.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use super::{Field, PAGE_SIZE, Page};
use crate::limits::tunable;
use crate::net::fork;

/// The maximum number of old page versions that a node keeps across all databases (64 MiB). A memory limit may lower it.
const MOST_KEPT: usize = (64 << 20) / PAGE_SIZE;

/// A callback that returns the current content of the given page numbers, which must be ascending. A missing page is None.
pub(crate) type Current<'a, 'b> = &'b dyn Fn(&[u32]) -> Vec<Option<&'a Page>>;

/// The undo log of one database: the previous content of each page changed after the Raft log index `oldest`.
pub(crate) struct Record {
    /// The random id of this record. Log indexes reported with the same id belong to the same Raft log.
    pub(crate) lineage: u64,
    /// The earliest Raft log index at which the database can still be read.
    pub(crate) oldest: u64,
    /// (Raft log index, page number) of each change, oldest first.
    changes: VecDeque<(u64, u32)>,
    /// Maps a page number to (Raft log index, previous content) of each change to that page, oldest first.
    before: HashMap<u32, VecDeque<(u64, Box<Page>)>>,
}

impl Record {
    fn new(lineage: u64, oldest: u64) -> Self {
        Self {
            lineage,
            oldest,
            changes: VecDeque::new(),
            before: HashMap::new(),
        }
    }

    /// Returns the highest Raft log index, up to `applied`, whose entry may have changed the database.
    pub(crate) fn last_change(&self, applied: u64) -> u64 {
        let last = self.changes.iter().rev().find(|(index, _)| *index <= applied);
        last.map_or(self.oldest, |(index, _)| *index)
    }

    /// Returns the sorted numbers of the pages overwritten or truncated after log index `since`, or None if there were more than
    /// `most` changes. Newly appended pages are not listed.
    pub(crate) fn changed(&self, since: u64, most: usize) -> Option<Vec<u32>> {
        let first = self.changes.partition_point(|(index, _)| *index <= since);
        if self.changes.len() - first > most {
            return None;
        }
        let mut numbers: Vec<u32> = self.changes.range(first..).map(|(_, number)| *number).collect();
        numbers.sort_unstable();
        numbers.dedup();
        Some(numbers)
    }

    /// Returns the content of page `number` as of log index `index`, or None if the page has not changed since.
    pub(crate) fn page_at(&self, number: u32, index: u64) -> Option<&Page> {
        let contents = self.before.get(&number)?;
        let (_, page) = contents.get(contents.partition_point(|(changed, _)| *changed <= index))?;
        Some(page)
    }

    fn drop_oldest(&mut self) -> Option<Box<Page>> {
        let (index, number) = self.changes.pop_front()?;
        self.oldest = index;
        let contents = self.before.get_mut(&number)?;
        let (_, page) = contents.pop_front()?;
        if contents.is_empty() {
            self.before.remove(&number);
        }
        Some(page)
    }
}

/// The undo records of all databases of one node.
#[derive(Default)]
pub(crate) struct Undo {
    /// The undo records, keyed by database name.
    records: HashMap<Arc<[u8]>, Record>,
    /// The database name of each saved page, oldest first. Eviction follows this order across all databases, so that idle
    /// databases cannot crowd out a busy one.
    order: VecDeque<Arc<[u8]>>,
    /// The byte budget for saved pages under the node's memory limit, or None without a limit.
    allowance: Option<u64>,
}

impl Undo {
    /// Sets the byte budget for saved pages. Excess pages are evicted when pages are next saved.
    pub(crate) fn set_allowance(&mut self, bytes: Option<u64>) {
        self.allowance = bytes;
    }

    fn most_pages(&self) -> usize {
        let allowed = self.allowance.and_then(|bytes| usize::try_from(bytes).ok());
        tunable(MOST_KEPT).min(allowed.unwrap_or(usize::MAX) / PAGE_SIZE)
    }

    /// Returns a database's undo record. If there is none, creates one that starts after index `applied`.
    pub(crate) fn open(&mut self, database: &[u8], applied: u64) -> Option<&Record> {
        if !self.records.contains_key(database) {
            let record = Record::new(fork::random().max(1), applied);
            self.records.insert(database.into(), record);
        }
        self.get(database)
    }

    pub(crate) fn get(&self, database: &[u8]) -> Option<&Record> {
        self.records.get(database)
    }

    /// Discards the undo record of one database, or of all databases if `database` is None.
    pub(crate) fn forget(&mut self, database: Option<&[u8]>) {
        match database {
            Some(database) => drop(self.remove(database)),
            None => *self = Self::default(),
        }
    }

    fn remove(&mut self, database: &[u8]) -> Option<(Arc<[u8]>, Record)> {
        let (name, record) = self.records.remove_entry(database)?;
        self.order.retain(|other| !Arc::ptr_eq(other, &name));
        Some((name, record))
    }

    /// Saves the current content of the pages that the log entry at `index` is about to overwrite (`written`) or truncate.
    /// `first` is the new page 1, if the entry writes it.
    pub(crate) fn keep(
        &mut self,
        database: &[u8],
        index: u64,
        written: &[u64],
        first: Option<&Page>,
        current: Current,
    ) {
        let Some(record) = self.records.get(database) else {
            return;
        };
        // An entry with several transactions comes once with all pages, and then without any. An attempt may be repeated.
        if record.changes.back().is_some_and(|(last, _)| *last == index) || record.oldest == index {
            return;
        }
        if written.is_empty() {
            return self.forget(Some(database));
        }
        let mut numbers: Vec<u32> = written.iter().map(|number| *number as u32).collect();
        if let Some(first) = first {
            // A new page has no earlier content, and a page that is cut off may come back with another one.
            let old_size = current(&[1])[0].map_or(0, |page| Field::Size.get(page)).max(1);
            numbers.retain(|number| *number <= old_size);
            let size = Field::Size.get(first);
            numbers.extend((size..old_size).map(|number| number + 1).take(MOST_KEPT + 1));
        }
        numbers.sort_unstable();
        numbers.dedup();
        if numbers.len() > self.most_pages() || self.add(database, index, &numbers, &current(&numbers)).is_none() {
            self.restart(database, index);
        }
    }

    /// Adds copies of `pages` to the record and drops the oldest copies beyond the limit. Returns None if memory is short.
    fn add(&mut self, database: &[u8], index: u64, numbers: &[u32], pages: &[Option<&Page>]) -> Option<()> {
        let mut unused = Vec::new();
        for _ in self.most_pages()..self.order.len() + numbers.len() {
            let oldest = self.order.pop_front()?;
            unused.push(self.records.get_mut(&oldest)?.drop_oldest()?);
        }
        let name = Arc::clone(self.records.get_key_value(database)?.0);
        let record = self.records.get_mut(database)?;
        self.order.try_reserve(numbers.len()).ok()?;
        record.changes.try_reserve(numbers.len()).ok()?;
        record.before.try_reserve(numbers.len()).ok()?;
        for (number, page) in numbers.iter().zip(pages) {
            let mut copy = unused.pop().or_else(super::new_page)?;
            *copy = *page.unwrap_or(&[0; PAGE_SIZE]);
            self.order.push_back(Arc::clone(&name));
            record.changes.push_back((index, *number));
            record.before.entry(*number).or_default().push_back((index, copy));
        }
        Some(())
    }

    /// Empties a database's record, so that the earliest readable log index becomes `index`.
    fn restart(&mut self, database: &[u8], index: u64) {
        if let Some((name, record)) = self.remove(database) {
            self.records.insert(name, Record::new(record.lineage, index));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates the log entry `index`: resizes `pages` to `size`, and fills the pages numbered in `written` with the byte
    /// `index`.
    fn apply(undo: &mut Undo, pages: &mut Vec<Page>, index: u64, size: usize, mut written: Vec<u64>) {
        written.extend(pages.len() as u64 + 1..=size as u64);
        let mut first = [index as u8; PAGE_SIZE];
        Field::Size.set(&mut first, size as u32);
        let first = (size != pages.len()).then_some(first);
        written.extend(first.map(|_| 1));
        let current = |numbers: &[u32]| numbers.iter().map(|number| pages.get(*number as usize - 1)).collect();
        undo.keep(b"a", index, &written, first.as_ref(), &current);
        undo.keep(b"a", index, &[], None, &current);
        pages.resize(size, [0; PAGE_SIZE]);
        for number in written {
            pages[number as usize - 1] = first.filter(|_| number == 1).unwrap_or([index as u8; PAGE_SIZE]);
        }
    }

    #[test]
    fn every_earlier_state_can_be_read() {
        let (mut undo, mut seed, mut states) = (Undo::default(), 1_u64, vec![Vec::new()]);
        let mut below = |limit: usize| {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (seed >> 33) as usize % limit
        };
        undo.open(b"a", 0);
        for index in 1..200 {
            let mut pages = states[index - 1].clone();
            let size = if index == 1 || below(3) == 0 {
                2 + below(20)
            } else {
                pages.len()
            };
            let written = (0..3).map(|_| 2 + below(size - 1) as u64).collect();
            apply(&mut undo, &mut pages, index as u64, size, written);
            states.push(pages);
        }
        let (record, last) = (undo.get(b"a").unwrap(), &states[199]);
        for (index, state) in states.iter().enumerate() {
            let changed = record.changed(index as u64, usize::MAX).unwrap();
            for (at, page) in state.iter().enumerate() {
                let found = record.page_at(at as u32 + 1, index as u64);
                assert_eq!(found.or(last.get(at)), Some(page));
                assert_eq!(found.is_some(), changed.contains(&(at as u32 + 1)));
            }
        }
    }

    #[test]
    fn the_oldest_states_are_given_up_at_the_limit() {
        let (mut undo, mut pages) = (Undo::default(), Vec::new());
        apply(&mut undo, &mut pages, 1, MOST_KEPT + 2, Vec::new());
        undo.open(b"a", 1);
        for (index, last, oldest) in [
            (2, MOST_KEPT / 2, 1),
            (3, MOST_KEPT / 2, 1),
            (4, 9, 2),
            (5, MOST_KEPT + 2, 5),
        ] {
            apply(&mut undo, &mut pages, index, MOST_KEPT + 2, (2..=last as u64).collect());
            let record = undo.get(b"a").unwrap();
            assert!(record.changes.len() <= MOST_KEPT);
            assert_eq!((record.oldest, record.last_change(index)), (oldest, index));
        }
    }

    #[test]
    fn idle_databases_do_not_shorten_the_record_of_a_busy_one() {
        let (mut undo, half) = (Undo::default(), (2..2 + MOST_KEPT as u64 / 2).collect::<Vec<_>>());
        let current = |numbers: &[u32]| vec![None; numbers.len()];
        for (index, database) in (1..).zip([b"x", b"y", b"z", b"a", b"a"]) {
            undo.open(database, 0);
            undo.keep(database, index, &half, None, &current);
            undo.forget(Some(b"y"));
        }
        let oldest = [b"x", b"z", b"a"].map(|database| undo.get(database).unwrap().oldest);
        assert_eq!((oldest, undo.order.len()), ([1, 3, 0], MOST_KEPT));
    }
}
