//! Tests batches and scripts on a real node. They are sent as bulk requests, which carry several statements each.

use std::sync::Arc;

use super::*;
use crate::db::handles::session::SharedSession;
use crate::db::handles::session::tests::{Fixture, one, prepare};
use crate::error::Result;
use crate::metrics::Count;

const ROWS: i64 = 20_000;
/// A slow subquery. It exceeds the time that the leader allows for one request with several statements.
const SLOW: &str =
    "(WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 200000) SELECT count(*) FROM n)";

fn batch(session: &Arc<SharedSession>, sql: &str, values: impl Iterator<Item = i64>) -> Result<i64> {
    let statement = prepare(session, sql);
    for value in values {
        statement.bind(1, Value::Integer(value)).unwrap();
        statement
            .bind(2, Value::Text(format!("row {value}").as_bytes()))
            .unwrap();
        statement.add_batch().unwrap();
    }
    statement.exec_batch()
}

fn inserts(values: impl Iterator<Item = i64>) -> String {
    values
        .map(|value| format!("INSERT INTO t VALUES ({value}, 'row {value}');\n"))
        .collect()
}

fn load(session: &SharedSession, script: &str) -> Result<()> {
    session.load_script(script, &mut |_, _| true)
}

/// Asserts that each row was inserted once, in order, with its own values.
fn check_rows(session: &Arc<SharedSession>, count: i64) {
    assert_eq!(one(session, "SELECT count(*) FROM t"), count);
    assert_eq!(
        one(session, "SELECT count(*) FROM t WHERE a = rowid AND b = 'row ' || a"),
        count
    );
}

/// Asserts that each request carries many of the inserts that `fill` makes. The session must receive less than one byte per
/// inserted row. A separate response for each row would take 24 bytes.
fn check_few_answers(name: &str, fill: impl Fn(&Arc<SharedSession>)) {
    let fixture = Fixture::new(name);
    for session in [fixture.session(), fixture.remote()] {
        session.exec("DROP TABLE IF EXISTS t; CREATE TABLE t(a, b)").unwrap();
        let counts = || [Count::BytesReceived, Count::RowsChanged].map(|count| session.metrics().count(count) as i64);
        let before = counts();
        fill(&session);
        let after = counts();
        assert!(after[0] - before[0] < ROWS, "{} bytes of answers", after[0] - before[0]);
        assert_eq!(after[1] - before[1], ROWS);
        check_rows(&session, ROWS);
    }
}

#[test]
fn a_batch_needs_few_requests() {
    check_few_answers("bulkbatch", |session| {
        assert_eq!(batch(session, "INSERT INTO t VALUES (?, ?)", 1..=ROWS).unwrap(), ROWS);
    });
}

#[test]
fn a_script_needs_few_requests() {
    check_few_answers("bulkscript", |session| load(session, &inserts(1..=ROWS)).unwrap());
}

#[test]
fn statements_behind_a_slow_one_run_once() {
    let fixture = Fixture::new("bulkslow");
    let session = fixture.session();
    let trigger = format!("CREATE TRIGGER slow AFTER INSERT ON t WHEN NEW.a % 100 < 2 BEGIN SELECT {SLOW}; END");
    session.exec(&format!("CREATE TABLE t(a, b); {trigger}")).unwrap();
    assert_eq!(batch(&session, "INSERT INTO t VALUES (?, ?)", 1..=300).unwrap(), 300);
    load(&session, &inserts(301..=600)).unwrap();
    check_rows(&session, 600);
}

#[test]
fn a_failed_batch_leaves_the_transaction_as_it_was() {
    let fixture = Fixture::new("bulkfails");
    let session = fixture.session();
    session
        .exec("CREATE TABLE t(a UNIQUE, b); BEGIN; INSERT INTO t VALUES (1, 'row 1')")
        .unwrap();
    let error = batch(&session, "INSERT INTO t VALUES (?, ?)", (2..ROWS).chain([1, ROWS])).unwrap_err();
    assert_eq!(error.sqlite_code(), 2067, "{error}");
    assert_eq!(
        batch(&session, "INSERT OR IGNORE INTO t VALUES (?, ?)", 1..=100).unwrap(),
        99
    );
    session.exec("COMMIT").unwrap();
    check_rows(&session, 100);
}

#[test]
fn an_error_in_a_script_names_its_line() {
    let fixture = Fixture::new("bulkline");
    let session = fixture.session();
    session.exec("CREATE TABLE t(a NOT NULL, b)").unwrap();
    let faults = [
        ("INSERT INTO t VALUES (NULL, 0)", "NOT NULL constraint failed"),
        (
            "INSERT OR ROLLBACK INTO t VALUES (NULL, 0)",
            "NOT NULL constraint failed",
        ),
        // The parameter must not take the text of the next statement as its value.
        ("INSERT INTO t VALUES (?, 0)", "NOT NULL constraint failed"),
        ("INSERT INTO missing VALUES (1)", "no such table"),
        ("INSERT INTO t VALUES (", "incomplete input"),
    ];
    for (fault, reason) in faults {
        for (line, behind) in [(1, 50), (2, 50), (3000, 50), (3000, 0)] {
            let script = format!("{}{fault};\n{}", inserts(1..line), inserts(0..behind));
            let error = load(&session, &script).unwrap_err().to_string();
            assert!(
                error.contains(&format!("line {line} (statement {line},")) && error.contains(reason),
                "{error}"
            );
            check_rows(&session, 0);
        }
    }
}

#[test]
fn statements_of_a_script_see_the_ones_before_them() {
    let fixture = Fixture::new("bulkorder");
    let session = fixture.session();
    let round = "INSERT INTO t VALUES (0, 0); UPDATE t SET a = last_insert_rowid() * changes() WHERE a = 0;
        WITH new(b) AS (VALUES (0)) UPDATE t SET b = 'row ' || a WHERE b IN new; REPLACE INTO t VALUES (-1, -1);
        DELETE FROM t WHERE a = -1;";
    let rounds = round.repeat(100);
    load(
        &session,
        &format!("CREATE TABLE t(a, b); {rounds} BEGIN; {rounds} ROLLBACK; {rounds} SELECT 1; {rounds}"),
    )
    .unwrap();
    check_rows(&session, 300);
}
