//! Keeps earlier versions of the databases that clients read through the SQLite extension. A client can therefore read a
//! consistent snapshot by naming a Raft log index in its requests.
//!
//! All recent versions are kept, because a reader's connection may not have told this node its version. Of the older ones,
//! `merging` keeps those that a connection has asked for.

mod merging;

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use self::merging::Merged;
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

/// This many quarters of the history are reserved for recent steps. Merged steps could otherwise fill it, because an idle
/// connection looks like a reader.
const RECENT_QUARTERS: usize = 1;

/// A database that loses so many pages (16 MiB) has *shrunk*. Its larger versions expire early, because its user wants the space.
const SHRUNK_BY: u32 = 4096;

/// How many page changes a record without versions keeps.
const MOST_NOTED: usize = 2 * MOST_LISTED;
/// The same for all such records together (8 MiB).
const MOST_NOTED_IN_ALL: usize = 1 << 19;

/// The limit that has ended a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Loss {
    Memory,
    MemoryLimit,
    Disk,
    Age,
}

impl Loss {
    const ALL: [Self; 4] = [Self::Memory, Self::MemoryLimit, Self::Disk, Self::Age];
}

/// The change that one log entry made to a database, or several if it has a `Merged`.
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
    /// `merged[i]` belongs to `steps[i]`. Only the oldest steps have an entry.
    merged: VecDeque<Merged>,
    /// The part of `used` that those steps take.
    used_by_merged: (usize, usize),
    /// Counts the calls of `thin_out`, each of which checks another merged step.
    turn: usize,
    /// For each `Loss`, the log index below which it has last ended a version.
    lost_below: [u64; Loss::ALL.len()],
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
        (self.indexes_of(0).end <= index || claimed.any(|slots| slots > size + size / 32 + SHRUNK_BY as usize))
            .then_some(step.time.max(time))
    }

    /// Returns the log indexes at which the database had its oldest version, if that version is entitled to `GRACE`.
    fn in_grace(&self, now: Instant) -> Option<Range<u64>> {
        let (first, last) = (self.steps.front()?, self.steps.back()?);
        let room = COPIES_IN_GRACE * first.before.size.max(last.before.size) as usize;
        let fits = self.used.0 <= tunable(MOST_KEPT) + room && self.used.1 <= MOST_SLOTS + room;
        (fits && now < first.time + GRACE).then(|| self.indexes_of(0))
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
        let step = self.steps_after(index).next()?;
        (!self.has_skipped(index)).then_some(step.checksum)
    }

    /// Returns the limit that has ended the version at `index`, or None if no limit has.
    pub(super) fn loss_of(&self, index: u64) -> Option<Loss> {
        let below = |loss: &Loss| self.lost_below[*loss as usize];
        let later = Loss::ALL.into_iter().filter(|loss| index < below(loss));
        later
            .min_by_key(below)
            .filter(|_| index < self.oldest || self.has_skipped(index))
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
        self.has_skipped(index) || self.noted_after(index).any(|number| numbers.contains(&number))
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

    /// Returns the database's pages as of log index `index`, which must be at least `self.oldest`, and not `has_lost`. Returns
    /// None if the database has not changed after `index`, in which case the current pages apply.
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
    /// Returns the change history of a database. If there is none, or if it lacks the versions that the caller needs, it starts
    /// after log index `applied`.
    pub(super) fn open(&mut self, database: &Name, applied: u64, needs_versions: bool) -> &Record {
        let record = self.records.entry(Arc::clone(database)).or_insert_with(|| Record {
            lineage: random().max(1),
            oldest: applied,
            steps: VecDeque::new(),
            merged: VecDeque::new(),
            used_by_merged: (0, 0),
            turn: 0,
            lost_below: Default::default(),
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
            record.merged.clear();
            (record.used, record.used_by_merged) = ((0, 0), (0, 0));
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
        let loss = self.loss_at((step.cost, step.slots));
        let Some(record) = self.records.get_mut(database) else {
            return;
        };
        if is_too_large {
            (record.oldest, record.lost_below[loss as usize]) = (step.index, step.index);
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

    /// Merges or evicts the oldest changes while the history is too large. `is_read` says whether a client may be reading a
    /// database as of one of some log indexes. Returns true if a grace has begun, at whose end `trim` has to be called again.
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
        let known = std::mem::take(&mut self.spared);
        let stays = |name: &&Name| has_grace(self, name) && !self.has_many_recent(name);
        let mut spared: Vec<Name> = known.iter().filter(stays).cloned().collect();
        while self.exceeds(self.used_without(&spared))
            && let Some(oldest) = &self.order.front().cloned()
        {
            let loss = self.loss_at((self.kept, self.slots));
            let is_flooded = |name| self.is_large(name) && !spared.contains(name);
            // A flood of writes to one database must not end the open reads of the others.
            if spared.contains(oldest) || (!self.is_large(oldest) && self.large.as_ref().is_some_and(is_flooded)) {
                self.order.rotate_left(1);
            } else if !self.thin_out(oldest, loss, &is_read) {
                match self.is_large(oldest) && has_grace(self, oldest) {
                    true => spared.push(Arc::clone(oldest)),
                    false => self.evict_oldest(loss),
                }
            }
        }
        self.spared = spared;
        self.spared.iter().any(|name| !known.contains(name))
    }

    /// Returns true if the steps that are not merged take more than their reserved part of the history.
    fn has_many_recent(&self, database: &Name) -> bool {
        let recent = |it: &Record| (it.used.0 - it.used_by_merged.0, it.used.1 - it.used_by_merged.1);
        self.records
            .get(database)
            .is_some_and(|it| self.exceeds_quarters(RECENT_QUARTERS, recent(it)))
    }

    /// Tries `Record::thin_out` on the first database of `order`.
    fn thin_out(&mut self, database: &Name, loss: Loss, is_read: &impl Fn(&[u8], Range<u64>) -> bool) -> bool {
        let is_full = (self.records.get(database))
            .is_some_and(|it| self.exceeds_quarters(4 - RECENT_QUARTERS, it.used_by_merged));
        if is_full && !self.has_many_recent(database) {
            return false;
        }
        let thinned = self.change(database, |record| {
            let count = record.steps.len();
            (record.thin_out(loss, |indexes| is_read(database, indexes))).then_some(record.steps.len() < count)
        });
        if thinned == Some(true) {
            self.order.pop_front();
        }
        thinned.is_some()
    }

    /// Calls `change` with a database's record, and updates the totals.
    fn change<T>(&mut self, database: &[u8], change: impl FnOnce(&mut Record) -> Option<T>) -> Option<T> {
        let record = self.records.get_mut(database)?;
        let (before, result) = (record.used, change(record));
        self.kept = self.kept + record.used.0 - before.0;
        self.slots = self.slots + record.used.1 - before.1;
        result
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

    fn exceeds_quarters(&self, quarters: usize, (kept, slots): (usize, usize)) -> bool {
        self.exceeds((4 * kept / quarters, 4 * slots / quarters))
    }

    /// Returns the limit that this use exceeds.
    fn loss_at(&self, (kept, slots): (usize, usize)) -> Loss {
        if kept > self.allowed {
            Loss::MemoryLimit
        } else if slots > MOST_SLOTS {
            Loss::Disk
        } else {
            Loss::Memory
        }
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
            self.evict_oldest(Loss::Age);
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
                if is_read(&name, record.indexes_of(0).end) {
                    record.shrunk_at = record.shrunk_at.map(|(index, _)| (index, now));
                    break;
                }
                self.evict_from(&name, Loss::Age);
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

    fn evict_oldest(&mut self, loss: Loss) {
        if let Some(name) = self.order.pop_front() {
            self.evict_from(&name, loss);
        }
    }

    /// The caller updates `order`.
    fn evict_from(&mut self, database: &[u8], loss: Loss) {
        self.change(database, |record| {
            record.oldest = record.remove(0, loss)?.0.index;
            Some(())
        });
    }
}

#[cfg(test)]
mod tests;
