//! Simulates programs. Their threads run random transactions, through the extension or as sessions, and report them to the model.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dqlitepy_core::pages::{PAGE_SIZE, Page};
use dqlitepy_session_rules::paged::Wait;
use dqlitepy_session_rules::snapshot::{BUSY_SNAPSHOT, RUN_AGAIN, Shared as _};
use dqlitepy_session_rules::transport::Connection as _;

use super::database::{Database, Session, Snapshot};
use super::workers;
use crate::client::{Conn, Connector};
use crate::error::{Error, Kind, Result};
use crate::model::{HISTORIES, MOST_DATABASE_PAGES, model, page_of, size_in, stamp, stamp_of};
use crate::page_cache::State;
use crate::wire::{Params, Request, Response};
use crate::world::{
    Link, below, between, chance, election_time, reach, spawn, thread_idle, thread_idle_until_multiple, trace,
    violation, wake_idle_threads,
};

/// Returns a number from 1 to `most`.
pub(super) fn up_to(most: u32) -> u32 {
    1 + below(most.into()) as u32
}

/// Threads often act in bursts, and sometimes stand still for longer than an election takes.
pub(super) fn pause() {
    thread_idle(match chance(80) {
        true => between(election_time() / 4, 4 * election_time()),
        false => between(20, election_time() / 10),
    });
}

#[unsafe(no_mangle)]
extern "C" fn start_programs(node_count: u32) {
    // Where threads rest for long, a leader that was cut off is not blocked by a write when the next one is elected.
    let period = election_time() * if chance(500) { 1 } else { 16 } / 2;
    for _ in 0..up_to(3) {
        let home = if chance(700) { up_to(node_count) } else { 0 };
        let database = Rc::new(Database::new(Connector {
            home,
            reads_own_copy: home != 0 && chance(700),
            index: chance(700).then(Rc::default),
            ..Connector::default()
        }));
        for _ in 0..up_to(3) {
            Connection::spawn(&database, period, 1000);
        }
    }
    if chance(500) {
        let home = up_to(node_count);
        let database = Rc::new(Database::new(Connector {
            home,
            reads_own_copy: chance(500),
            ..Connector::default()
        }));
        for _ in 0..=up_to(3) {
            let database = Rc::clone(&database);
            spawn(move || write_behind(&database, period));
        }
    }
    for _ in 0..below(3) {
        let connector = Connector {
            home: up_to(node_count),
            reads_own_copy: chance(700),
            ..Connector::default()
        };
        workers::start(connector, period);
    }
    let single_writes = if chance(300) { 950 } else { 150 };
    for _ in 0..below(7) {
        spawn(move || run_session(period, single_writes));
    }
}

/// Starts programs that read every database, with two handles in any read modes.
#[unsafe(no_mangle)]
extern "C" fn start_programs_of_databases(node_count: u32) {
    let period = election_time() / between(1, 3);
    for _ in 0..up_to(2) {
        let (home, index) = (up_to(node_count), chance(750).then(Rc::default));
        for database in 0..HISTORIES as u32 {
            let connector = Connector {
                home,
                index: index.clone(),
                reads_own_copy: chance(850),
                max_age: None,
                database,
            };
            workers::start(connector, period);
        }
        for database in (0..HISTORIES as u32).flat_map(|database| [database; 2]) {
            let longest_age = election_time() * if chance(500) { 1 } else { 40 } / 4;
            let reads_own_copy = chance(850);
            let handle = Rc::new(Database::new(Connector {
                home,
                index: index.clone(),
                reads_own_copy,
                max_age: (reads_own_copy && chance(400)).then(|| Duration::from_millis(below(longest_age) / 1000)),
                database,
            }));
            for _ in 0..1 + u32::from(chance(200)) {
                Connection::spawn(&handle, period, if chance(400) { 1000 } else { 100 });
            }
        }
    }
}

/// A connection of the host's SQLite, which keeps its own cache while `State::has_content_of` allows it.
struct Connection {
    database: Rc<Database>,
    cached: Option<State>,
    pages: BTreeMap<u32, u64>,
    /// Per mille of the usual share of writes.
    writes: u32,
    /// The holder of the transaction's guessed lock.
    guess: Option<Session>,
}

pub(super) fn any_wait() -> Wait {
    let [so_far, more] = [(); 2].map(|()| Duration::from_micros(below(election_time())));
    Wait { so_far, more }
}

impl Connection {
    fn spawn(database: &Rc<Database>, period: u64, writes: u32) {
        let connection = Self {
            database: Rc::clone(database),
            cached: None,
            pages: BTreeMap::new(),
            writes,
            guess: None,
        };
        spawn(move || connection.run(period));
    }

    fn run(mut self, period: u64) {
        let mut has_committed = false;
        loop {
            // Where there are several databases, all threads read while the followers may not know of a commit.
            if std::mem::take(&mut has_committed) && self.database.connector.database != 0 && chance(500) {
                wake_idle_threads(300);
                thread_idle(between(100, 500));
            } else {
                thread_idle(between(period / 200, 4 * period));
            }
            let (mut id, locks) = (model().begin(), chance(self.writes / 4));
            if let Some(age) = self.database.connector.max_age {
                model().allow_age(id, age, Rc::as_ptr(&self.database).addr());
            }
            let Ok(mut snapshot) = self.begin(locks).inspect_err(expect_passing) else {
                continue;
            };
            if !self
                .cached
                .replace(snapshot.state)
                .is_some_and(|cached| cached.has_content_of(&snapshot.state))
            {
                self.pages.clear();
            }
            let mut ended = self.transact(&mut snapshot, id);
            has_committed = ended == Ok(true);
            while ended == Ok(true) && chance(300) {
                id = model().begin_after(id);
                ended = self.transact(&mut snapshot, id);
            }
            if let Err(error) = ended {
                trace(|| format!("transaction {id:x} fails: {error}"));
                expect_passing(&error);
                if error.kind() != Kind::Unknown {
                    model().fail(id);
                }
            }
            if let Some(mut holder) = self.guess.take() {
                holder.unlock(self.database.deadline());
                self.database.keep_session(holder);
            }
            snapshot.release(&self.database);
        }
    }

    fn begin(&mut self, locks: bool) -> Result<Snapshot> {
        if locks || !chance(self.writes / 8) {
            return Snapshot::take(&self.database, locks.then(any_wait));
        }
        let (snapshot, holder) = Snapshot::take_guessing(&self.database, any_wait())?;
        self.guess = Some(holder);
        // The transaction is a slow report, or its process is frozen.
        if chance(300) {
            thread_idle(between(200_000, 1_500_000));
        }
        Ok(snapshot)
    }

    fn lock(&mut self, snapshot: &mut Snapshot) -> Result<()> {
        if let Some(holder) = self.guess.take() {
            snapshot.claim(&self.database, holder)?;
        }
        if snapshot.has_lock() {
            reach(c"GUESS_CLAIMED");
            return Ok(());
        }
        snapshot.lock(&self.database, any_wait())
    }

    /// Returns true if it has committed, and the snapshot has moved on to that commit.
    fn transact(&mut self, snapshot: &mut Snapshot, id: u64) -> Result<bool> {
        let size = snapshot.size(&self.database)?;
        if size != size_in(self.read(snapshot, id, 1)?) {
            violation(format!(
                "wrong pages: transaction {id:x} has another size than its page 1"
            ));
        }
        self.read_some(snapshot, id, size)?;
        if !snapshot.has_lock() {
            if !chance(self.writes * 45 / 100) {
                reach(c"PAGES_READ");
                return Ok(false);
            }
            self.lock(snapshot)?;
        }
        self.read_some(snapshot, id, size)?;
        let (writes, new_size) = draw_writes(id, size);
        for (number, stamp) in &writes {
            if *number <= size {
                self.read(snapshot, id, *number)?;
            }
            model().write(id, *number, *stamp);
        }
        pause();
        let pages: Vec<(u32, Page)> = writes
            .iter()
            .map(|(number, stamp)| (*number, page_of(*number, *stamp)))
            .collect();
        let pages: Vec<(u32, &Page)> = pages.iter().map(|(number, page)| (*number, page)).collect();
        model().demand_newest(id);
        let is_placed = snapshot.commit(&self.database, &pages, new_size)?;
        model().succeed(id);
        reach(if writes.is_empty() {
            c"NOTHING_COMMITTED"
        } else {
            c"PAGES_COMMITTED"
        });
        self.cached = is_placed.then_some(snapshot.state);
        self.pages.extend(writes);
        self.pages.retain(|number, _| *number <= new_size);
        Ok(is_placed)
    }

    /// Reads a run of pages, so that scans occur.
    fn read_some(&mut self, snapshot: &mut Snapshot, id: u64, size: u32) -> Result<()> {
        if chance(400) {
            pause();
        }
        let mut numbers = (up_to(size)..=size).take(below(7) as usize);
        numbers.try_for_each(|number| self.read(snapshot, id, number).map(drop))
    }

    fn read(&mut self, snapshot: &mut Snapshot, id: u64, number: u32) -> Result<u64> {
        if !self.pages.contains_key(&number) || chance(500) {
            let mut page = [0; PAGE_SIZE];
            snapshot.read(&self.database, number, 0, &mut page)?;
            self.pages.insert(number, stamp_of(&page));
        }
        let (stamp, mut model) = (self.pages[&number], model());
        trace(|| format!("transaction {id:x} reads {stamp:x} in page {number}"));
        model.read(id, number, stamp);
        model.check_reads(id);
        Ok(stamp)
    }
}

/// Runs statements in autocommit mode, at the same moments as other threads and sessions.
fn write_behind(database: &Database, period: u64) {
    loop {
        thread_idle_until_multiple(period);
        let id = model().begin();
        let Ok(mut snapshot) = Snapshot::take_behind(database, any_wait()).inspect_err(expect_passing) else {
            continue;
        };
        match run_unseen(database, &mut snapshot, id).inspect_err(expect_passing) {
            Ok(()) => model().succeed(id),
            Err(error) if error.kind() != Kind::Unknown => model().fail(id),
            Err(_) => {}
        }
        snapshot.release(database);
    }
}

/// Runs a statement whose reads the program learns of only by its result.
pub(super) fn run_unseen(database: &Database, snapshot: &mut Snapshot, id: u64) -> Result<()> {
    let size = snapshot.size(database)?;
    for number in 1..=size {
        let mut page = [0; PAGE_SIZE];
        snapshot.read(database, number, 0, &mut page)?;
        model().read(id, number, stamp_of(&page));
    }
    if chance(200) {
        pause();
    }
    // It violates a constraint.
    if chance(200) {
        return snapshot.confirm(database);
    }
    let (writes, new_size) = draw_writes(id, size);
    let mut pages = Vec::new();
    for (number, stamp) in writes {
        model().write(id, number, stamp);
        pages.push((number, page_of(number, stamp)));
    }
    let pages: Vec<(u32, &Page)> = pages.iter().map(|(number, page)| (*number, page)).collect();
    snapshot.commit(database, &pages, new_size)?;
    if snapshot.is_behind() {
        reach(c"COMMITTED_BEHIND");
    }
    Ok(())
}

/// Returns the stamps to write, by page number, and the database's new size.
fn draw_writes(id: u64, size: u32) -> (BTreeMap<u32, u64>, u32) {
    let new_size = if chance(300) { up_to(MOST_DATABASE_PAGES) } else { size };
    let some = (0..below(4)).map(|_| up_to(new_size));
    let numbers = some.chain(size + 1..=new_size).chain((new_size != size).then_some(1));
    let writes = numbers.map(|number| (number, stamp(id, if number == 1 { new_size } else { number })));
    (writes.collect(), new_size)
}

/// Faults may make a transaction fail, but only with an error after which a program can try again.
fn expect_passing(error: &Error) {
    const BUSY: i32 = 5;
    match (error.kind(), error.sqlite_code()) {
        (Kind::Sql, BUSY_SNAPSHOT) => reach(c"SNAPSHOT_OUTRUN"),
        (Kind::Sql, RUN_AGAIN) => reach(c"RUN_AGAIN"),
        (Kind::Stale, _) => reach(c"SNAPSHOT_GONE"),
        (Kind::Sql, BUSY) | (Kind::NoLeader | Kind::Retry | Kind::TransactionLost | Kind::Unknown, _) => {}
        _ => violation(format!("unexpected error: {error}")),
    }
}

/// Runs transactions at a leader. `single_writes` per mille of them are one statement that changes a page.
fn run_session(period: u64, single_writes: u32) {
    loop {
        thread_idle(between(1000, election_time()));
        if let Some(mut conn) = Link::open(0, false, true).map(Conn::new) {
            while run_statements(&mut conn, period, single_writes).is_some() {
                // Sessions begin at the same moments, so that their transactions share entries.
                thread_idle_until_multiple(period);
            }
        }
    }
}

/// Runs one transaction. Returns None if a request has failed.
fn run_statements(conn: &mut Conn, period: u64, single_writes: u32) -> Option<()> {
    let id = model().begin();
    // It writes few values to few pages, so that it often changes nothing.
    let values = if chance(500) { 1 } else { 3 };
    let set = || format!("SET {id} {} {}", 1 + up_to(2), below(values));
    if chance(single_writes) {
        let number = 1 + up_to(2);
        execute(conn, &format!("SET {id} {number} {}", stamp(id, number)))?;
    } else if chance(250) {
        let sql = format!("GET {id} {}", up_to(4));
        send(
            conn,
            &Request::QuerySql {
                db: 0,
                sql: sql.as_bytes(),
                params: Params::NONE,
            },
        )?;
    } else if chance(350) {
        execute(conn, &set())?;
    } else {
        execute(conn, if chance(500) { "BEGIN" } else { "BEGIN IMMEDIATE" })?;
        for _ in 0..up_to(2) {
            execute(conn, &set())?;
            model().check_reads(id);
            pause();
        }
        if chance(400) {
            thread_idle(below(2 * period));
        }
        model().demand_newest(id);
        execute(conn, "COMMIT")?;
    }
    model().succeed(id);
    reach(c"STATEMENTS_DONE");
    Some(())
}

pub(super) fn execute(conn: &mut Conn, sql: &str) -> Option<()> {
    trace(|| format!("a session sends {sql}"));
    let has_returning = sql.starts_with("SET") && chance(300);
    let (db, sql, params) = (0, sql.as_bytes(), Params::NONE);
    match has_returning {
        true => send(conn, &Request::QuerySql { db, sql, params }),
        false => send(conn, &Request::ExecSql { db, sql, params }),
    }
}

pub(super) fn send(conn: &mut Conn, request: &Request<'_>) -> Option<()> {
    matches!(conn.call(request, Instant::now()), Ok(Response::Empty)).then_some(())
}
