//! Tests that a session reports the true outcome of each write when leaders fail at random.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use dqlitepy_random::{Random, chosen_seeds};
use parking_lot::Mutex;

use crate::db::tests::fake::*;
use crate::db::*;
use crate::fake_replies::{failure, message, number};
use crate::net::parse_csv;
use crate::wire::{Header, Request, Response};

/// The fake leader's state for one connection.
#[derive(Default)]
struct Side {
    /// Whether the fake leader supports requests that are conditional on the transaction state (`When`), as this library does.
    heeds: bool,
    /// Whether the fake leader has lost its leadership. The connection's state is then lost too.
    dead: bool,
    inside: bool,
    open: Vec<u64>,
    /// The length of `open` (the uncommitted row ids) when the batch's savepoint was set.
    savepoint: Option<usize>,
    prepared: Vec<String>,
}

struct World {
    dice: Random,
    sides: HashMap<usize, Side>,
    kept: HashMap<u64, u32>,
    /// The percentage of requests that fail.
    faults: u64,
    /// (connection number, ids of the rows written, description of request and response) for each request.
    log: Vec<(usize, Vec<u64>, String)>,
}

impl Side {
    /// Returns the SQL of a request, and the ids of the rows that it writes.
    fn read(&self, request: &Request<'_>) -> (String, Vec<u64>) {
        let (text, values) = match *request {
            Request::Exec { stmt, params, .. } | Request::Query { stmt, params, .. } => {
                (self.prepared[stmt as usize].clone(), params.iter().collect())
            }
            ref other => (sql(other).to_owned(), Vec::new()),
        };
        let words = text.split(['(', ')', ',', ' ']).filter_map(|word| word.parse().ok());
        let values = values.iter().filter_map(|value| match value {
            Value::Integer(id) => Some(*id as u64),
            _ => None,
        });
        let ids = words.chain(values).collect();
        (text, ids)
    }

    fn end(&mut self) {
        (self.inside, self.savepoint) = (false, None);
        self.open.clear();
    }
}

/// Simulates a successful run of `sql`, which writes the rows `ids`, and returns the encoded response. `kept` counts how often
/// each row was committed.
fn apply(side: &mut Side, kept: &mut HashMap<u64, u32>, sql: &str, ids: &[u64]) -> Vec<u8> {
    let keep = |kept: &mut HashMap<u64, u32>, ids: &[u64]| ids.iter().for_each(|id| *kept.entry(*id).or_default() += 1);
    match sql {
        "BEGIN" | "BEGIN DEFERRED" | "BEGIN IMMEDIATE" if side.inside => {
            return failure(1, "cannot start a transaction within a transaction");
        }
        "BEGIN" | "BEGIN DEFERRED" | "BEGIN IMMEDIATE" => side.inside = true,
        "COMMIT" | "ROLLBACK" if !side.inside => return failure(1, "no transaction is active"),
        "COMMIT" => {
            keep(kept, &side.open);
            side.end();
        }
        "ROLLBACK" => side.end(),
        "SAVEPOINT dqlitepy_batch" => side.savepoint = Some(side.open.len()),
        "RELEASE dqlitepy_batch" | "ROLLBACK TO dqlitepy_batch" if side.savepoint.is_none() => {
            return failure(1, "no such savepoint: dqlitepy_batch");
        }
        "RELEASE dqlitepy_batch" => side.savepoint = None,
        "ROLLBACK TO dqlitepy_batch" => side.open.truncate(side.savepoint.unwrap_or_default()),
        _ if side.inside => side.open.extend(ids),
        _ => keep(kept, ids),
    }
    result(ids.len() as u64)
}

/// Describes a response for the log, by listing its message types and failure codes.
fn in_words(mut answer: &[u8]) -> String {
    let mut words = Vec::new();
    while let Some((header, rest)) = answer.split_first_chunk() {
        let header = Header::parse(header);
        let (body, rest) = rest.split_at(header.body_len() as usize);
        words.push(match Response::decode(header, body) {
            Ok(Response::Failure { code, .. }) => format!("FAILURE {code}"),
            Ok(other) => other.name().to_owned(),
            Err(fault) => fault.to_string(),
        });
        answer = rest;
    }
    words.join(" and ")
}

fn is_ours(connection: usize) -> bool {
    connection % 5 < 3
}

impl World {
    fn answer(&mut self, connection: usize, request: &Request<'_>, when: u8) -> (Option<Vec<u8>>, Duration) {
        let heeds = is_ours(connection);
        let side = self.sides.entry(connection).or_insert_with(|| Side {
            heeds,
            ..Side::default()
        });
        let (text, ids) = side.read(request);
        let (answer, late) = self.answer_to(connection, request, &text, &ids, when);
        let said = answer.as_deref().map_or("closes".to_owned(), in_words);
        let line = format!("{text}, condition {when}: {said}, {late:?} late");
        self.log.push((connection, ids, line));
        (answer, late)
    }

    fn answer_to(
        &mut self,
        connection: usize,
        request: &Request<'_>,
        text: &str,
        ids: &[u64],
        when: u8,
    ) -> (Option<Vec<u8>>, Duration) {
        let at_once = |bytes| (Some(bytes), Duration::ZERO);
        let Some(side) = self.sides.get_mut(&connection) else {
            unreachable!()
        };
        if side.dead {
            return at_once(failure(if when == 0 { 10250 } else { 12 }, "not leader"));
        }
        if side.heeds && when != 0 && !side.inside {
            return at_once(failure(12, "not wanted in this state of the transaction"));
        }
        match request {
            Request::Prepare { .. } => {
                side.prepared.push(text.to_owned());
                let parameters = text.matches('?').count() as u64;
                at_once(statement(side.prepared.len() as u64 - 1, parameters))
            }
            Request::Finalize { .. } => at_once(message(8, |out| number(0, out))),
            Request::Query { .. } | Request::QuerySql { .. } => self.run(connection, text, ids, when, true),
            _ => self.run(connection, text, ids, when, false),
        }
    }

    /// Prints the logged traffic of every connection that wrote a row whose id is in `ids`.
    fn tell_of(&self, ids: &[u64]) {
        let wrote = self
            .log
            .iter()
            .filter(|(_, wrote, _)| wrote.iter().any(|id| ids.contains(id)));
        let connections: HashSet<usize> = wrote.map(|(at, ..)| *at).collect();
        for (at, ids, line) in self.log.iter().filter(|(at, ..)| connections.contains(at)) {
            eprintln!("connection {at}: {ids:?} {line}");
        }
    }

    fn run(
        &mut self,
        connection: usize,
        text: &str,
        ids: &[u64],
        when: u8,
        yields: bool,
    ) -> (Option<Vec<u8>>, Duration) {
        let wrong = self.dice.below(100) < self.faults;
        let (fault, with_effect) = (self.dice.below(13), self.dice.below(2) == 0);
        let Some(side) = self.sides.get_mut(&connection) else {
            unreachable!()
        };
        if text == NUMBERS && is_ours(connection) {
            return (Some(result(0)), Duration::ZERO);
        }
        if text == NUMBERS || text.starts_with("SELECT") {
            let zeros = if text == NUMBERS { &[0, 0][..] } else { &[0] };
            return (Some(rows(zeros.len(), zeros, COMPLETE)), Duration::ZERO);
        }
        let mut done = Duration::ZERO;
        let answered = |bytes: Vec<u8>| match yields && bytes[4] == 6 {
            true => rows(1, ids, COMPLETE),
            false if when == 3 && bytes[4] == 6 => of_words(6, &[ids.len() as u64; 2]),
            false => bytes,
        };
        let behind = |answer: Vec<u8>| match yields {
            true => [rows(1, ids, MORE), answer].concat(),
            false => answer,
        };
        let lost = |side: &mut Side, kept: &mut HashMap<u64, u32>| {
            if with_effect {
                apply(side, kept, text, ids);
            }
            side.end();
            side.dead = true;
        };
        let answer = match fault {
            _ if !wrong => Some(answered(apply(side, &mut self.kept, text, ids))),
            0 => None,
            1 => {
                apply(side, &mut self.kept, text, ids);
                None
            }
            2 => {
                side.end();
                side.dead = true;
                Some(if with_effect {
                    failure(10250, "not leader")
                } else {
                    failure(12, "no database opened")
                })
            }
            3 => {
                side.end();
                side.dead = true;
                Some(behind(failure(10250, "not leader")))
            }
            4 => {
                lost(side, &mut self.kept);
                Some(behind(failure(10506, "leadership lost")))
            }
            5 => {
                lost(side, &mut self.kept);
                Some(failure(10, "leader exec failed"))
            }
            6 => Some(failure(5, "database is locked")),
            7 => Some(behind(failure(5, "database is locked"))),
            // ON CONFLICT ROLLBACK, and ABORT.
            8 if text.starts_with("INSERT") => {
                side.end();
                Some(behind(failure(2067, "UNIQUE constraint failed: t.a")))
            }
            9 if text.starts_with("INSERT") => Some(failure(2067, "UNIQUE constraint failed: t.a")),
            10 => {
                done = LATE;
                Some(answered(apply(side, &mut self.kept, text, ids)))
            }
            11 => {
                apply(side, &mut self.kept, text, ids);
                Some(message(10, |out| [0, 0].iter().for_each(|word| number(*word, out))))
            }
            // Of those that are sent together nobody could tell a second answer from that to the next one.
            _ if when == 1 => Some(answered(apply(side, &mut self.kept, text, ids))),
            _ => Some([answered(apply(side, &mut self.kept, text, ids)), result(99)].concat()),
        };
        (answer, done)
    }
}

const PATIENCE_MS: u32 = 400;
const LATE: Duration = Duration::from_millis(500);

/// The outcome that the session reported for a write.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Said {
    Made,
    NotMade,
    Unknown,
}

fn said<T>(outcome: &Result<T>) -> Said {
    match outcome {
        Ok(_) => Said::Made,
        Err(error) if error.kind() == Kind::Unknown => Said::Unknown,
        Err(_) => Said::NotMade,
    }
}

struct Record {
    next: AtomicU64,
    said: Mutex<Vec<(Vec<u64>, Said)>>,
}

impl Record {
    fn ids(&self, count: u64) -> Vec<u64> {
        let first = self.next.fetch_add(count, Ordering::Relaxed);
        (first..first + count).collect()
    }

    fn note(&self, ids: Vec<u64>, said: Said) {
        self.said.lock().push((ids, said));
    }
}

fn insert(ids: &[u64]) -> String {
    let values: Vec<String> = ids.iter().map(|id| format!("({id})")).collect();
    format!("INSERT INTO t VALUES {}", values.join(", "))
}

fn batch(session: &Arc<SharedSession>, ids: &[u64]) -> Result<()> {
    let (Some(statement), _) = session.prepare("INSERT INTO t VALUES (?)")? else {
        unreachable!()
    };
    for id in ids {
        statement.bind(1, Value::Integer(*id as i64))?;
        statement.add_batch()?;
    }
    statement.exec_batch().map(drop)
}

fn returning(session: &Arc<SharedSession>, ids: &[u64]) -> Result<()> {
    let rows = session.query(&format!("{} RETURNING a", insert(ids)))?;
    while rows.step()? == Next::Row {}
    Ok(())
}

/// Writes the rows through a randomly chosen API.
fn write(session: &Arc<SharedSession>, dice: &mut Random, ids: &[u64]) -> Result<()> {
    match dice.below(5) {
        0 => session.exec(&insert(ids)).map(drop),
        // What ends the call while it reads leaves the rows there.
        4 => session.exec(&format!("{}; SELECT 1", insert(ids))).map(drop),
        1 => session.exec(&format!("{} RETURNING a", insert(ids))).map(drop),
        2 => returning(session, ids),
        _ => batch(session, ids),
    }
}

fn is_inside(session: &SharedSession) -> bool {
    session.in_transaction().unwrap_or(false)
}

/// Runs a transaction of random writes, and records its reported outcome.
fn transaction(session: &Arc<SharedSession>, dice: &mut Random, record: &Record) {
    let mut inside = Vec::new();
    let mut going = session.begin(Mode::Immediate).is_ok();
    for _ in 0..dice.below(5) {
        let ids = record.ids(1 + dice.below(3));
        if !going {
            break;
        }
        match write(session, dice, &ids) {
            Ok(()) => inside.extend(ids),
            Err(_) => record.note(ids, Said::NotMade),
        }
        // Some errors end a transaction; what follows would stand alone.
        going = is_inside(session);
    }
    let mut ended = match going {
        true => said(&session.commit()),
        false => Said::NotMade,
    };
    // Refused, and so still open; or lost, by this one too. What is said last counts, unless the session was closed.
    if going && is_inside(session) {
        let again = session.commit();
        if !matches!(&again, Err(error) if error.kind() == Kind::Misuse) {
            ended = said(&again);
        }
    }
    record.note(inside, ended);
    while is_inside(session) {
        let refused = session.rollback().err();
        assert_ne!(refused.map(|error| error.kind()), Some(Kind::TransactionLost));
    }
}

/// A guard that stops the interrupting thread, even if the test panics.
struct End<'a>(&'a AtomicBool);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn one_session(address: &str, seed: u64, rounds: u32, record: &Record) {
    let mut dice = Random::new(seed);
    let open = || {
        // A busy machine may need longer for the connection.
        let session = session(address, 20_000);
        session.set_timeout(PATIENCE_MS).unwrap();
        session.set_busy_timeout(Duration::from_millis(50)).unwrap();
        session
    };
    let current = Mutex::new(open());
    let over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let mut dice = Random::new(seed + 1);
            while !over.load(Ordering::Relaxed) {
                thread::sleep(Duration::from_micros(dice.below(20_000)));
                let session = Arc::clone(&current.lock());
                match dice.below(8) {
                    0 => session.close(),
                    // It may be closed.
                    _ => drop(session.interrupt()),
                }
            }
        });
        let _end = End(&over);
        for _ in 0..rounds {
            let mut current = current.lock();
            if current.is_closed() {
                *current = open();
            }
            let session = Arc::clone(&current);
            drop(current);
            if dice.below(3) == 0 {
                transaction(&session, &mut dice, record);
            } else {
                let ids = record.ids(1 + dice.below(4));
                let outcome = write(&session, &mut dice, &ids);
                record.note(ids, said(&outcome));
            }
        }
    });
}

/// Runs concurrent writers on one handle, so that they use group commits.
fn group(address: &str, seed: u64, rounds: u32, record: &Record) {
    let connector = Arc::new(Connector::new(None, parse_csv(address).unwrap()));
    let deadline = || Instant::now() + Duration::from_millis(PATIENCE_MS.into());
    let (busy, wake) = (Duration::from_millis(50), Arc::new(WakeSlot::default()));
    let Ok(database) = Database::open(
        "test.db",
        connector,
        Arc::clone(&wake),
        &Arc::default(),
        busy,
        deadline(),
    ) else {
        return;
    };
    thread::scope(|scope| {
        for writer in 0..4 {
            let (database, wake) = (&database, &wake);
            scope.spawn(move || {
                let mut dice = Random::new(seed + writer);
                for round in 0..rounds {
                    // The node is stopped in the middle of what the others do.
                    if writer == 0 && round == rounds - 1 {
                        wake.close(Error::new(Kind::Shutdown, "the node was stopped during the call"));
                    }
                    let ids = record.ids(1 + dice.below(2));
                    let outcome = match dice.below(4) {
                        0 => database
                            .query(&format!("{} RETURNING a", insert(&ids)), deadline())
                            .map(|json| {
                                let counted = json.iter().filter(|byte| **byte == b'{').count();
                                assert_eq!(counted, ids.len(), "rows that come twice");
                            }),
                        _ => database.exec(&insert(&ids), deadline()).map(drop),
                    };
                    record.note(ids, said(&outcome));
                }
            });
        }
    });
}

#[test]
fn what_is_said_of_writes_is_so() {
    // OUTCOMES=1000 cargo test ... for as many.
    let seeds = std::env::var("OUTCOMES").map_or(3, |count| count.parse().unwrap());
    for (seed, faults) in chosen_seeds(7..7 + seeds).zip([5, 15, 40].into_iter().cycle()) {
        let world = Arc::new(Mutex::new(World {
            dice: Random::new(seed),
            sides: HashMap::new(),
            kept: HashMap::new(),
            faults,
            log: Vec::new(),
        }));
        let leaders = Arc::clone(&world);
        let address = leader_when(is_ours, move |connection, request, when| {
            let (answer, late) = leaders.lock().answer(connection, request, when);
            thread::sleep(late);
            answer
        });
        let record = Record {
            next: AtomicU64::new(1),
            said: Mutex::default(),
        };
        thread::scope(|scope| {
            scope.spawn(|| one_session(&address, seed + 100, 300, &record));
            scope.spawn(|| (0..6).for_each(|part| group(&address, seed + 200 + part * 10, 10, &record)));
        });
        let (world, said) = (world.lock(), record.said.into_inner());
        let mut counts = [0; 3];
        for (ids, said) in &said {
            let there: Vec<u32> = ids.iter().map(|id| world.kept.get(id).copied().unwrap_or(0)).collect();
            let so = match said {
                Said::Made => there.iter().all(|count| *count == 1),
                Said::NotMade => there.iter().all(|count| *count == 0),
                Said::Unknown => there.iter().all(|count| *count == 0) || there.iter().all(|count| *count == 1),
            };
            if !so {
                world.tell_of(ids);
            }
            assert!(
                so,
                "seed {seed}: {said:?} is said of {ids:?}, which are there {there:?} times"
            );
            counts[*said as usize] += 1;
        }
        assert!(counts.iter().all(|count| *count > 0), "{counts:?}");
        eprintln!("seed {seed}: made, not made, unknown: {counts:?}");
    }
}
