//! Opens each kind of read snapshot of a store, and checks that it stays correct across later commits and checkpoints.

use std::rc::Rc;

use super::member::{Member, bytes_of, joined, patiently, stamps_in};
use super::model::{Log, NAMES, Stamp, Stamps, assert_same, below, chance, note, stamp_of};
use crate::pages::{PAGE_SIZE, Position, UNKNOWN, Version};
use crate::store::words::Reader;
use crate::store::{Connection, LARGEST_VERSION, Pin, Result, Store};

/// A closure that reads a held snapshot of a database, and panics on a wrong page.
pub(super) type Check = Box<dyn FnMut(&Store) -> Result<()>>;

#[derive(Default)]
pub(super) struct Holders {
    pub(super) views: Vec<Check>,
    backups: [Backup; NAMES.len()],
    /// For each database, the version that the simulated SQLite extension last read: the id of the database's change history,
    /// the log index, and the checksum.
    versions: [(u64, u64, u64); NAMES.len()],
    /// For each database, a read that stays at its first version for as long as the store keeps that.
    reports: [Option<Report>; NAMES.len()],
}

#[derive(Default)]
struct Backup {
    version: Version,
    stamps: Vec<Stamp>,
    /// The backup in progress, if any: the database state that it will copy, and the expected content of that state.
    running: Option<(Pin, Stamps)>,
}

/// A read of the extension whose connection has told the store its version.
pub(super) struct Report {
    _connection: Connection,
    lineage: u64,
    index: u64,
}

impl Report {
    pub(super) fn begin(member: &Member, database: usize) -> Self {
        let (store, name, index) = (&member.store, NAMES[database], member.applied);
        let connection = Connection::open(store, name);
        connection.note_read_versions([index; 2]);
        Self {
            _connection: connection,
            lineage: store.open_history(name).unwrap().0,
            index,
        }
    }

    /// Returns false if the store has lost the version.
    pub(super) fn check(&self, store: &Store, database: usize, log: &Log) -> bool {
        store.open_history(NAMES[database]).unwrap().0 == self.lineage
            && check_version(store, database, self.index, log)
    }
}

/// Compares the first pages of an earlier version with `log`. Returns false if the store refuses them.
pub(super) fn check_version(store: &Store, database: usize, index: u64, log: &Log) -> bool {
    let (name, expected) = (NAMES[database], &log.at(index).after[database]);
    if index < store.open_history(name).unwrap().1 {
        return false;
    }
    let fetch = store.fetch(name, index, 1, expected.len().min(300) as u32);
    assert_eq!(fetch.is_some(), store.version_checksum(name, index).is_some());
    let Some(fetch) = fetch else {
        note("skipped version");
        return false;
    };
    for (number, stamp) in pages_in(&mut Reader(&bytes_of(store, &fetch).unwrap())) {
        assert_eq!(stamp, expected[number as usize - 1], "page {number} of version {index}");
    }
    true
}

/// Reads pages in the layout of a PAGES response.
fn pages_in(from: &mut Reader<'_>) -> Vec<(u32, Stamp)> {
    let numbers: Vec<u32> = (0..from.word().unwrap()).map(|_| from.half().unwrap()).collect();
    let pages = numbers.into_iter().zip(from.0.as_chunks().0);
    pages.map(|(number, page)| (number, stamp_of(number, page))).collect()
}

/// Reads pages through `connection`, and asserts that they match `expected`. Checks all non-zero pages, but only a random 5% of
/// the pages that should be all zeros.
pub(super) fn check_connection(connection: &mut Connection, expected: &[Stamp]) -> Result<()> {
    assert_eq!(connection.size() as usize, expected.len().max(1));
    let mut page = [0; PAGE_SIZE];
    for (number, stamp) in (1..).zip(expected).filter(|(_, stamp)| **stamp != 0 || chance(5)) {
        patiently(|wait| connection.read(number, &mut page, wait))?;
        assert_eq!(stamp_of(number, &page), *stamp, "page {number} of a connection");
    }
    Ok(())
}

impl Backup {
    /// Finishes the backup in progress, if any: applies its pages to the previous backup, and checks the resulting database.
    fn finish(&mut self, store: &Store) -> Result<()> {
        let Some((pin, expected)) = self.running.clone() else {
            return Ok(());
        };
        let [lineage, index, size, count] = Reader(&bytes_of(store, &pin.describe())?).words().unwrap();
        if lineage != self.version.lineage {
            assert_eq!(count, size);
        } else if count < size {
            note("incremental backup");
        }
        self.stamps.resize(size as usize, 0);
        let mut received = 0;
        while !pin.is_done() {
            let pages = pages_in(&mut Reader(&bytes_of(store, &pin.next_pages())?));
            assert!(!pages.is_empty());
            received += pages.len() as u64;
            pages
                .into_iter()
                .for_each(|(number, stamp)| self.stamps[number as usize - 1] = stamp);
        }
        assert_eq!(received, count);
        assert_same(&self.stamps, &expected, "a backup");
        (self.version, self.running) = (Version { lineage, index }, None);
        Ok(())
    }
}

impl Member {
    pub(super) const KINDS_OF_VIEWS: usize = 5;

    /// Opens a read snapshot of an existing database, and returns a closure that checks the snapshot's pages against `log`.
    /// `kind` selects the type of reader.
    pub(super) fn view(&self, kind: usize, database: usize, log: &Log) -> Check {
        let (name, all) = (NAMES[database], log.at(self.index()).after.clone());
        let expected = Rc::clone(&all[database]);
        match kind {
            0 => {
                let mut connection = Connection::open(&self.store, name);
                connection.begin_read();
                Box::new(move |_| check_connection(&mut connection, &expected))
            }
            1 => {
                let dump = self.store.dump(name).unwrap();
                Box::new(move |store| {
                    let bytes = bytes_of(store, &dump)?;
                    let pages = bytes[16 + (name.len() + 1).next_multiple_of(8)..].as_chunks().0;
                    let stamps: Vec<_> = (1..).zip(pages).map(|(number, page)| stamp_of(number, page)).collect();
                    assert_same(&stamps, &expected, "a dump");
                    Ok(())
                })
            }
            2 => {
                let running = Some((self.store.pin(name, Version::default()).unwrap(), expected));
                Box::new(move |store| {
                    let running = running.clone();
                    Backup {
                        running,
                        ..Backup::default()
                    }
                    .finish(store)
                })
            }
            3 => {
                let offer = self.store.offer().unwrap();
                self.store.withdraw(offer.id);
                Box::new(move |store| {
                    let (snapshot, receiver) = (joined(&store.export_offer(&offer)?), Store::new(None)?);
                    let tree = &receiver.receive(&mut &snapshot[..], 1)?[name];
                    assert_same(&stamps_in(&receiver, tree), &expected, "an export");
                    Ok(())
                })
            }
            _ => {
                self.store.open_history(name).unwrap();
                let fetch = self
                    .store
                    .fetch(name, self.applied, 1, expected.len().min(300) as u32)
                    .unwrap();
                Box::new(move |store| {
                    for (number, stamp) in pages_in(&mut Reader(&bytes_of(store, &fetch)?)) {
                        assert_eq!(stamp, expected[number as usize - 1], "page {number} of a FETCH");
                    }
                    Ok(())
                })
            }
        }
    }

    /// Checks one of the open read snapshots, and sometimes closes it.
    pub(super) fn check_a_view(&mut self) {
        let views = &mut self.holders.views;
        if !views.is_empty() {
            let at = below(views.len());
            views[at](&self.store).unwrap();
            if chance(60) {
                drop(views.swap_remove(at));
            }
        }
    }

    pub(super) fn check_and_end_views(&mut self) {
        let Holders { views, mut backups, .. } = std::mem::take(&mut self.holders);
        views.into_iter().for_each(|mut check| check(&self.store).unwrap());
        backups
            .iter_mut()
            .for_each(|backup| backup.finish(&self.store).unwrap());
    }

    /// Completes the running backup of `database`, if any, and starts a new backup of the same database.
    pub(super) fn back_up(&mut self, database: usize, log: &Log) {
        let expected = Rc::clone(&log.at(self.index()).after[database]);
        let backup = &mut self.holders.backups[database];
        backup.finish(&self.store).unwrap();
        backup.running = Some((self.store.pin(NAMES[database], backup.version).unwrap(), expected));
    }

    /// Simulates a client that uses this library as a SQLite extension. The client rereads pages of the database version that it
    /// last saw, and asks which pages have changed since. Both answers are checked against `log`. On database 0 the client is a
    /// worker, which may be refused a page that has changed.
    pub(super) fn follow(&mut self, database: usize, log: &Log) {
        let is_worker = database == 0;
        let report = self.holders.reports[database].as_ref();
        if !is_worker && !report.is_some_and(|it| it.check(&self.store, database, log)) {
            self.holders.reports[database] = Some(Report::begin(self, database));
        }
        let (store, name) = (&self.store, NAMES[database]);
        let (lineage, oldest) = store.open_history_for(name, !is_worker).unwrap();
        let checksum = store.version_checksum(name, self.applied).unwrap();
        let version = (lineage, self.applied, checksum);
        let (known, since, known_checksum) = std::mem::replace(&mut self.holders.versions[database], version);
        let (then, now) = (&log.at(since).after[database], &log.at(self.applied).after[database]);
        if known != lineage || since < oldest || !(is_worker || check_version(store, database, since, log)) {
            return;
        }
        match store.version_checksum(name, since) {
            Some(earlier) => assert_eq!(earlier, known_checksum),
            None => assert!(is_worker),
        }
        let first = 1 + below(then.len());
        let fetch = store.fetch(name, since, first as u32, (then.len() + 1 - first).min(64) as u32);
        assert!(fetch.is_some() || is_worker);
        let fetched = fetch.map(|it| pages_in(&mut Reader(&bytes_of(store, &it).unwrap())));
        for (number, stamp) in fetched.into_iter().flatten() {
            assert_eq!(stamp, then[number as usize - 1], "page {number} of an earlier state");
        }
        let mut room = vec![0; LARGEST_VERSION];
        let size = store.describe(name, since, Position::default(), &mut room).unwrap();
        let mut from = Reader(&room[..size]);
        let [.., last_change, count, sent] = from.words::<6>().unwrap();
        assert!(then == now || last_change > since);
        if count == UNKNOWN || then == now {
            return;
        }
        note("earlier state");
        let listed: Vec<u32> = (0..count).map(|_| from.half().unwrap()).collect();
        for (number, stamp) in (1..).zip(then.iter()) {
            assert!(
                now.get(number as usize - 1) == Some(stamp) || listed.contains(&number),
                "page {number} is not listed"
            );
        }
        assert_eq!(from.0.len(), sent as usize * PAGE_SIZE);
        for (number, page) in listed.iter().zip(from.0.as_chunks().0) {
            match now.get(*number as usize - 1) {
                Some(stamp) => assert_eq!(stamp_of(*number, page), *stamp),
                None => assert!(*page == [0; PAGE_SIZE], "page {number} is beyond the end"),
            }
        }
    }
}
