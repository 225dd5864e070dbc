//! Simulates the programs of availability.c, for which every error is a violation.

use std::time::Duration;

use dqlitepy_core::pages::PAGE_SIZE;
use dqlitepy_session_rules::paged::Wait;

use super::database::{Database, Snapshot};
use crate::client::Connector;
use crate::error::Result;
use crate::model::{HISTORIES, model, page_of, stamp, stamp_of};
use crate::world::{below, between, chance, reach, spawn, thread_sleep, true_time, violation};

/// Python's default.
const BUSY_TIMEOUT: Wait = Wait {
    so_far: Duration::ZERO,
    more: Duration::from_secs(5),
};
const PAGE: u32 = 2;

fn open(home: u32, database: u32) -> Database {
    Database::new(Connector {
        home,
        database,
        reads_own_copy: home != 0 && chance(500),
        ..Connector::default()
    })
}

fn expect_success<T>(result: Result<T>) -> T {
    result.unwrap_or_else(|error| violation(format!("needless error: {error}")))
}

/// A transaction with the write lock, which changes one page.
struct Transaction<'a> {
    database: &'a Database,
    snapshot: Snapshot,
    id: u64,
}

impl<'a> Transaction<'a> {
    fn begin(database: &'a Database) -> Self {
        let (id, mut page) = (model().begin(), [0; PAGE_SIZE]);
        let mut snapshot = expect_success(Snapshot::take(database, Some(BUSY_TIMEOUT)));
        expect_success(snapshot.read(database, PAGE, 0, &mut page));
        model().read(id, PAGE, stamp_of(&page));
        Self { database, snapshot, id }
    }

    fn commit(mut self) {
        let (size, stamp) = (expect_success(self.snapshot.size(self.database)), stamp(self.id, PAGE));
        model().write(self.id, PAGE, stamp);
        expect_success(
            self.snapshot
                .commit(self.database, &[(PAGE, &page_of(PAGE, stamp))], size),
        );
        model().succeed(self.id);
        self.snapshot.release(self.database);
    }
}

/// Starts programs that write to further databases while they have a write lock. All take their locks in the same order.
#[unsafe(no_mangle)]
extern "C" fn start_nesting_programs(node_count: u32) {
    for _ in 0..2 + below(4) {
        let (home, first) = (
            below(u64::from(node_count) + 1) as u32,
            below(4).saturating_sub(1) as u32,
        );
        let numbers = (first..HISTORIES as u32).filter(|number| *number == first || chance(700));
        let databases: Vec<_> = numbers.map(|number| open(home, number)).collect();
        let (attaches, work, rest) = (chance(400), between(10_000, 80_000), between(1000, 300_000));
        spawn(move || {
            loop {
                run_nested(&databases, attaches, work);
                thread_sleep(below(rest));
            }
        });
    }
}

/// Attached databases keep their locks until the first one has committed. Others get a few commits of their own, as uploads do.
fn run_nested(databases: &[Database], attaches: bool, work: u64) {
    let (locked, others) = databases.split_at(if attaches { databases.len() } else { 1 });
    let open: Vec<_> = locked.iter().map(Transaction::begin).collect();
    thread_sleep(below(work));
    for database in others {
        (0..=below(3)).for_each(|_| Transaction::begin(database).commit());
    }
    open.into_iter().for_each(Transaction::commit);
    if databases.len() > 1 {
        reach(c"NESTED_DONE");
    }
}

/// Starts a program on the host of the node `home` that commits for `time` microseconds.
#[unsafe(no_mangle)]
extern "C" fn start_writer(home: u32, database: u32, time: u64, rest: u64) {
    let (database, end) = (open(home, database), true_time() + time);
    spawn(move || {
        while true_time() < end {
            Transaction::begin(&database).commit();
            thread_sleep(rest);
        }
    });
}
