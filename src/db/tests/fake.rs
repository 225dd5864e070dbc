//! Tests sessions against scripted leaders whose responses are late, truncated, duplicated or missing.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::db::handles::session::tests::one;
use crate::db::*;
use crate::fake_replies::{failure, message, number, text};
use crate::limits::Timeout;
use crate::net::parse_csv;
use crate::testing::benchmark;
use crate::wire::{Header, Request};

pub(super) const COMPLETE: u64 = u64::MAX;
pub(super) const MORE: u64 = 0xeeee_eeee_eeee_eeee;

pub(super) const NUMBERS: &str = "SELECT last_insert_rowid(), changes()";

/// A callback that returns a fake leader's response, or None to close the connection. It receives the connection's number, the
/// request, and a `When` code. That code tells which transaction state the request requires.
type Script = dyn Fn(usize, &Request<'_>, u8) -> Option<Vec<u8>> + Send + Sync;

/// Starts a fake leader and returns its address. Like upstream dqlite, it runs every request, even one that is conditional on the
/// transaction state (`When`).
fn leader(script: impl Fn(usize, &Request<'_>) -> Option<Vec<u8>> + Send + Sync + 'static) -> String {
    leader_when(|_| false, move |connection, request, _| script(connection, request))
}

/// Starts a fake leader for the rest of the test, and returns its address. It greets the connections for which `is_ours` is true
/// as this library does, but has forgotten all receipts.
pub(super) fn leader_when(
    is_ours: fn(usize) -> bool,
    script: impl Fn(usize, &Request<'_>, u8) -> Option<Vec<u8>> + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (script, own): (Arc<Script>, _) = (Arc::new(script), address.clone());
    thread::spawn(move || {
        // Who only asks for the leader is not counted.
        let sessions = Arc::new(Mutex::new(0));
        for stream in listener.incoming() {
            let (script, own, sessions) = (Arc::clone(&script), own.clone(), Arc::clone(&sessions));
            thread::spawn(move || serve(stream.unwrap(), &own, &sessions, is_ours, &*script));
        }
    });
    address
}

fn serve(mut stream: TcpStream, address: &str, sessions: &Mutex<usize>, is_ours: fn(usize) -> bool, script: &Script) {
    let mut word = [0; 8];
    let mut number_of_session = 0;
    let _ = stream.read_exact(&mut word);
    while stream.read_exact(&mut word).is_ok() {
        let header = Header::parse(&word);
        let mut body = vec![0; header.body_len() as usize];
        stream.read_exact(&mut body).unwrap();
        let answer = match Request::decode(header, &body).unwrap() {
            Request::Leader => Some(message(1, |out| {
                number(1, out);
                text(address, out);
            })),
            Request::Open { .. } => {
                let mut sessions = sessions.lock();
                number_of_session = *sessions;
                *sessions += 1;
                Some(of_words(4, &[0, is_ours(number_of_session).into(), 1, 1, 1]))
            }
            Request::Writer { .. } => Some(of_words(208, &[1; 4])),
            Request::Outcome { .. } => Some(of_words(209, &[3, 0])),
            Request::Cluster { .. } => Some(of_words(3, &[0])),
            request if sql(&request) == "PRAGMA dqlitepy_no_columns" => Some(rows(1, &[], COMPLETE)),
            request => script(number_of_session, &request, word[6]),
        };
        let Some(answer) = answer else { return };
        let _ = stream.write_all(&answer);
    }
}

pub(super) fn of_words(kind: u8, words: &[u64]) -> Vec<u8> {
    message(kind, |out| words.iter().for_each(|word| number(*word, out)))
}

pub(crate) fn session(address: &str, timeout_ms: u32) -> Arc<SharedSession> {
    let connector = Arc::new(Connector::new(None, parse_csv(address).unwrap()));
    let timeout = Timeout::new(&limits::NODE_CALL);
    timeout.set(timeout_ms);
    Arc::new(SharedSession::open("test.db", connector, Arc::default(), timeout).unwrap())
}

pub(crate) fn sql<'a>(request: &Request<'a>) -> &'a str {
    match *request {
        Request::ExecSql { sql, .. } | Request::QuerySql { sql, .. } | Request::Prepare { sql, .. } => {
            std::str::from_utf8(sql).unwrap()
        }
        _ => "",
    }
}

pub(crate) fn result(rows_affected: u64) -> Vec<u8> {
    message(6, |out| {
        number(7, out);
        number(rows_affected, out);
    })
}

/// Encodes a ROWS message with integer columns named `a`, `b` and `c`.
pub(crate) fn rows(columns: usize, values: &[u64], end: u64) -> Vec<u8> {
    message(7, |out| {
        number(columns as u64, out);
        for name in ["a", "b", "c"].iter().take(columns) {
            text(name, out);
        }
        for row in values.chunks(columns) {
            number((0..columns).map(|column| 1 << (4 * column)).sum(), out);
            row.iter().for_each(|value| number(*value, out));
        }
        number(end, out);
    })
}

fn prepared() -> Vec<u8> {
    statement(0, 0)
}

/// Encodes the answer to PREPARE.
pub(crate) fn statement(id: u64, parameters: u64) -> Vec<u8> {
    message(5, |out| {
        number(id << 32, out);
        number(parameters, out);
    })
}

/// Returns a sender, and a function that blocks until the test sends on it. Tests use the pair to delay a fake leader's response.
fn gate() -> (Sender<()>, impl Fn()) {
    let (open, opened) = channel();
    let opened = Mutex::new(opened);
    (open, move || opened.lock().recv().unwrap_or_default())
}

#[test]
fn numbers_that_come_late_are_no_answer_to_the_next_statement() {
    for inside in [false, true] {
        let (open, wait) = gate();
        let address = leader(move |_, request| match (request, sql(request)) {
            (Request::Prepare { .. }, _) => Some(prepared()),
            (Request::Query { .. }, _) => Some(rows(1, &[5], COMPLETE)),
            (_, NUMBERS) => {
                wait();
                Some(rows(2, &[111, 222], COMPLETE))
            }
            (Request::QuerySql { .. }, _) => Some(rows(1, &[42], COMPLETE)),
            _ => Some(result(0)),
        });
        let session = session(&address, 20_000);
        if inside {
            session.exec("BEGIN").unwrap();
        }
        // A committed statement succeeds without its numbers. Its rows show how many it has changed.
        session.set_timeout(1500).unwrap();
        let changes = session.exec("INSERT INTO t VALUES (5) RETURNING a");
        let expected = if inside { Err(Kind::TransactionLost) } else { Ok(1) };
        assert_eq!(changes.map(|it| it.rows_affected).map_err(|it| it.kind()), expected);
        session.set_timeout(20_000).unwrap();
        open.send(()).unwrap();
        if inside {
            assert_eq!(session.commit().unwrap_err().kind(), Kind::TransactionLost);
            session.rollback().unwrap();
        }
        assert_eq!(one(&session, "SELECT 42"), 42);
    }
}

#[test]
fn rows_of_an_attempt_that_failed_are_not_among_those_of_the_next() {
    let again = |code: u64| {
        let address = leader(move |connection, request| match request {
            Request::Prepare { .. } => Some(prepared()),
            _ if connection == 0 => {
                let mut answer = rows(1, &[1, 2], MORE);
                answer.extend(failure(code, "not now"));
                Some(answer)
            }
            _ => Some(rows(1, &[1, 2, 3], COMPLETE)),
        });
        let connector = Arc::new(Connector::new(None, parse_csv(&address).unwrap()));
        let deadline = Instant::now() + Duration::from_secs(20);
        let busy = Duration::from_secs(1);
        Database::open("test.db", connector, Arc::default(), &Arc::default(), busy, deadline).unwrap()
    };
    let deadline = || Instant::now() + Duration::from_secs(20);
    let whole = r#"[{"a":1},{"a":2},{"a":3}]"#;
    for code in [10250, 12, 5] {
        let database = again(code);
        let kind = |sql| database.query(sql, deadline()).map_err(|error| error.kind());
        let expected = if code == 5 { Kind::Sql } else { Kind::Retry };
        assert_eq!(kind("SELECT a FROM t"), Err(expected), "{code}");
        assert_eq!(kind("SELECT a FROM t"), Ok(whole.into()), "{code}");
        let error = again(code)
            .query("INSERT INTO t SELECT a FROM t RETURNING a", deadline())
            .unwrap_err();
        let expected = if code == 5 { Kind::Sql } else { Kind::Unknown };
        assert_eq!(error.kind(), expected, "{error}");
    }
}

/// The state of a fake leader that behaves like upstream dqlite: it runs every request, even one that is conditional on the
/// transaction state (`When`).
#[derive(Default)]
struct Foreign {
    inside: bool,
    locked: bool,
    open: Vec<String>,
    kept: Vec<String>,
}

impl Foreign {
    fn answer(&mut self, sql: &str) -> Vec<u8> {
        match sql {
            "BEGIN IMMEDIATE" if self.locked => {
                self.locked = false;
                failure(5, "database is locked")
            }
            "BEGIN" | "BEGIN IMMEDIATE" if self.inside => failure(1, "cannot start a transaction within a transaction"),
            "BEGIN" | "BEGIN IMMEDIATE" => {
                self.inside = true;
                result(0)
            }
            "ROLLBACK" | "COMMIT" if !self.inside => failure(1, "no transaction is active"),
            "ROLLBACK" | "COMMIT" => {
                let open = std::mem::take(&mut self.open);
                self.kept.extend(open.into_iter().filter(|_| sql == "COMMIT"));
                self.inside = false;
                result(0)
            }
            _ if sql.starts_with("SELECT") => rows(1, &[0], COMPLETE),
            _ => {
                let into = if self.inside { &mut self.open } else { &mut self.kept };
                into.push(sql.to_owned());
                result(1)
            }
        }
    }
}

#[test]
fn a_group_that_meets_another_leader_sends_it_no_conditions() {
    let foreign = Arc::new(Mutex::new(Foreign {
        locked: true,
        ..Foreign::default()
    }));
    let other = Arc::clone(&foreign);
    let address = leader_when(
        |connection| connection == 0,
        move |connection, request, _| {
            Some(match (connection, sql(request)) {
                (0, _) => failure(10250, "not leader"),
                (_, sql) => other.lock().answer(sql),
            })
        },
    );
    let connector = Arc::new(Connector::new(None, parse_csv(&address).unwrap()));
    let mut session = Session::new(connector, "test.db".to_owned(), Arc::default());
    session.settings.set_busy(Duration::from_secs(2));
    let inserts = ["INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (2)"];
    let done = group_commit::run(&mut session, &inserts, Instant::now() + Duration::from_secs(5));
    assert!(done.iter().all(Result::is_ok), "{done:?}");
    assert_eq!(foreign.lock().kept, inserts);
}

/// If a reconnect loses temporary tables between two statements of one `exec` call, the next call fails with `SettingsLost`.
#[test]
fn settings_that_are_lost_amid_a_text_are_missed_by_the_next_call() {
    let address = leader(|connection, request| {
        Some(match (connection, sql(request)) {
            (0, "INSERT INTO t VALUES (2)") => failure(10250, "not leader"),
            (_, sql) if sql.starts_with("SELECT") => rows(1, &[0], COMPLETE),
            _ => result(1),
        })
    });
    let session = session(&address, 5000);
    session.exec("CREATE TEMP TABLE x(a)").unwrap();
    let error = session
        .exec("INSERT INTO t VALUES (1); INSERT INTO t VALUES (2)")
        .unwrap_err();
    assert_eq!(error.kind(), Kind::Unknown, "{error}");
    assert!(
        error.message().contains("this one and those behind it were not run"),
        "{error}"
    );
    let error = session.exec("INSERT INTO t VALUES (3)").unwrap_err();
    assert_eq!(error.kind(), Kind::SettingsLost, "{error}");
    session.exec("INSERT INTO t VALUES (3)").unwrap();
}

#[test]
fn a_transaction_of_which_it_cannot_be_told_whether_it_is_open_is_lost() {
    let foreign = Arc::new(Mutex::new(Foreign::default()));
    let other = Arc::clone(&foreign);
    let address = leader(move |_, request| {
        let mut state = other.lock();
        Some(match sql(request) {
            // As ON CONFLICT ROLLBACK has it.
            "INSERT INTO t VALUES (1)" => {
                state.inside = false;
                failure(2067, "UNIQUE constraint failed: t.a")
            }
            "BEGIN" => failure(5, "checkpoint in progress"),
            sql => state.answer(sql),
        })
    });
    let session = session(&address, 5000);
    session.exec("BEGIN IMMEDIATE").unwrap();
    assert_eq!(
        session.exec("INSERT INTO t VALUES (1)").unwrap_err().sqlite_code(),
        2067
    );
    let error = session.exec("INSERT INTO t VALUES (2)").map(|_| ());
    assert_eq!(error.map_err(|error| error.kind()), Err(Kind::TransactionLost));
    session.rollback().unwrap();
    assert_eq!(foreign.lock().kept, [""; 0]);
}

#[test]
fn an_answer_that_makes_no_sense_leaves_open_whether_a_write_was_made() {
    let garbled = || {
        message(7, |out| {
            number(1, out);
            text("a", out);
            // No value has this type.
            number(6, out);
            number(COMPLETE, out);
        })
    };
    let address = leader(move |_, request| {
        Some(match request {
            Request::Prepare { .. } => prepared(),
            Request::Query { .. } | Request::QuerySql { .. } => garbled(),
            _ => message(8, |out| number(0, out)),
        })
    });
    let session = session(&address, 20_000);
    let kind = |sql: &str| session.exec(sql).map(|_| ()).map_err(|error| error.kind());
    assert_eq!(kind("INSERT INTO t VALUES (1)"), Err(Kind::Unknown));
    assert_eq!(kind("INSERT INTO t VALUES (1) RETURNING a"), Err(Kind::Unknown));
    assert_eq!(kind("SELECT a FROM t"), Err(Kind::Internal));
    let step = |sql: &str| session.query(sql).unwrap().step().unwrap_err().kind();
    assert_eq!(step("INSERT INTO t VALUES (1) RETURNING a"), Kind::Unknown);
    assert_eq!(step("SELECT a FROM t"), Kind::Internal);
}

#[test]
fn what_nobody_asked_for_is_no_answer() {
    let address = leader(move |connection, request| match (connection, sql(request)) {
        (0, "SELECT 1") => {
            let mut answer = rows(1, &[1], COMPLETE);
            answer.extend(rows(1, &[666], COMPLETE));
            Some(answer)
        }
        _ => Some(rows(1, &[42], COMPLETE)),
    });
    let session = session(&address, 20_000);
    assert_eq!(one(&session, "SELECT 1"), 1);
    assert_eq!(one(&session, "SELECT 2"), 42);
}

/// A batch does not treat an unsolicited message as a response. Otherwise each later response would be matched with the
/// wrong request, and the response to the last statement would be taken for the response to COMMIT.
#[test]
fn what_nobody_asked_for_is_no_answer_to_a_batch() {
    let attempts = Arc::new(AtomicU32::new(0));
    let begun = Arc::clone(&attempts);
    let address = leader(move |_, request| {
        let second = begun.load(Ordering::Relaxed) == 2;
        Some(match (request, sql(request)) {
            (Request::Prepare { .. }, _) => statement(0, 1),
            (_, "BEGIN IMMEDIATE") if begun.fetch_add(1, Ordering::Relaxed) == 1 => [result(0), result(0)].concat(),
            // The COMMIT is on its way before this answer.
            (Request::Exec { .. }, _) if second => {
                thread::sleep(Duration::from_millis(200));
                result(1)
            }
            (_, "COMMIT") if second => failure(10250, "not leader"),
            _ => result(1),
        })
    });
    let session = session(&address, 20_000);
    let (insert, _) = session.prepare("INSERT INTO t VALUES (?)").unwrap();
    let insert = insert.unwrap();
    let batch = || {
        insert.add_batch().unwrap();
        insert.exec_batch().map_err(|error| error.kind())
    };
    assert_eq!(batch(), Ok(1));
    assert_eq!(batch(), Ok(1));
    assert_eq!(attempts.load(Ordering::Relaxed), 3, "the second batch ran again");
}

/// A leader that does not support bulk requests (several statements in one request) gets one request per statement, because it
/// would run only the first statement of a bulk request.
#[test]
fn a_leader_without_bulk_requests_gets_each_statement() {
    let inserts = Arc::new(AtomicU32::new(0));
    let seen = Arc::clone(&inserts);
    let address = leader(move |_, request| {
        Some(match (request, sql(request)) {
            (Request::Prepare { .. }, _) => statement(0, 1),
            (Request::Query { .. }, _) => rows(1, &[], COMPLETE),
            (Request::Exec { params, .. }, _) | (Request::ExecSql { params, .. }, "INSERT INTO t VALUES (1)") => {
                seen.fetch_add(u32::from(params.len() <= 1), Ordering::Relaxed);
                result(1)
            }
            _ => result(0),
        })
    });
    let session = session(&address, 20_000);
    let insert = session.prepare("INSERT INTO t VALUES (?)").unwrap().0.unwrap();
    (0..100).for_each(|_| insert.add_batch().unwrap());
    assert_eq!(insert.exec_batch().unwrap(), 100);
    session
        .load_script(&"INSERT INTO t VALUES (1);".repeat(50), &mut |_, _| true)
        .unwrap();
    assert_eq!(inserts.load(Ordering::Relaxed), 150);
}

/// If the connection breaks in the middle of a batch, the remaining parameter sets do not run in autocommit mode.
#[test]
fn what_is_left_of_a_batch_that_breaks_does_not_run_alone() {
    let inserted = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&inserted);
    let address = leader(move |connection, request| match (request, sql(request)) {
        (Request::Prepare { .. }, _) => Some(statement(0, 1)),
        (Request::Query { .. }, _) => {
            seen.lock().push(format!("{connection} INSERT"));
            Some(rows(1, &[5], COMPLETE))
        }
        (_, sql @ ("BEGIN IMMEDIATE" | "COMMIT")) => {
            seen.lock().push(format!("{connection} {sql}"));
            Some(result(0))
        }
        (_, NUMBERS) if connection == 0 => None,
        (_, NUMBERS) => Some(rows(2, &[1, 1], COMPLETE)),
        _ => Some(result(0)),
    });
    let session = session(&address, 20_000);
    let (insert, _) = session.prepare("INSERT INTO t VALUES (?) RETURNING a").unwrap();
    let insert = insert.unwrap();
    for _ in 0..3 {
        insert.add_batch().unwrap();
    }
    assert_eq!(insert.exec_batch().map_err(|error| error.kind()), Ok(3));
    assert_eq!(
        inserted.lock().join(", "),
        "0 BEGIN IMMEDIATE, 0 INSERT, 1 BEGIN IMMEDIATE, 1 INSERT, 1 INSERT, 1 INSERT, 1 COMMIT"
    );
}

/// If one statement makes a group commit too large, the group's statements are retried individually.
#[test]
fn a_group_whose_commit_is_refused_is_run_one_by_one() {
    let large = "INSERT INTO t VALUES (1)";
    let sent = Arc::new(Mutex::new(Vec::new()));
    let state = Arc::clone(&sent);
    let address = leader_when(
        |_| true,
        move |_, request, _| {
            let sql = sql(request);
            let mut sent = state.lock();
            sent.push(sql.to_owned());
            Some(match sql {
                "COMMIT" => failure(13, "database or disk is full"),
                _ if sql.starts_with("SELECT") => rows(1, &[0], COMPLETE),
                _ if sql == large && sent.iter().any(|before| before == "COMMIT") => {
                    failure(13, "database or disk is full")
                }
                _ => result(1),
            })
        },
    );
    let connector = Arc::new(Connector::new(None, parse_csv(&address).unwrap()));
    let mut session = Session::new(connector, "test.db".to_owned(), Arc::default());
    let inserts = [large, "INSERT INTO t VALUES (2)"];
    let done = group_commit::run(&mut session, &inserts, Instant::now() + Duration::from_secs(5));
    let codes: Vec<_> = done
        .iter()
        .map(|done| done.as_ref().map_or_else(Error::sqlite_code, |_| 0))
        .collect();
    assert_eq!(codes, [13, 0], "{:?}", sent.lock());
}

#[test]
fn who_closes_rows_of_a_write_that_another_thread_waits_for_hears_what_became_of_it() {
    let (open, wait) = gate();
    let address = leader(move |_, request| match request {
        Request::Prepare { .. } => Some(prepared()),
        Request::Query { .. } => Some(rows(1, &[1], MORE)),
        _ => {
            wait();
            None
        }
    });
    let session = session(&address, 20_000);
    for (sql, closed) in [
        ("INSERT INTO t VALUES (1) RETURNING a", Err(Kind::Unknown)),
        ("PRAGMA table_info(t)", Err(Kind::Unknown)),
    ] {
        let rows = session.query(sql).unwrap();
        assert_eq!(rows.step().unwrap(), Next::Row);
        thread::scope(|scope| {
            // A step is refused at the moments when the loop below has the rows.
            let mut steps = (0..10_000_000).map(|_| rows.step().unwrap_err().kind());
            let step = scope.spawn(move || steps.find(|kind| *kind != Kind::Misuse).unwrap());
            // From then on it waits: nobody else has the rows.
            while rows.look(|_| Ok(())).is_ok() && !step.is_finished() {
                thread::yield_now();
            }
            assert_eq!(rows.close().map_err(|error| error.kind()), closed);
            assert_eq!(step.join().unwrap(), Kind::Unknown);
        });
    }
    drop(open);
}

/// The ways in which a call can end while the leader does not respond.
#[derive(Clone, Copy, Debug)]
enum End {
    Closed,
    Interrupted,
    TimedOut,
}

/// A statement that gets no response fails with `Kind::Unknown` only if it may have committed something.
#[test]
fn a_statement_without_an_answer_has_an_unknown_outcome_only_where_it_may_have_been_kept() {
    let lost = [Kind::Shutdown, Kind::TransactionLost, Kind::TransactionLost];
    let cases = [
        ("", "INSERT INTO t VALUES (1)", [Kind::Unknown; 3]),
        ("", "INSERT INTO t VALUES (1) RETURNING a", [Kind::Unknown; 3]),
        ("", "SELECT 1", [Kind::Shutdown, Kind::Interrupted, Kind::Timeout]),
        ("BEGIN", "INSERT INTO t VALUES (1)", lost),
        ("BEGIN", "SELECT 1", lost),
        ("BEGIN", "COMMIT", [Kind::Unknown; 3]),
        ("SAVEPOINT a", "RELEASE a", [Kind::Unknown; 3]),
        ("SAVEPOINT a; SAVEPOINT b", "RELEASE b", lost),
        ("BEGIN; SAVEPOINT a", "RELEASE a", lost),
        // The first one is kept, whatever becomes of the second.
        ("", "INSERT INTO t VALUES (1); SELECT 1", [Kind::Unknown; 3]),
        (
            "",
            "BEGIN; INSERT INTO t VALUES (1); COMMIT; SELECT 1",
            [Kind::Unknown; 3],
        ),
        ("", "BEGIN; INSERT INTO t VALUES (1); SELECT 1", lost),
    ];
    for (before, text, kinds) in cases {
        for (end, kind) in [End::Closed, End::Interrupted, End::TimedOut].into_iter().zip(kinds) {
            let silent = statements(text).last().unwrap().text.to_owned();
            let (came, comes) = channel();
            let came = Mutex::new(came);
            let address = leader(move |_, request| match request {
                Request::Prepare { .. } => Some(prepared()),
                // The one that is prepared has no text.
                _ if sql(request).is_empty() || silent == sql(request) => {
                    came.lock().send(()).unwrap();
                    thread::sleep(Duration::from_secs(20));
                    None
                }
                _ => Some(result(1)),
            });
            let late = matches!(end, End::TimedOut);
            let session = session(&address, 20_000);
            session.exec(before).unwrap();
            session.set_timeout(if late { 1000 } else { 20_000 }).unwrap();
            let error = thread::scope(|scope| {
                let call = scope.spawn(|| session.exec(text).unwrap_err());
                comes.recv_timeout(Duration::from_secs(20)).unwrap();
                match end {
                    End::Closed => session.close(),
                    End::Interrupted => session.interrupt().unwrap(),
                    End::TimedOut => {}
                }
                call.join().unwrap()
            });
            assert_eq!(error.kind(), kind, "{before:?}, {text:?}, {end:?}: {error}");
            let why = ["closed", "interrupted", "deadline"][end as usize];
            assert!(error.message().contains(why), "{error}");
            if !matches!(end, End::Closed) && session.in_transaction().unwrap() {
                // Until ROLLBACK nothing else is said of it.
                assert_eq!(
                    session.commit().unwrap_err().kind(),
                    kind,
                    "{before:?}, {text:?}, {end:?}"
                );
                session.rollback().unwrap();
            }
        }
    }
}

/// While a call waits for a slow leader, it asks the other nodes whether there is a new leader. If those nodes never respond, the
/// call must still return promptly when the leader answers or another thread interrupts the call.
#[test]
fn timed_neither_an_answer_nor_an_interrupt_waits_for_those_who_are_silent() {
    let silent: Vec<TcpListener> = (0..12).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let listed = silent.iter().map(|it| it.local_addr().unwrap().to_string());
    let slow = leader(move |_, request| match sql(request) {
        "SELECT 1" => {
            thread::sleep(limits::LEADER_LOOK + limits::QUICK / 2);
            Some(rows(1, &[1], COMPLETE))
        }
        _ => {
            thread::sleep(Duration::from_secs(20));
            None
        }
    });
    let list: Vec<String> = std::iter::once(slow).chain(listed).collect();
    let session = session(&list.join(","), 20_000);
    let few = limits::QUICK * 5;
    benchmark(few, || {
        let began = Instant::now();
        assert_eq!(one(&session, "SELECT 1"), 1);
        began.elapsed()
    });
    benchmark(few, || {
        thread::scope(|scope| {
            let endless = scope.spawn(|| session.exec("SELECT 2").unwrap_err().kind());
            while !session.wake().is_under_way() {
                thread::yield_now();
            }
            thread::sleep(limits::LEADER_LOOK + limits::QUICK / 2);
            let began = Instant::now();
            session.interrupt().unwrap();
            assert_eq!(endless.join().unwrap(), Kind::Interrupted);
            began.elapsed()
        })
    });
}
