//! Checks that transactions are strictly serializable.
//!
//! The model runs the transactions of each committed entry one after the other, which gives a list of versions. A transaction
//! that writes must have read the version before its own. Any other must have read one version, and none older than what a
//! transaction had seen or written that ended before it began. A bounded read may miss recent versions, unless its own handle has
//! seen them.

use std::collections::BTreeMap;
use std::slice;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::world::{history_now, trace, true_time, violation};
use dqlitepy_core::pages::{EmptyDatabase, Field, PAGE_SIZE, Page};

/// As in simulation.h.
pub(crate) const MOST_DATABASE_PAGES: u32 = 12;
pub(crate) const HISTORIES: usize = 3;
const STAMP_AT: usize = 128;

/// The stamps of a database by page number, with 0 for pages that it does not have.
pub(crate) type Version = [u64; MOST_DATABASE_PAGES as usize + 1];

/// Returns a stamp that no other transaction writes. `detail` is the database's size for page 1, and else the page's number.
pub(crate) fn stamp(transaction: u64, detail: u32) -> u64 {
    transaction << 8 | u64::from(detail)
}

pub(crate) fn writer_of(stamp: u64) -> u64 {
    stamp >> 8
}

pub(crate) fn size_in(first_stamp: u64) -> u32 {
    (first_stamp & 0xff) as u32
}

fn trimmed(mut version: Version) -> Version {
    let size = size_in(version[1]) as usize;
    version[size + 1..].fill(0);
    version
}

#[derive(Default)]
struct Transaction {
    /// For each history, the oldest version that it may read. None: another cluster had replaced that one.
    oldest: [Option<usize>; HISTORIES],
    reads: Vec<(u32, u64)>,
    /// What its program has read through other connections, while it had the write lock.
    reads_beside: Vec<(u32, u64)>,
    writes: Vec<(u32, u64)>,
    /// The history and the version that its commit has produced.
    place: Option<(usize, usize)>,
    has_failed: bool,
    /// Its caller reports the reads and writes, and the nodes' reports are ignored.
    is_as_seen: bool,
    /// Identifies its handle, if that has bounded reads.
    handle: usize,
}

impl Transaction {
    fn has_read(&self, version: &Version) -> bool {
        self.reads
            .iter()
            .all(|(number, stamp)| version[*number as usize] == *stamp)
    }
}

struct History {
    versions: Vec<Version>,
    /// The version after each entry that has changed the database.
    by_index: BTreeMap<u64, usize>,
    /// The newest version that a client has been told of.
    seen: usize,
    /// The time at which `seen` reached each version after the first.
    seen_at: Vec<u64>,
    seen_by_handle: BTreeMap<usize, usize>,
}

impl History {
    fn show(&mut self, version: usize, handle: usize) {
        self.seen = self.seen.max(version);
        self.seen_at.resize(self.seen, true_time());
        let own = self.seen_by_handle.entry(handle).or_default();
        *own = version.max(*own);
    }
}

pub(crate) struct Model {
    histories: [History; HISTORIES],
    transactions: Vec<Transaction>,
}

pub(crate) fn model() -> MutexGuard<'static, Model> {
    static MODEL: LazyLock<Mutex<Model>> = LazyLock::new(|| {
        let histories = std::array::from_fn(|history| History {
            versions: vec![trimmed(std::array::from_fn(|number| {
                first_stamp(history as u32, number as u32)
            }))],
            by_index: BTreeMap::new(),
            seen: 0,
            seen_at: Vec::new(),
            seen_by_handle: BTreeMap::new(),
        });
        // The stamps of transaction 0 are the few values that sessions write.
        let transactions = vec![Transaction::default()];
        Mutex::new(Model {
            histories,
            transactions,
        })
    });
    MODEL.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Model {
    /// Returns the number of a new transaction.
    pub(crate) fn begin(&mut self) -> u64 {
        self.transactions.push(Transaction::default());
        let id = self.transactions.len() as u64 - 1;
        self.demand_newest(id);
        id
    }

    /// Begins a session's transaction that is judged by the results that its caller has received.
    pub(crate) fn begin_as_seen(&mut self) -> u64 {
        let id = self.begin();
        self.transactions[id as usize].is_as_seen = true;
        id
    }

    /// Begins a transaction that continues to read the snapshot of `earlier`, as a cursor does that stays open over a commit.
    pub(crate) fn begin_after(&mut self, earlier: u64) -> u64 {
        let reads = self.transactions[earlier as usize].writes.clone();
        let oldest = [Some(0); HISTORIES];
        self.transactions.push(Transaction {
            oldest,
            reads,
            handle: self.transactions[earlier as usize].handle,
            ..Transaction::default()
        });
        self.transactions.len() as u64 - 1
    }

    /// From now on the transaction may only succeed if what it has read is as new as everything that clients have seen.
    pub(crate) fn demand_newest(&mut self, id: u64) {
        let oldest = |history: usize| (history >= history_now() as usize).then_some(self.histories[history].seen);
        self.transactions[id as usize].oldest = std::array::from_fn(oldest);
    }

    /// Lets a new transaction miss the versions that others have seen within `age`, by the slowest clock.
    pub(crate) fn allow_age(&mut self, id: u64, age: Duration, handle: usize) {
        let since = true_time().saturating_sub(age.as_micros() as u64 * 6 / 5);
        let transaction = &mut self.transactions[id as usize];
        transaction.handle = handle;
        transaction.oldest = self.histories.each_ref().map(|history| {
            let own = history.seen_by_handle.get(&handle).copied();
            own.max(Some(history.seen_at.partition_point(|time| *time < since)))
        });
    }

    pub(crate) fn read(&mut self, id: u64, number: u32, stamp: u64) {
        self.transactions[id as usize].reads.push((number, stamp));
    }

    pub(crate) fn read_beside(&mut self, id: u64, number: u32, stamp: u64) {
        self.transactions[id as usize].reads_beside.push((number, stamp));
    }

    pub(crate) fn write(&mut self, id: u64, number: u32, stamp: u64) {
        self.transactions[id as usize].writes.push((number, stamp));
    }

    /// The client has received everything that the transaction has read so far.
    pub(crate) fn check_reads(&mut self, id: u64) {
        let transaction = &self.transactions[id as usize];
        for (history, oldest) in self.histories.iter_mut().zip(transaction.oldest) {
            let allowed = oldest.unwrap_or(usize::MAX)..history.versions.len();
            if let Some(found) = { allowed }.find(|at| transaction.has_read(&history.versions[*at])) {
                history.show(found, transaction.handle);
                return;
            }
        }
        let mut all = self.histories.iter().flat_map(|history| &history.versions);
        let kind = if all.any(|version| transaction.has_read(version)) {
            "stale pages"
        } else {
            "wrong pages"
        };
        violation(format!("{kind}: transaction {id:x} has read {:x?}", transaction.reads));
    }

    /// The client was told that the transaction is committed.
    pub(crate) fn succeed(&mut self, id: u64) {
        trace(|| format!("transaction {id:x} succeeds"));
        let transaction = &self.transactions[id as usize];
        match transaction.place {
            Some((history, version)) => self.histories[history].show(version, transaction.handle),
            None if transaction.writes.is_empty() => self.check_reads(id),
            None => violation(format!(
                "lost commit: transaction {id:x} was acknowledged and is not in the log"
            )),
        }
    }

    /// The client was told that nothing was committed.
    pub(crate) fn fail(&mut self, id: u64) {
        self.transactions[id as usize].has_failed = true;
        if self.is_committed(id) {
            violation(format!("wrong outcome: transaction {id:x} has failed and is committed"));
        }
    }

    pub(crate) fn is_committed(&self, id: u64) -> bool {
        self.transactions[id as usize].place.is_some()
    }

    fn commit(&mut self, history: usize, id: u64) {
        let (transaction, versions) = (
            &mut self.transactions[id as usize],
            &mut self.histories[history].versions,
        );
        let mut version = versions[versions.len() - 1];
        if transaction.has_failed || transaction.place.is_some() {
            violation(format!(
                "wrong outcome: transaction {id:x} is committed twice, or after it has failed"
            ));
        }
        transaction.reads.append(&mut transaction.reads_beside);
        if !transaction.has_read(&version) {
            let reads = &transaction.reads;
            violation(format!(
                "lost update: transaction {id:x} has read {reads:x?}, and is committed on top of {version:x?}"
            ));
        }
        for (number, stamp) in &transaction.writes {
            version[*number as usize] = *stamp;
        }
        trace(|| format!("transaction {id:x} is committed: {:x?}", trimmed(version)));
        transaction.place = Some((history, versions.len()));
        versions.push(trimmed(version));
    }

    fn apply(&mut self, history: usize, index: u64, transactions: &[u64], stamps: Version) {
        if !self.histories[history].by_index.contains_key(&index) {
            transactions.iter().for_each(|id| self.commit(history, *id));
            let History { versions, by_index, .. } = &mut self.histories[history];
            by_index.insert(index, versions.len() - 1);
        }
        let History { versions, by_index, .. } = &self.histories[history];
        if versions[by_index[&index]] != trimmed(stamps) {
            violation(format!(
                "wrong entry: the pages of entry {index} are not those of its transactions"
            ));
        }
    }
}

// ---- pages, and the functions of pages.h ----

pub(crate) fn page_of(number: u32, stamp: u64) -> Page {
    let mut page = [0; PAGE_SIZE];
    if number == 1 {
        page = EmptyDatabase::new(1).first_page(2);
        Field::Size.set(&mut page, size_in(stamp));
    }
    if number >= 2 {
        // For fences, it is a table's leaf with one cell at offset 16: the row 1, which has the stamp as text.
        page[..10].copy_from_slice(&[13, 0, 0, 0, 1, 0, 16, 0, 0, 16]);
        page[16..20].copy_from_slice(&[18, 1, 2, 13 + 2 * 16]);
        page[20..36].copy_from_slice(format!("{stamp:016x}").as_bytes());
    }
    page[STAMP_AT..][..8].copy_from_slice(&stamp.to_le_bytes());
    page
}

#[unsafe(no_mangle)]
pub(crate) extern "C" fn stamp_of(page: &Page) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|at| page[STAMP_AT + at]))
}

#[unsafe(no_mangle)]
extern "C" fn write_page(number: u32, stamp: u64, page: &mut Page) {
    *page = page_of(number, stamp);
}

/// Each history begins with four pages of its own.
#[unsafe(no_mangle)]
pub(crate) extern "C" fn first_stamp(history: u32, number: u32) -> u64 {
    match number {
        0 => 0,
        1 => stamp(u64::from(u32::MAX - history), 4),
        _ => stamp(u64::from(u32::MAX - history), number),
    }
}

#[unsafe(no_mangle)]
extern "C" fn model_follows_caller(id: u64) -> bool {
    model().transactions[id as usize].is_as_seen
}

#[unsafe(no_mangle)]
extern "C" fn model_forget(id: u64) {
    let transaction = &mut model().transactions[id as usize];
    transaction.reads.clear();
    transaction.writes.clear();
}

#[unsafe(no_mangle)]
extern "C" fn model_read(id: u64, number: u32, stamp: u64) {
    model().read(id, number, stamp);
}

#[unsafe(no_mangle)]
extern "C" fn model_write(id: u64, number: u32, stamp: u64) {
    model().write(id, number, stamp);
}

#[unsafe(no_mangle)]
unsafe extern "C" fn model_apply(history: u32, index: u64, transactions: *const u64, count: usize, stamps: &Version) {
    // SAFETY: entries.c passes `count` numbers.
    let transactions = unsafe { slice::from_raw_parts(transactions, count) };
    model().apply(history as usize, index, transactions, *stamps);
    super::instances::check_entry(history, index, transactions, stamps);
}
