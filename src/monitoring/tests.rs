//! Tests session monitoring with a simulated clock.

use std::cell::Cell;
use std::time::Duration;

use proptest::prelude::*;

use super::literals::without_literals;
use super::*;

const SECOND: u64 = 1_000_000_000;

/// Returns a session that took the write lock at second 1 and has been idle since.
fn holder() -> Facts {
    let times = Times {
        statement: SECOND,
        ended: SECOND,
        transaction: SECOND,
        lock: SECOND,
        ..Times::default()
    };
    Facts {
        times,
        in_transaction: true,
        holds_lock: true,
        ..Facts::default()
    }
}

/// Simulates a session that holds the write lock, and returns the seconds at which a warning about the lock was logged.
/// `has_waiters` says for each second whether other sessions wait for the lock.
fn logged(has_waiters: impl Fn(u64) -> bool) -> Vec<u64> {
    let (monitor, mut facts) = (Monitor::new(1, "a:1", Limits::default()), holder());
    let is_logged = |second: &u64| {
        (facts.now, facts.has_waiters) = (second * SECOND, has_waiters(*second));
        let was_logged = Cell::new(false);
        monitor.check(&facts.clone(), &mut facts.times, || {
            was_logged.set(true);
            Texts::default()
        });
        was_logged.get()
    };
    (1..200).filter(is_logged).collect()
}

#[test]
fn a_lock_is_logged_after_it_has_blocked_for_ten_seconds_and_then_once_a_minute() {
    assert_eq!(logged(|_| false), [0; 0]);
    assert_eq!(logged(|second| second == 20), [30]);
    assert_eq!(logged(|second| second >= 20), [30, 90, 150]);
}

#[test]
fn only_an_idle_transaction_reaches_the_limit() {
    let limits = Limits {
        idle_transaction: Some(Duration::from_secs(5)),
        slow_statement: None,
    };
    let verdict = |limits, second: u64, change: fn(&mut Facts)| {
        let mut facts = holder();
        facts.now = second * SECOND;
        change(&mut facts);
        Monitor::new(1, "a:1", limits).check(&facts.clone(), &mut facts.times, Texts::default)
    };
    assert_eq!(verdict(limits, 5, |_| {}), Verdict::Watch);
    assert_eq!(verdict(limits, 6, |_| {}), Verdict::EndIdle);
    assert_eq!(verdict(limits, 6, |facts| facts.active_ms = 2000), Verdict::Watch);
    assert_eq!(verdict(limits, 6, |facts| facts.runs = true), Verdict::Watch);
    assert_eq!(
        verdict(limits, 6, |facts| facts.in_transaction = false),
        Verdict::Forget
    );
    assert_eq!(verdict(Limits::default(), 9999, |_| {}), Verdict::Forget);
}

#[test]
fn values_are_removed_and_names_stay() {
    for (sql, expected) in [
        (
            "SELECT a1, t2.b FROM t2 WHERE c = ?1 OR d = :n2",
            "SELECT a1, t2.b FROM t2 WHERE c = ?1 OR d = :n2",
        ),
        (
            "VALUES ('it''s', x'00ff', 12, -1.5e-3, .5, 0xFF, 1_000)",
            "VALUES (?, ?, ?, -?, ?, ?, ?)",
        ),
        (
            "SELECT \"a'1\".b, [b'2], `c'3`, 'x'",
            "SELECT \"a'1\".b, [b'2], `c'3`, ?",
        ),
        (
            "SELECT \"x\" FROM \"t\" WHERE a IS DISTINCT FROM \"y\"",
            "SELECT ? FROM \"t\" WHERE a IS DISTINCT FROM ?",
        ),
        ("SELECT -- it's\n\t1 /* 'a */ + größe\x1b", "SELECT ? + größe"),
        ("SELECT max'a', 'cut", "SELECT max?, ?"),
        (
            "CREATE TABLE t (a DEFAULT /**/ word, b default [x y], c DEFAULT NULL REFERENCES u ON DELETE SET DEFAULT NOT NULL)",
            "CREATE TABLE t (a DEFAULT ?, b default ?, c DEFAULT NULL REFERENCES u ON DELETE SET DEFAULT NOT NULL)",
        ),
        ("INSERT INTO t DEFAULT VALUES", "INSERT INTO t DEFAULT VALUES"),
        ("EXPLAIN PRAGMA main.key = word", "EXPLAIN PRAGMA main.key = ?"),
        ("PRAGMA key(`word`)", "PRAGMA key(?)"),
        ("ATTACH file AS other KEY word", "ATTACH ? AS other KEY ?"),
        (
            "CREATE VIRTUAL TABLE t USING m(a, password = two words, b)",
            "CREATE VIRTUAL TABLE t USING m(a, password = ? ?, b)",
        ),
    ] {
        assert_eq!(without_literals(sql), expected);
    }
}

proptest! {
    #![proptest_config(dqlitepy_random::properties())]

    #[test]
    fn no_string_is_left_wherever_the_text_is_cut(value in "[-'\"`/*\\[\\]x1eä\n §]{0,12}", cut in 0usize..80) {
        let sql = format!("UPDATE \"t'\" /* ' */ SET [a'] = '§{}§' -- '\n, b = 1", value.replace('\'', "''"));
        let shown = without_literals(&sql.chars().take(cut).collect::<String>());
        prop_assert!(!shown.contains(['§', '\n']), "{shown}");
    }

    #[test]
    fn any_text_becomes_one_line(sql in "[-+.'\"`/*\\[\\]?xX1eä\n\r ]{0,20}") {
        prop_assert!(!without_literals(&sql).contains(char::is_control));
    }
}
