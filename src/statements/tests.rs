//! Tests the rules for statements without SQLite.

use proptest::prelude::*;

use super::admission::{Backoff, Pace};
use super::authorizer::{Action, Verdict, judge};
use super::cache::Cache;
use super::functions::{self, TrimSet};
use super::{hash, text};

/// Returns how many of so many runs get an attempt.
fn attempts(backoff: &mut Backoff, sql: &[u8], pace: Pace, runs: usize) -> usize {
    let mut count = 0;
    for _ in 0..runs {
        if !backoff.skips(sql, false) {
            backoff.learn(|| sql, pace);
            count += 1;
        }
    }
    count
}

#[test]
fn a_statement_that_stays_long_gets_few_attempts_and_can_recover() {
    let backoff = &mut Backoff::default();
    assert_eq!(attempts(backoff, b"SELECT 1, 'a'", Pace::Long, 1000), 11);
    assert!(backoff.skips(b"SELECT 234, 'bc'", false) && !backoff.skips(b"SELECT a", false));
    assert!(attempts(backoff, b"SELECT 1, 'a'", Pace::Short, 300) >= 300 - 255);
    attempts(backoff, b"SELECT 1, 'a'", Pace::Long, 1);
    assert_eq!(attempts(backoff, b"SELECT 1, 'a'", Pace::Short, 10), 10);
}

#[test]
fn cold_pages_do_not_keep_a_write_from_running_behind_others() {
    for (pace, skips) in [(Pace::Cold, false), (Pace::Long, true)] {
        let backoff = &mut Backoff::default();
        attempts(backoff, b"DELETE FROM t", pace, 100);
        assert_eq!(backoff.skips(b"DELETE FROM t", true), skips);
    }
}

#[test]
fn first_words_are_found_after_blanks_and_in_quotes() {
    for sql in [
        "PRAGMA optimize",
        ";\u{feff} /* a */ -- b\n\x0bpragma [main] . 'OPTIMIZE'(2)",
    ] {
        assert!(text::is_pragma(sql.as_bytes(), b"optimize"), "{sql}");
    }
    for sql in [
        "PRAGMA optimize.x",
        "PRAGMA optimizer",
        "-- PRAGMA optimize",
        "SELECT optimize",
        "",
    ] {
        assert!(!text::is_pragma(sql.as_bytes(), b"optimize"), "{sql}");
    }
    assert!(text::begins_with(b"/**/end;", b"END") && !text::begins_with(b"end$", b"END"));
    assert!(text::controls_transaction(b" /**/ commit") && !text::controls_transaction(b"EXPLAIN COMMIT"));
}

#[test]
fn the_cache_keeps_row_statements_from_their_second_use() {
    let mut cache = Cache::default();
    assert!(cache.place_for(b"SELECT 1").is_none());
    *cache.place_for(b"SELECT 1").unwrap() = Some(1);
    assert_eq!(cache.take(b"SELECT 1", |_| false), None);
    assert_eq!(cache.take(b"SELECT 1", |_| true), Some(1));
    assert_eq!(cache.drain().count(), 0);
    for sql in [
        "PRAGMA user_version".to_owned(),
        format!("SELECT 1{}", " ".repeat(4096)),
    ] {
        assert!((0..3).all(|_| cache.place_for(sql.as_bytes()).is_none()));
    }
}

#[test]
fn savepoints_with_new_names_displace_nothing_from_the_cache() {
    let mut cache = Cache::default();
    let repeated = ["SELECT 1", "BEGIN IMMEDIATE", "COMMIT"].map(str::as_bytes);
    assert!(repeated.iter().all(|sql| cache.place_for(sql).is_none()));
    for number in 0..100 {
        assert!(cache.place_for(format!("SAVEPOINT s{number}").as_bytes()).is_none());
    }
    for sql in repeated {
        *cache.place_for(sql).unwrap() = Some(sql);
    }
    assert_eq!(repeated.map(|sql| cache.take(sql, |_| true)), repeated.map(Some));
}

#[test]
fn the_authorizer_refuses_what_reaches_beyond_the_database() {
    let pragma = |name, has_argument| judge(Action::Pragma { name, has_argument });
    assert_eq!(pragma(b"Hard_Heap_Limit", true), Verdict::Refused);
    assert_eq!(pragma(b"hard_heap_limit", false), Verdict::Allowed);
    assert_eq!(pragma(b"optimize", false), Verdict::RefusedWithinStatement);
    assert_eq!(pragma(b"dqlitepy_spare", false), Verdict::MarksSpare);
    assert_eq!(pragma(b"dqlitepy_busy_timeout", true), Verdict::SetsBusyLimit);
    assert_eq!(pragma(b"dqlitepy_busy_timeout", false), Verdict::Allowed);
    assert_eq!(judge(Action::Function { name: b"optimize" }), Verdict::Refused);
    assert_eq!(judge(Action::Function { name: b"changes" }), Verdict::ReadsCounter);
    assert_eq!(judge(Action::Read { table: b"changes" }), Verdict::Allowed);
    assert_eq!(
        judge(Action::Read {
            table: b"pragma_foreign_keys"
        }),
        Verdict::RefusedOnSpare
    );
    assert_eq!(judge(Action::Read { table: b"optimize" }), Verdict::Allowed);
    assert_eq!(judge(Action::Attach { is_temporary: false }), Verdict::Refused);
    assert_eq!(judge(Action::Attach { is_temporary: true }), Verdict::Allowed);
}

/// `trim` takes linear time on invalid UTF-8 that forms one very long character. A quadratic implementation would take hours.
#[test]
fn trim_takes_linear_time_on_one_endless_character() {
    let text = [vec![0xc3], vec![0x80; 1 << 20]].concat();
    let mut room = [&[][..]; 2];
    let set = TrimSet::new(b"\x80\xc3", &mut room);
    assert_eq!((set.trim_start(&text), set.trim_end(&text)), (&[][..], &[][..]));
}

fn hostile_text() -> impl Strategy<Value = Vec<u8>> {
    let words = "INSERT VALUES PRAGMA DELETE NULL x 1 . ' \" ` [ ] -- /* */ \n ; ( \u{feff}";
    let word = prop::sample::select(words.split(' ').collect::<Vec<_>>()).prop_map(|word| word.as_bytes().to_vec());
    let piece = prop_oneof![4 => word, 2 => Just(vec![b' ']), 1 => any::<u8>().prop_map(|byte| vec![byte])];
    prop::collection::vec(piece, 0..12).prop_map(|pieces| pieces.concat())
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        ..dqlitepy_random::properties()
    })]

    /// No input makes the text functions panic. A panic in them would fail the node.
    #[test]
    fn no_text_causes_a_panic(sql in hostile_text(), other in hostile_text()) {
        hash::kind(&sql);
        text::is_pragma(&[b"PRAGMA ", &sql[..]].concat(), &other);
        text::controls_transaction(&sql);
        let count = functions::characters(&other).count();
        let mut room = vec![&[][..]; count];
        let set = TrimSet::new(&other, &mut room);
        set.trim_end(set.trim_start(&sql));
        functions::instr_in_text(&sql, &other);
        functions::unhex(&sql, &other, &mut vec![0; count], &mut vec![0; sql.len() / 2]);
    }
}
