//! Tests streamed rows on a real node.

use super::*;
use crate::db::handles::session::Mode;
use crate::db::handles::session::tests::*;
use crate::error::Kind;
use crate::limits;
use crate::wire::Value;

#[test]
fn rows_stream_while_their_session_runs_other_statements() {
    let fixture = Fixture::new("stream");
    for session in [fixture.session(), fixture.remote()] {
        let other = fixture.session();
        let rows = session.query(MANY).unwrap();
        assert_eq!(session.state().err().unwrap().kind(), Kind::Misuse);
        assert_eq!(one(&other, "SELECT 5"), 5);
        for number in 1..=20_000 {
            assert_eq!(integer(&rows), number);
            if number % 5000 == 0 {
                assert_eq!(one(&session, "SELECT 4"), 4);
            }
        }
        assert_eq!(rows.step().unwrap(), Next::Done);
        assert_eq!(rows.step().unwrap(), Next::Done);
        assert_eq!(one(&session, "SELECT 6"), 6);
        // Many rows at a time; also across the parts.
        let rows = session.query(MANY).unwrap();
        let (mut total, mut sum) = (0, 0);
        loop {
            let (found, _) = rows
                .fetch(100, &mut |_, _, value| {
                    if let Value::Integer(number) = value {
                        sum += number;
                    }
                })
                .unwrap();
            total += found;
            if found == 0 {
                break;
            }
        }
        assert_eq!((total, sum), (20_000, 20_000 * 20_001 / 2));
    }
}

#[test]
fn buffered_rows_free_the_session_and_keep_their_position() {
    let fixture = Fixture::new("buffered");
    let session = fixture.session();
    let rows = session.query(MANY).unwrap();
    assert_eq!(integer(&rows), 1);
    for number in 2..=20_000 {
        if number % 5000 == 2 {
            rows.buffer().unwrap();
            assert_eq!(one(&session, "SELECT 6"), 6);
        }
        assert_eq!(integer(&rows), number);
    }
    assert_eq!(rows.step().unwrap(), Next::Done);
}

#[test]
fn a_failure_of_buffering_comes_again_behind_the_rows() {
    let fixture = Fixture::new("overfull");
    let session = fixture.session();
    session.set_max_result(1 << 20).unwrap();
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i, zeroblob(1000) FROM n";
    let rows = session.query(endless).unwrap();
    assert_eq!(rows.buffer().unwrap_err().sqlite_code(), TOO_BIG);
    assert_eq!(one(&session, "SELECT 6"), 6);
    (1..=500).for_each(|number| assert_eq!(integer(&rows), number));
    let failure = (0..1000).find_map(|_| rows.step().err());
    assert_eq!(failure.unwrap().sqlite_code(), TOO_BIG);
}

#[test]
fn closing_rows_in_the_middle_frees_the_session() {
    let fixture = Fixture::new("middle");
    let session = fixture.session();
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i, hex(zeroblob(500)) FROM n";
    for _ in 0..5 {
        let rows = session.query(endless).unwrap();
        assert_eq!(integer(&rows), 1);
        rows.close().unwrap();
        assert_eq!(rows.step().unwrap_err().kind(), Kind::Misuse);
        assert_eq!(one(&session, "SELECT 6"), 6);
    }
    // In a transaction the connection must stay.
    session
        .exec("CREATE TABLE t(a); BEGIN; INSERT INTO t VALUES (1)")
        .unwrap();
    let rows = session.query(MANY).unwrap();
    rows.close().unwrap();
    assert!(session.in_transaction().unwrap());
    session.commit().unwrap();
    // A write with rows is carried through.
    let rows = session
        .query(&format!(
            "INSERT INTO t SELECT i FROM ({}) RETURNING a, hex(zeroblob(10))",
            MANY.replace(", 'row ' || i", "")
        ))
        .unwrap();
    drop(rows);
    assert_eq!(one(&session, "SELECT count(*) FROM t"), 20_001);
    // An endless read leaves its transaction open.
    session.begin(Mode::Deferred).unwrap();
    session.query(endless).unwrap().close().unwrap();
    session.commit().unwrap();
    assert_eq!(one(&session, "SELECT 1"), 1);
}

#[test]
fn a_short_first_part_does_not_make_a_small_result_occupy_its_session() {
    let fixture = Fixture::new("short");
    let (session, sql) = (fixture.session(), format!("{MANY} LIMIT 500"));
    session.query(&sql).unwrap().close().unwrap();
    let rows = session.query(&sql).unwrap();
    assert!(rows.look(|part| Ok(part.size())).unwrap() < 500);
    session.state().unwrap();
    (1..=500).for_each(|number| assert_eq!(integer(&rows), number));
    assert_eq!(rows.step().unwrap(), Next::Done);
}

#[test]
fn an_error_behind_the_first_rows_is_reported_once_they_are_read() {
    let fixture = Fixture::new("late");
    let session = fixture.session();
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 50000) \
               SELECT CASE WHEN i < 40000 THEN i ELSE abs(-9223372036854775808) END FROM n";
    let rows = session.query(sql).unwrap();
    let name = rows.look(|part| Ok(ResultRows::name(part, 0)?.as_ptr())).unwrap();
    let mut read = 0;
    let error = loop {
        match rows.step() {
            Ok(Next::Row) => read += 1,
            Ok(next) => panic!("{next:?}"),
            Err(error) => break error,
        }
    };
    assert!(read > 1000 && read < 40000);
    assert_eq!((error.kind(), error.sqlite_code()), (Kind::Sql, 1));
    assert_eq!(rows.step().unwrap_err(), error);
    // It stays until the rows are closed.
    assert_eq!(rows.look(|part| Ok(ResultRows::name(part, 0)?.as_ptr())).unwrap(), name);
    assert_eq!(one(&session, "SELECT 6"), 6);
}

/// `load` does not replace the buffered rows while values from the last `fetch` may still be in use.
#[test]
fn values_stay_until_the_next_fetch() {
    let fixture = Fixture::new("stay");
    let rows = fixture.session().query(MANY).unwrap();
    rows.never_wait();
    let (mut total, mut parts) = (0, 0);
    loop {
        let (found, next) = rows.fetch(1000, &mut |_, _, _| ()).unwrap();
        total += found;
        match next {
            Next::Row if found < 1000 => {
                rows.load().unwrap();
                let (none, next) = rows
                    .fetch(1000, &mut |_, _, _| panic!("another part is here already"))
                    .unwrap();
                assert_eq!(none, 0);
                if next == Next::Done {
                    break;
                }
                parts += 1;
                rows.load().unwrap();
            }
            Next::Row => {}
            Next::Later => rows.load().unwrap(),
            Next::Done => break,
        }
    }
    assert!(parts > 1, "{parts}");
    assert_eq!(total, 20_000);
}

#[test]
fn closing_rows_that_somebody_looks_at_leaves_the_next_ones_alone() {
    let fixture = Fixture::new("others");
    let session = fixture.session();
    let (first, second) = (session.query("SELECT 1").unwrap(), session.query(MANY).unwrap());
    std::thread::scope(|scope| {
        let (looks, looking) = std::sync::mpsc::channel();
        let first = &first;
        scope.spawn(move || {
            let until_closed = |_: &Part| {
                looks.send(()).unwrap();
                while !first.closing.load(Ordering::Acquire) {
                    std::thread::yield_now();
                }
                // So long the other thread has for what it must not do; nothing would show that it left it.
                std::thread::sleep(std::time::Duration::from_millis(50));
                Ok(())
            };
            first.look(until_closed).unwrap();
        });
        looking.recv().unwrap();
        first.close().unwrap();
    });
    for number in 1..=20_000 {
        assert_eq!(integer(&second), number);
    }
}

/// Closing a partly read SELECT result succeeds even after its session was closed.
#[test]
fn a_read_is_closed_in_silence() {
    let fixture = Fixture::new("silence");
    let session = fixture.session();
    let rows = session.query(MANY).unwrap();
    assert_eq!(rows.step().unwrap(), Next::Row);
    session.close();
    rows.close().unwrap();
}

#[test]
fn a_result_beyond_the_callers_limit_is_refused_and_the_session_goes_on() {
    let fixture = Fixture::new("most");
    let session = fixture.session();
    session.exec("CREATE TABLE t(a)").unwrap();
    session.set_max_result(200_000).unwrap();
    let read_all = |sql: &str| {
        let rows = session.query(sql)?;
        let mut seen = 0;
        while rows.step()? == Next::Row {
            seen += 1;
        }
        Ok(seen)
    };
    let too_big = |outcome: Result<u32>| {
        let error = outcome.unwrap_err();
        assert_eq!((error.kind(), error.sqlite_code()), (Kind::Sql, 18), "{error}");
        assert_eq!(one(&session, "SELECT 5"), 5);
    };
    too_big(read_all(MANY));
    too_big(read_all("SELECT zeroblob(300000)"));
    assert_eq!(read_all("SELECT zeroblob(100000)").unwrap(), 1);
    // A transaction goes on, and a change with rows is made, which does not look as if it had not been.
    session.exec("BEGIN; INSERT INTO t VALUES (1)").unwrap();
    too_big(read_all(MANY));
    session.commit().unwrap();
    let insert = MANY.replace("SELECT i, 'row ' || i", "INSERT INTO t SELECT i");
    let error = read_all(&format!("{insert} RETURNING a, 'some more text'")).unwrap_err();
    assert_eq!(error.kind(), Kind::Unknown, "{error}");
    assert!(error.message().contains("stays done"), "{error}");
    assert_eq!(one(&session, "SELECT count(*) FROM t"), 20_001);
    session.set_max_result(0).unwrap();
    assert_eq!(read_all(MANY).unwrap(), 20_000);
    assert_eq!(read_all("SELECT zeroblob(300000)").unwrap(), 1);
}

/// A query that exceeds the result size limit does not affect later statements.
#[test]
fn a_limit_ends_with_its_statement() {
    let fixture = Fixture::new("limit");
    let session = fixture.session();
    session.exec("CREATE TABLE t(a)").unwrap();
    session.set_max_result(64).unwrap();
    assert_eq!(session.query("SELECT").err().unwrap().sqlite_code(), 1);
    let changes = session
        .exec("INSERT INTO t VALUES (1), (2) RETURNING hex(zeroblob(100))")
        .unwrap();
    assert_eq!(changes.rows_affected, 2);
    assert_eq!(one(&session, "SELECT count(*) FROM t"), 2);
}

#[test]
fn unread_rows_are_kept_only_up_to_the_limit() {
    let fixture = Fixture::new("keptrows");
    let session = fixture.session();
    let endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i, zeroblob(1000000) FROM n";
    let rows = session.query(endless).unwrap();
    assert_eq!(session.exec("SELECT 1").unwrap_err().kind(), Kind::Misuse);
    assert!(session.metrics().count(Count::BytesReceived) < limits::KEPT_ROWS + 4_000_000);
    (1..=80).for_each(|number| assert_eq!(integer(&rows), number));
    rows.close().unwrap();
    assert_eq!(one(&session, "SELECT 4"), 4);
}

#[test]
fn an_error_among_unread_rows_stops_the_commit_and_reaches_their_reader() {
    let fixture = Fixture::new("keptfails");
    let session = fixture.session();
    session.begin(Mode::Deferred).unwrap();
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT i, zeroblob(99999), json(iif(i = 5, '{', 1)) FROM n";
    let rows = session.query(sql).unwrap();
    assert!(session.commit().unwrap_err().message().contains("malformed JSON"));
    session.rollback().unwrap();
    (1..=4).for_each(|number| assert_eq!(integer(&rows), number));
    assert!(rows.step().unwrap_err().message().contains("malformed JSON"));
}
