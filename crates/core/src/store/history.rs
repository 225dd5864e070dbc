//! Keeps earlier versions of the databases that clients read through the SQLite extension. A client can therefore read a
//! consistent snapshot by naming a Raft log index in its requests.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::image::Name;
use super::tree::Tree;
use crate::pages::PAGE_SIZE;
use crate::variation::random;
use crate::variation::tunable;

/// The maximum number of pages (64 MiB) that are kept in memory so that clients can still read earlier versions of a database.
/// All databases share this maximum. A memory limit may lower it.
const MOST_KEPT: usize = (64 << 20) / PAGE_SIZE;

/// The same maximum for the blocks (256 MiB) that the earlier versions keep in the page file.
const MOST_SLOTS: usize = (256 << 20) / PAGE_SIZE;

/// How long a version that a client may be reading is kept beyond `MOST_KEPT` and `MOST_SLOTS`, after it was replaced or last read.
/// Otherwise one VACUUM of a larger database would end all its reads, however short.
const GRACE: Duration = Duration::from_secs(15);

/// During `GRACE`, a database may exceed the maxima by this multiple of its size, which allows a rewrite and the VACUUM after it.
const COPIES_IN_GRACE: usize = 2;

/// The maximum number of changed pages that are listed for a client. If more have changed, the client drops its whole cache.
pub(super) const MOST_LISTED: usize = 4096;

/// A database that uses less than one of so many parts of the history keeps its versions while another one uses more.
const PARTS: usize = 8;

/// A database that loses so many pages (16 MiB) has *shrunk*. Its larger versions expire early, because its user wants the space.
const SHRUNK_BY: u32 = 4096;

/// How many page changes a record without versions keeps.
const MOST_NOTED: usize = 2 * MOST_LISTED;
/// The same for all such records together (8 MiB).
const MOST_NOTED_IN_ALL: usize = 1 << 19;

/// The change that one log entry made to a database.
pub(super) struct Step {
    pub(super) index: u64,
    pub(super) before: Tree,
    /// `State::version_checksum` of that version.
    pub(super) checksum: u64,
    /// The numbers of the pages that the log entry overwrote or removed by truncation, or None if they are too many to list.
    pub(super) numbers: Option<Vec<u32>>,
    /// The memory, in pages, that it costs to keep the database's previous version (the field `before`).
    pub(super) cost: usize,
    /// The blocks of the page file that it costs.
    pub(super) slots: usize,
    /// When the previous version was replaced or last read.
    pub(super) time: Instant,
}

/// The changes of one database after the log index `oldest`.
pub(super) struct Record {
    /// The random id of this change history. A client may compare two log indexes only if it has received both with the same id.
    pub(super) lineage: u64,
    /// The earliest log index at which the database can still be read.
    pub(super) oldest: u64,
    steps: VecDeque<Step>,
    /// Takes the place of `steps` while only workers have asked: each changed page's log index and number. A worker can leave its
    /// statement to the node, so it needs no earlier versions.
    noted: Option<VecDeque<(u64, u32)>>,
    /// The sums of `cost` and of `slots` over the steps.
    used: (usize, usize),
    /// The log index at which the database last shrank, and when that was or a reader last needed a larger version.
    shrunk_at: Option<(u64, Instant)>,
    /// The largest size since then.
    peak: u32,
}

impl Record {
    /// If the oldest step keeps the space from before the database shrank, returns since when it has done so unread. Until the
    /// next checkpoint, later versions claim those blocks too.
    fn oversized(&self) -> Option<Instant> {
        let (step, (index, time)) = (self.steps.front()?, self.shrunk_at?);
        let size = step.before.size as usize;
        let mut claimed = step.before.claims.iter().map(|claim| claim.0.lock().count());
        (step.index <= index || claimed.any(|slots| slots > size + size / 32 + SHRUNK_BY as usize))
            .then_some(step.time.max(time))
    }

    /// Returns the log indexes at which the database had its oldest version, if that version is entitled to `GRACE`.
    fn in_grace(&self, now: Instant) -> Option<Range<u64>> {
        let (first, last) = (self.steps.front()?, self.steps.back()?);
        let room = COPIES_IN_GRACE * first.before.size.max(last.before.size) as usize;
        let fits = self.used.0 <= tunable(MOST_KEPT) + room && self.used.1 <= MOST_SLOTS + room;
        (fits && now < first.time + GRACE).then_some(self.oldest..first.index)
    }

    fn steps_after(&self, index: u64) -> impl Iterator<Item = &Step> {
        self.steps
            .range(self.steps.partition_point(|step| step.index <= index)..)
    }

    /// Returns the highest log index whose entry may have changed the database.
    pub(super) fn last_change(&self) -> u64 {
        let noted = self.noted.as_ref().and_then(|it| Some(it.back()?.0));
        self.steps
            .back()
            .map(|step| step.index)
            .or(noted)
            .unwrap_or(self.oldest)
    }

    /// Returns the checksum of an earlier version, if that was kept. `index` must be at least `self.oldest`.
    pub(super) fn earlier_checksum(&self, index: u64) -> Option<u64> {
        self.steps_after(index).next().map(|step| step.checksum)
    }

    pub(super) fn keeps_versions(&self) -> bool {
        self.noted.is_none()
    }

    fn noted_after(&self, index: u64) -> impl Iterator<Item = u32> {
        let after = self
            .noted
            .iter()
            .flat_map(move |it| it.range(it.partition_point(|it| it.0 <= index)..));
        after.map(|(_, number)| *number)
    }

    /// Returns true if one of these pages has changed after the log index `index`, and its former content was not kept.
    pub(super) fn has_lost(&self, index: u64, numbers: Range<u32>) -> bool {
        self.noted_after(index).any(|number| numbers.contains(&number))
    }

    /// Adds a step to a record without versions. Returns by how many page changes its room has grown, or None for other records.
    fn note(&mut self, step: &Step) -> Option<usize> {
        let noted = self.noted.as_mut()?;
        let room = noted.capacity();
        let Some(numbers) = &step.numbers else {
            noted.clear();
            self.oldest = step.index;
            return Some(0);
        };
        let surplus = (noted.len() + numbers.len()).saturating_sub(tunable(MOST_NOTED));
        if let Some((index, _)) = noted.drain(..surplus.min(noted.len())).next_back() {
            self.oldest = self.oldest.max(index);
        }
        noted.extend(numbers.iter().map(|number| (step.index, *number)));
        Some(noted.capacity() - room)
    }

    /// Empties a record without versions. Only the workers that have missed a change lose their pages.
    fn drop_noted(&mut self) {
        if !self.keeps_versions() {
            (self.oldest, self.noted) = (self.last_change(), Some(VecDeque::new()));
        }
    }

    /// Returns the numbers of the pages that were overwritten or truncated after the log index `since`, in ascending order.
    /// Returns None if there are too many.
    pub(super) fn changed(&self, since: u64) -> Option<Vec<u32>> {
        let mut numbers: BTreeSet<u32> = self.noted_after(since).collect();
        for step in self.steps_after(since) {
            numbers.extend(step.numbers.as_ref()?);
            if numbers.len() > tunable(MOST_LISTED) {
                return None;
            }
        }
        (numbers.len() <= tunable(MOST_LISTED)).then(|| numbers.into_iter().collect())
    }

    /// Returns the database's pages as of log index `index`, which must be at least `self.oldest`. Returns None if the database
    /// has not changed after `index`, in which case the current pages apply.
    pub(super) fn read_at(&mut self, index: u64) -> Option<Tree> {
        let at = self.steps.partition_point(|step| step.index <= index);
        let step = self.steps.get_mut(at)?;
        step.time = Instant::now();
        Some(step.before.clone())
    }
}

#[derive(Default)]
pub(super) struct History {
    records: HashMap<Name, Record>,
    /// The database name of each recorded change (`Step`), oldest first. Changes are evicted in this order, so that the old
    /// changes of an idle database go before the recent changes of a busy one.
    order: VecDeque<Name>,
    /// The last database whose change has left it with more than its part.
    large: Option<Name>,
    /// The large databases whose oldest version is in its `GRACE`. Their versions do not count against those of the others.
    spared: Vec<Name>,
    /// The pages that the memory limit left for earlier versions at the last change. This maximum has no grace.
    allowed: usize,
    /// The total memory, in pages, that is used to keep earlier versions of the databases.
    pub(super) kept: usize,
    slots: usize,
    /// The room for page changes that the records without versions have taken since all were emptied.
    noted: usize,
}

impl History {
    /// Returns the change history of a database. If there is none, or if it lacks the versions that the caller needs, it starts after
    /// log index `applied`.
    pub(super) fn open(&mut self, database: &Name, applied: u64, needs_versions: bool) -> &Record {
        let record = self.records.entry(Arc::clone(database)).or_insert_with(|| Record {
            lineage: random().max(1),
            oldest: applied,
            steps: VecDeque::new(),
            noted: Some(VecDeque::new()),
            used: (0, 0),
            shrunk_at: None,
            peak: 0,
        });
        if record.noted.take_if(|_| needs_versions).is_some() {
            record.oldest = applied;
        }
        record
    }

    pub(super) fn get(&self, database: &[u8]) -> Option<&Record> {
        self.records.get(database)
    }

    pub(super) fn get_mut(&mut self, database: &[u8]) -> Option<&mut Record> {
        self.records.get_mut(database)
    }

    pub(super) fn forget(&mut self, database: &[u8]) {
        self.drop_steps(database);
        self.records.remove(database);
    }

    fn drop_steps(&mut self, database: &[u8]) {
        if let Some(record) = self.records.get_mut(database) {
            for step in record.steps.drain(..) {
                self.kept -= step.cost;
                self.slots -= step.slots;
            }
            record.used = (0, 0);
            self.order.retain(|other| **other != *database);
        }
    }

    /// Records a change; `trim` has to follow. `allowance` is an additional cap in bytes. `has_readers` is true if a client may be
    /// reading the database.
    pub(super) fn add(&mut self, database: &Name, step: Step, allowance: Option<u64>, has_readers: bool) {
        if let Some(grown) = self.records.get_mut(database).and_then(|record| record.note(&step)) {
            self.noted += grown;
            if self.noted > tunable(MOST_NOTED_IN_ALL) {
                self.noted = 0;
                self.records.values_mut().for_each(Record::drop_noted);
            }
            return;
        }
        self.allowed = allowance.map_or(usize::MAX, |bytes| bytes as usize / PAGE_SIZE);
        let is_too_large = step.cost > self.allowed || (!has_readers && self.exceeds((step.cost, step.slots)));
        if is_too_large {
            self.drop_steps(database);
        }
        let Some(record) = self.records.get_mut(database) else {
            return;
        };
        if is_too_large {
            record.oldest = step.index;
            return;
        }
        self.kept += step.cost;
        self.slots += step.slots;
        record.used = (record.used.0 + step.cost, record.used.1 + step.slots);
        record.steps.push_back(step);
        self.order.push_back(Arc::clone(database));
        if self.is_large(database) {
            self.large = Some(Arc::clone(database));
        }
    }

    /// Evicts the oldest changes while the history is too large. `is_read` says whether a client may be reading a database as of
    /// one of some log indexes. Returns true if a grace has begun, at whose end `trim` has to be called again.
    pub(super) fn trim(&mut self, now: impl FnOnce() -> Instant, is_read: impl Fn(&[u8], Range<u64>) -> bool) -> bool {
        if !self.exceeds((self.kept, self.slots)) {
            self.spared.clear();
            return false;
        }
        let now = now();
        let has_grace = |history: &Self, name: &Name| {
            let indexes = history.records.get(name).and_then(|it| it.in_grace(now));
            history.kept <= history.allowed && indexes.is_some_and(|it| is_read(name, it))
        };
        let mut spared = std::mem::take(&mut self.spared);
        spared.retain(|name| has_grace(self, name));
        let known = spared.len();
        while self.exceeds(self.used_without(&spared))
            && let Some(oldest) = self.order.front()
        {
            let is_flooded = |name| self.is_large(name) && !spared.contains(name);
            // A flood of writes to one database must not end the open reads of the others.
            if spared.contains(oldest) || (!self.is_large(oldest) && self.large.as_ref().is_some_and(is_flooded)) {
                self.order.rotate_left(1);
            } else if self.is_large(oldest) && has_grace(self, oldest) {
                spared.push(Arc::clone(oldest));
            } else {
                self.evict_oldest();
            }
        }
        self.spared = spared;
        self.spared.len() > known
    }

    pub(super) fn next_end_of_grace(&self) -> Option<Instant> {
        let oldest = |name| self.records.get(name)?.steps.front();
        self.spared.iter().filter_map(oldest).map(|it| it.time + GRACE).min()
    }

    fn used_without(&self, databases: &[Name]) -> (usize, usize) {
        let records = databases.iter().filter_map(|name| self.records.get(name));
        records.fold((self.kept, self.slots), |(kept, slots), it| {
            (kept - it.used.0, slots - it.used.1)
        })
    }

    fn exceeds(&self, (kept, slots): (usize, usize)) -> bool {
        kept > tunable(MOST_KEPT).min(self.allowed) || slots > MOST_SLOTS
    }

    fn is_large(&self, database: &Name) -> bool {
        let record = self.records.get(database);
        record.is_some_and(|it| self.exceeds((it.used.0 * PARTS, it.used.1 * PARTS)))
    }

    /// Evicts the oldest versions that nobody has read for the time `age` before `now`.
    pub(super) fn expire(&mut self, age: Duration, now: Instant) {
        while self
            .oldest()
            .is_some_and(|oldest| now.saturating_duration_since(oldest.time) >= age)
        {
            self.evict_oldest();
        }
    }

    /// Records a database's sizes before and after the entry `index`. Returns true if it has shrunk.
    pub(super) fn note_sizes(&mut self, database: &[u8], index: u64, before: u32, after: u32) -> bool {
        let Some(record) = self.records.get_mut(database) else {
            return false;
        };
        record.peak = record.peak.max(before);
        let has_shrunk = record.peak.saturating_sub(after) >= SHRUNK_BY;
        if has_shrunk {
            (record.shrunk_at, record.peak) = (Some((index, Instant::now())), after);
        }
        has_shrunk
    }

    /// Like `expire`, for the oversized versions only. `is_read` says whether a client may be reading a database as it was before a
    /// log index.
    pub(super) fn expire_oversized(&mut self, age: Duration, now: Instant, is_read: impl Fn(&[u8], u64) -> bool) {
        let is_due = |record: &Record| record.oversized().is_some_and(|since| since + age <= now);
        while let Some(name) = self
            .records
            .iter()
            .find_map(|(name, it)| is_due(it).then(|| Arc::clone(name)))
        {
            let mut evicted = 0_usize;
            while let Some(record) = self.records.get_mut(&name).filter(|record| is_due(record)) {
                if record.steps.front().is_some_and(|step| is_read(&name, step.index)) {
                    record.shrunk_at = record.shrunk_at.map(|(index, _)| (index, now));
                    break;
                }
                self.evict_from(&name);
                evicted += 1;
            }
            self.order.retain(|other| {
                let is_evicted = evicted > 0 && *other == name;
                evicted -= usize::from(is_evicted);
                !is_evicted
            });
        }
    }

    pub(super) fn oversized_since(&self) -> Option<Instant> {
        self.records.values().filter_map(Record::oversized).min()
    }

    fn oldest(&self) -> Option<&Step> {
        self.records.get(self.order.front()?)?.steps.front()
    }

    fn evict_oldest(&mut self) {
        if let Some(name) = self.order.pop_front() {
            self.evict_from(&name);
        }
    }

    /// The caller updates `order`.
    fn evict_from(&mut self, database: &[u8]) {
        if let Some(record) = self.records.get_mut(database)
            && let Some(step) = record.steps.pop_front()
        {
            record.oldest = step.index;
            record.used = (record.used.0 - step.cost, record.used.1 - step.slots);
            self.kept -= step.cost;
            self.slots -= step.slots;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: usize = 3 * MOST_KEPT;

    fn add(history: &mut History, name: &[u8], index: u64, cost: usize) {
        add_while_read(history, name, index, cost, None, 0);
    }

    /// A client reads the database "read" as of the index `read`.
    fn add_while_read(history: &mut History, name: &[u8], index: u64, cost: usize, limit: Option<u64>, read: u64) {
        let before = Tree {
            size: SIZE as u32,
            ..Tree::default()
        };
        let step = Step {
            index,
            before,
            checksum: 1,
            numbers: Some(vec![2, 1]),
            cost,
            slots: 0,
            time: Instant::now(),
        };
        history.open(&name.into(), 1, true);
        history.add(&name.into(), step, limit, name == b"read");
        history.trim(Instant::now, |name, at| name == b"read" && at.contains(&read));
    }

    fn oldest(history: &History, name: &[u8]) -> u64 {
        history.get(name).unwrap().oldest
    }

    #[test]
    fn a_record_for_workers_lists_the_changed_pages_and_keeps_none() {
        let (mut history, name) = (History::default(), Name::from(&b"app"[..]));
        let lineage = history.open(&name, 1, false).lineage;
        let last = MOST_NOTED as u64;
        for index in 2..=last {
            let step = Step {
                index,
                before: Tree::default(),
                checksum: 1,
                numbers: Some(vec![1, index as u32]),
                cost: 2,
                slots: 2,
                time: Instant::now(),
            };
            history.add(&name, step, None, false);
        }
        assert_eq!((history.kept, history.slots), (0, 0));
        let (record, page) = (history.open(&name, last, false), last as u32);
        assert_eq!((record.oldest, record.last_change()), (last / 2, last));
        assert_eq!(record.changed(last - 2), Some(vec![1, page - 1, page]));
        assert!(record.has_lost(last - 1, page..page + 1) && !record.has_lost(last - 1, 2..page));

        let record = history.open(&name, last, true);
        assert_eq!(
            (record.lineage, record.oldest, record.keeps_versions()),
            (lineage, last, true)
        );
        assert!(history.open(&name, last, false).keeps_versions());
    }

    #[test]
    fn the_records_for_workers_share_one_limit() {
        let mut history = History::default();
        for index in 2..500 {
            let name = Name::from(index.to_string().as_bytes());
            history.open(&name, 1, false);
            let step = Step {
                index,
                before: Tree::default(),
                checksum: 1,
                numbers: Some((1..=MOST_LISTED as u32).collect()),
                cost: 0,
                slots: 0,
                time: Instant::now(),
            };
            history.add(&name, step, None, false);
            assert_eq!(history.get(&name).unwrap().last_change(), index);
            let room = history
                .records
                .values()
                .flat_map(|it| &it.noted)
                .map(VecDeque::capacity);
            assert!(room.sum::<usize>() <= MOST_NOTED_IN_ALL);
        }
        assert_eq!((oldest(&history, b"2"), oldest(&history, b"499")), (2, 1));
    }

    #[test]
    fn a_version_that_is_read_outlasts_a_rewrite_until_its_grace_ends() {
        let mut history = History::default();
        add(&mut history, b"quiet", 2, 1);
        add(&mut history, b"read", 3, 1);
        add_while_read(&mut history, b"read", 4, SIZE, None, 3);
        add_while_read(&mut history, b"quiet", 5, 1, None, 3);
        assert_eq!([oldest(&history, b"quiet"), oldest(&history, b"read")], [1, 3]);
        let end = history.next_end_of_grace().unwrap();
        history.trim(|| end, |_, _| true);
        assert_eq!([oldest(&history, b"quiet"), oldest(&history, b"read")], [1, 4]);
        assert_eq!((history.kept, history.next_end_of_grace()), (2, None));
    }

    #[test]
    fn a_grace_stays_within_two_copies_and_the_memory_limit() {
        for (limit, most) in [(None, MOST_KEPT + 2 * SIZE), (Some((SIZE * PAGE_SIZE) as u64), SIZE)] {
            let mut history = History::default();
            for index in 2..200 {
                add_while_read(&mut history, b"read", index, 1000, limit, 1);
                add_while_read(&mut history, b"busy", index, 1, limit, 1);
                assert!(history.kept <= most + 200);
                assert_eq!(oldest(&history, b"read") == 1, (index as usize - 1) * 1000 <= most);
            }
            assert!(history.kept <= MOST_KEPT);
        }
    }

    #[test]
    fn many_changes_of_few_pages_are_listed() {
        let mut history = History::default();
        (2..5000).for_each(|index| add(&mut history, b"a", index, 2));
        assert_eq!(history.get(b"a").unwrap().changed(1), Some(vec![1, 2]));
    }

    #[test]
    fn a_busy_database_does_not_evict_the_versions_of_a_quiet_one() {
        let mut history = History::default();
        for index in 1..1000 {
            add(&mut history, b"quiet", 2 * index, 1);
            add(&mut history, b"busy", 2 * index + 1, 100);
            assert!(history.kept <= MOST_KEPT);
        }
        assert_eq!(history.get(b"quiet").unwrap().oldest, 1);
    }
}
