//! Tests what a node in file mode asks of its disk: a full one can be emptied, readers keep little space, and scans few requests.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::directory::Files;
use super::for_seeds;
use super::holders::check_connection;
use super::member::Member;
use super::model::{Log, NAMES, Writes, below, chance, note};
use super::world::check_space;
use super::writers::write;
use crate::pages::DiskState;
use crate::store::words::Reader;
use crate::store::{Connection, Demand, Disk, Fault, Need, Result, draw, node, snapshots};
use crate::variation::LOWERED;

const SEGMENT: usize = 64;

fn pages(size: u32, numbers: impl Iterator<Item = u32>) -> Writes {
    let others = numbers
        .filter(|number| *number > 1)
        .map(|number| (number, 1 + below(1 << 30) as u64));
    Writes([(1, size.into())].into_iter().chain(others).collect())
}

struct Host {
    member: Member,
    log: Log,
    /// The log's blocks on the disk, which it takes a segment at a time.
    log_blocks: usize,
}

impl Host {
    fn new(capacity: Option<usize>) -> Self {
        LOWERED.set(vec![(2048, SEGMENT), (snapshots::RETRY_AFTER_MS, 0)]);
        let log = Log::new();
        let member = Member::start(Files::default(), true, &log);
        member.directory.0.lock().capacity = capacity;
        member.release_space();
        Self {
            member,
            log,
            log_blocks: 0,
        }
    }

    /// Returns a host that begins no checkpoint for some thousand pages, unless its disk is tight.
    fn with_much_memory(capacity: usize) -> Self {
        let mut hosts = (0..100).map(|_| Self::new(Some(capacity)));
        hosts.find(|it| it.member.store.unsaved_limit() > 3000).unwrap()
    }

    fn commit(&mut self, database: usize, writes: &Writes) {
        self.log.commit(database, writes);
        self.member.apply_up_to(&self.log, self.log.last());
    }

    fn checkpoint(&mut self) {
        self.member.take_snapshot().unwrap();
        self.member.release_space();
    }

    fn restart(&mut self) {
        let files = std::mem::take(&mut *self.member.directory.0.lock());
        self.member = Member::start(files, true, &self.log);
        self.member.apply_up_to(&self.log, self.log.last());
    }

    fn free(&self) -> usize {
        self.member.directory.0.lock().free_blocks().unwrap()
    }

    /// Gives the log the segments for the entries since the older snapshot.
    fn resize_log(&mut self) {
        let directory = &self.member.directory;
        let first = directory.0.lock().snapshots.first().map_or(0, |it| it.index);
        let blocks: usize = (first + 1..=self.log.last())
            .map(|index| self.log.at(index).bytes.len() >> 12)
            .sum();
        let blocks = (blocks + 1).next_multiple_of(SEGMENT);
        let more = blocks.saturating_sub(self.log_blocks);
        assert!(
            more <= self.free() || draw(&**directory, more),
            "the log has no room for an admitted write"
        );
        let foreign = &mut directory.0.lock().foreign;
        *foreign = *foreign + blocks - std::mem::replace(&mut self.log_blocks, blocks);
    }

    fn try_write(&mut self, database: usize, writes: &Writes) -> Result<()> {
        let mut connection = Connection::open(&self.member.store, NAMES[database]);
        let transaction = write(&mut connection, &self.log.newest(database), writes);
        drop(connection);
        self.member.store.admit(NAMES[database], transaction.need(), 0)?;
        self.commit(database, writes);
        self.resize_log();
        Ok(())
    }

    fn rest(&mut self) {
        self.member.take_owed_snapshots();
        self.resize_log();
        self.member.release_space();
    }
}

#[test]
fn unsaved_pages_count_once_unless_the_disk_is_tight() {
    for_seeds(5, &["checkpoint"], |_| {
        let (mut host, mut changed) = (Host::with_much_memory(10_000), HashSet::new());
        host.commit(0, &pages(300, 2..=300));
        host.checkpoint();
        for _ in 0..100 {
            let numbers: BTreeSet<u32> = (0..3).map(|_| 2 + below(299) as u32 / (1 + below(30) as u32)).collect();
            host.commit(0, &pages(300, numbers.iter().copied()));
            changed.extend(numbers.into_iter().chain([1]));
            assert_eq!(host.member.store.unsaved(), changed.len());
            if below(20) == 0 {
                note("checkpoint");
                host.checkpoint();
                changed.clear();
            }
        }
        host.checkpoint();
        host.member.directory.0.lock().foreign = host.free() - SEGMENT;
        host.member.store.disk_state();
        (0..5).for_each(|_| host.commit(0, &pages(300, 2..=2)));
        assert_eq!(host.member.store.unsaved(), 5 * 2);
    });
}

#[test]
fn the_reserve_covers_the_further_unsaved_pages_of_large_data() {
    for_seeds(1, &[], |_| {
        let mut host = Host::with_much_memory(20_000);
        LOWERED.with_borrow_mut(|it| it.push((crate::store::space::PLENTY, 5000)));
        let (store, directory) = (Arc::clone(&host.member.store), Arc::clone(&host.member.directory));
        let usual = store.unsaved_limit();
        let measure = || {
            store.disk_state();
            (
                store.unsaved_limit() - usual,
                directory.space().unwrap().reserved / SEGMENT,
            )
        };
        store.allow_extra_unsaved(2 * SEGMENT);
        host.commit(0, &pages(2000, 2..=2000));
        assert_eq!(measure(), (0, 4));
        host.checkpoint();
        assert_eq!(measure(), (2 * SEGMENT, 6));
        // Another program fills the disk, and only the larger reserve has room for these pages.
        host.commit(0, &pages(2300, 2001..=2300));
        directory.0.lock().foreign = host.free();
        assert_eq!(measure(), (0, 6));
        host.checkpoint();
        directory.0.lock().foreign = 0;
        host.checkpoint();
        assert_eq!(measure(), (2 * SEGMENT, 6));
        directory.0.lock().foreign = host.free() - 3000;
        // After a start, the entries that need the larger reserve are still in the log.
        store.expect_replay(host.log.last() + 1);
        host.checkpoint();
        assert_eq!(measure(), (0, 6));
        host.commit(0, &pages(2300, 2..=2));
        host.checkpoint();
        assert_eq!(measure(), (0, 4));
    });
}

#[test]
fn a_full_disk_can_be_emptied() {
    for_seeds(20, &["refused", "filled by others", "deletion when full"], |_| {
        let (mut host, mut others) = (Host::new(Some(800 + below(400))), 0);
        for _ in 0..400 {
            let database = below(NAMES.len());
            let size = host.log.newest(database).len() as u32;
            let is_full = host.member.store.disk_state() == DiskState::Full;
            match below(100) {
                0 if others == 0 => {
                    note("filled by others");
                    host.checkpoint();
                    host.rest();
                    others = host.free();
                    host.member.directory.0.lock().foreign += others;
                }
                1..3 => host.member.directory.0.lock().foreign -= std::mem::take(&mut others),
                3 => host.restart(),
                4..7 if is_full && size > 1 => {
                    note("deletion when full");
                    let writes = if chance(50) {
                        Writes::deletion()
                    } else {
                        pages(size / 2, 0..0)
                    };
                    host.try_write(database, &writes).unwrap();
                }
                7..25 => host.rest(),
                25..45 => host.member.continue_snapshot().unwrap(),
                _ => {
                    let end = size.max(1) + if chance(70) { below(20) as u32 } else { 0 };
                    if let Err(fault) = host.try_write(database, &pages(end, size.saturating_sub(3)..=end)) {
                        note("refused");
                        assert_eq!(fault, Fault::DiskFull);
                    }
                }
            }
        }
        host.member.check(&host.log);
        host.member.directory.0.lock().foreign -= others;
        for database in 0..NAMES.len() {
            host.try_write(database, &Writes::deletion()).unwrap();
        }
        host.rest();
        assert_eq!(host.member.store.disk_state(), DiskState::Ok);
        host.try_write(0, &pages(50, 1..=50)).unwrap();
    });
}

#[test]
fn a_full_disk_admits_zeroed_pages_and_the_catalog_of_run() {
    let host = Host::new(Some(1000));
    let free = host.free();
    host.member.directory.0.lock().foreign += free;
    let admits = |name: &str, demand, pages, zeros| {
        let (need, growth) = (Need { demand, pages, zeros }, u32::from(demand == Demand::Grows));
        host.member.store.admit(name.as_bytes(), need, growth).is_ok()
    };
    assert!(admits("a", Demand::Frees, 900, 895));
    assert!(!admits("a", Demand::Frees, 900, 0) && !admits("a", Demand::Grows, 900, 895));
    host.member.store.set_members(&[2]);
    assert!(!admits("a", Demand::Frees, 900, 895), "one entry would hold all pages");
    let grown = |name| (0..100).filter(|_| admits(name, Demand::Grows, 3, 0)).count();
    assert_eq!(["a", "dqlitepy-run"].map(grown), [0, SEGMENT / 8]);
}

/// Removes from a checkpoint's record what 0.3 does not write.
fn as_of_0_3(record: &[u8]) -> Vec<u8> {
    let mut from = Reader(&record[8..]);
    for _ in 0..from.word().unwrap() {
        from.blob().and_then(|_| from.words::<4>()).unwrap();
    }
    let runs = from.word().unwrap() as usize;
    let content = &record[..record.len() - from.0.len() + 8 * runs];
    [content, &node::checksum(0, content).to_le_bytes()].concat()
}

#[test]
fn a_reader_keeps_only_the_blocks_of_its_database() {
    for_seeds(10, &[], |seed| {
        let mut host = Host::new(None);
        for round in 0..20 {
            host.commit(0, &pages(200, 1..=200));
            host.commit(1, &pages(3, 2..=3));
            host.checkpoint();
            if round == 2 {
                for snapshot in host
                    .member
                    .directory
                    .0
                    .lock()
                    .snapshots
                    .iter_mut()
                    .filter(|_| seed.is_multiple_of(2))
                {
                    snapshot.content = Arc::new(as_of_0_3(&snapshot.content));
                }
                host.restart();
                continue;
            }
            // An offer is a reader of all databases.
            let view = host.member.view([0, 1, 2, 4][below(4)], 1, &host.log);
            host.member.holders.views.push(view);
            host.member.follow(1, &host.log);
            let used = host.member.directory.0.lock().used_blocks();
            assert!(used < 4 * 200, "{used} blocks after {round} rounds");
        }
        host.member.check_and_end_views();
        let store = Arc::clone(&host.member.store);
        let oldest_after = |minutes: u64| {
            store.expire_history(Instant::now() + Duration::from_secs(60 * minutes));
            store.open_history(NAMES[1]).unwrap().1
        };
        assert!(oldest_after(10) < 10 && oldest_after(15) == host.log.last());
        LOWERED.set(vec![(16 << 10, 1)]);
        host.checkpoint();
        check_space(&host.member);
    });
}

#[test]
fn a_database_that_shrinks_returns_its_space_unless_it_is_read() {
    for sizes in [&[10][..], &[3000, 1500, 10]] {
        let mut host = Host::new(None);
        let store = Arc::clone(&host.member.store);
        let oldest = |database: usize| store.open_history(NAMES[database]).unwrap().1;
        host.commit(1, &pages(5, 2..5));
        (1..=10).for_each(|part| host.commit(0, &pages(450 * part, 450 * (part - 1)..450 * part)));
        host.checkpoint();
        let before = [oldest(0), oldest(1)];
        host.commit(1, &pages(5, 2..5));
        sizes.iter().for_each(|size| host.commit(0, &pages(*size, 2..5)));
        // This version is small, but claims the blocks of the last checkpoint.
        host.commit(0, &pages(10, 2..5));
        host.checkpoint();
        let due = store.next_release().unwrap();
        store.fetch(NAMES[0], before[0], 1, 1).unwrap();
        store.expire_history(due);
        assert_eq!(oldest(0), before[0]);

        let reader = Connection::open(&store, NAMES[0]);
        reader.note_read_versions([before[0]; 2]);
        store.expire_history(Instant::now() + Duration::from_secs(30));
        assert_eq!(oldest(0), before[0]);

        drop(reader);
        store.expire_history(Instant::now() + Duration::from_secs(60));
        assert_eq!((oldest(1), store.next_release()), (before[1], None));
        LOWERED.set(vec![(16 << 10, 1)]);
        host.checkpoint();
        assert!(host.member.directory.0.lock().used_blocks() < 100);
    }
}

#[test]
fn the_history_keeps_at_most_256_mib_of_the_disk() {
    let mut host = Host::new(None);
    host.commit(0, &pages(100_000, 0..0));
    let oldest = [100_000, 60_000, 20_000].map(|size| {
        host.commit(0, &pages(size, 0..0));
        host.member.store.open_history(NAMES[0]).unwrap().1
    });
    assert_eq!(oldest, [2, 2, 3]);
}

#[test]
fn a_scan_of_scattered_pages_needs_few_requests() {
    const SIZE: u32 = 3000;
    let mut host = Host::new(None);
    host.commit(0, &pages(SIZE, 1..=SIZE));
    for _ in 0..6 {
        host.checkpoint();
        host.commit(0, &pages(SIZE, (0..SIZE / 3).map(|_| below(SIZE as usize) as u32)));
    }
    host.checkpoint();
    host.restart();
    host.member.directory.0.lock().cold = Some(Default::default());
    let mut connection = Connection::open(&host.member.store, NAMES[0]);
    connection.begin_read();
    check_connection(&mut connection, &host.log.newest(0)).unwrap();
    let (_, requests) = host.member.directory.0.lock().cold.take().unwrap();
    assert!(requests < SIZE as usize / 10, "{requests} requests");
}
