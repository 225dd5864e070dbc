//! Checks after each random step that the changes turn the old result of SELECT into the new one, and that none is needless.

use std::collections::{BTreeMap, HashMap, HashSet};

use dqlitepy_random::{Random, seeds_in};

use super::sqlite::{Content, Sqlite};
use super::workload::Dice;
use crate::fuzz::{changed_pages, in_memory};
use crate::{Change, Comparison, Database, Encoding, Error, Matching, SharedPages, TablePair, Tracker, Value};

const STEPS: usize = 40;

pub(super) fn changes(states: &Comparison<'_>, pair: &TablePair<'_>) -> Vec<Change> {
    let mut changes = Vec::new();
    let take = |change| {
        changes.push(change);
        Ok::<_, Error>(())
    };
    states.changes(pair, Matching::KeyOrValues, take).unwrap();
    changes
}

/// Returns the number of changes.
fn check(
    states: &Comparison<'_>,
    old: &BTreeMap<String, Content>,
    new: &BTreeMap<String, Content>,
    place: &str,
) -> usize {
    let (pairs, mut total) = (states.tables(), 0);
    assert_eq!(pairs.iter().filter_map(|pair| pair.old).count(), old.len(), "{place}");
    assert_eq!(pairs.iter().filter_map(|pair| pair.new).count(), new.len(), "{place}");
    for pair in pairs {
        let place = format!("{place}: {}", pair.table.sql);
        let (mut rows, mut keys) = (HashMap::<Vec<Value>, i64>::new(), HashSet::new());
        for row in pair.old.iter().flat_map(|table| &old[&table.name].1) {
            let values = pair.origins.iter().zip(&pair.table.columns).map(|(origin, column)| {
                origin
                    .map(|origin| row[origin].clone())
                    .or(column.default.clone())
                    .unwrap_or(Value::Null)
            });
            *rows.entry(values.collect()).or_default() += 1;
        }
        for Change { before, after } in changes(states, &pair) {
            let [before, after] = [before, after].map(|row| row.map(|row| row.values));
            assert_ne!(before, after, "{place}");
            if let Some(key) = pair.table.key_of(before.as_ref().or(after.as_ref()).unwrap()) {
                assert!(
                    after
                        .iter()
                        .all(|after| pair.table.key_of(after).as_ref() == Some(&key)),
                    "{place}"
                );
                assert!(
                    keys.insert(key.into_iter().cloned().collect::<Vec<_>>()),
                    "a key is reported twice in {place}"
                );
            }
            for (row, count) in [before.zip(Some(-1)), after.zip(Some(1))].into_iter().flatten() {
                let left = rows.entry(row).or_default();
                *left += count;
                assert!(*left >= 0, "the old rows differ from SELECT in {place}");
            }
            total += 1;
        }
        if let Some((columns, selected)) = pair.new.map(|table| &new[&table.name]) {
            assert!(
                pair.table.columns.iter().map(|column| &column.name).eq(columns),
                "{place}"
            );
            for row in selected {
                *rows.entry(row.clone()).or_default() -= 1;
            }
        }
        let wrong: Vec<_> = rows.iter().filter(|(_, count)| **count != 0).take(4).collect();
        assert!(
            wrong.is_empty(),
            "the new rows differ from SELECT in {place}: {:.900}",
            format!("{wrong:?}")
        );
    }
    total
}

fn run(seed: usize) -> usize {
    let (mut dice, sqlite) = (Dice(Random::new(seed as u64)), Sqlite::new(&format!("seed-{seed}")));
    let page_size = [512, 512, 1024, 512, 4096, 2048, 8192, 16384, 32768, 65536][seed % 10];
    let (encoding, name) = [
        (Encoding::Utf8, "8"),
        (Encoding::Utf16Le, "16le"),
        (Encoding::Utf16Be, "16be"),
    ][seed % 3];
    sqlite.run(&format!(
        "PRAGMA page_size = {page_size}; PRAGMA encoding = 'UTF-{name}';\n.filectrl reserve_bytes {}\n\
         PRAGMA auto_vacuum = {}; CREATE TABLE first(a); VACUUM;",
        dice.pick(&[0, 8, 32]),
        dice.pick(&[0, 0, 1]),
    ));
    let (mut tracker, mut old, mut old_rows, mut total) = (Tracker::default(), Vec::new(), BTreeMap::new(), 0);
    for step in 0..STEPS {
        sqlite.run(&format!(
            "PRAGMA secure_delete = {};\n{}",
            dice.pick(&["OFF", "FAST", "ON"]),
            dice.step(page_size)
        ));
        let (new, new_rows) = (sqlite.bytes(), sqlite.select_all(encoding));
        let mut states = open(&old, &new);
        check(
            &states,
            &old_rows,
            &new_rows,
            &format!("seed {seed}, step {step}, without a tracker"),
        );
        let changed = changed_pages(&old, &new, states.new.image.page_size);
        states.shared = tracker.advance(&states.old, &states.new, changed).unwrap();
        total += check(&states, &old_rows, &new_rows, &format!("seed {seed}, step {step}"));
        (old, old_rows) = (new, new_rows);
    }
    total
}

pub(super) fn open<'a>(old: &'a dyn crate::Source, new: &'a dyn crate::Source) -> Comparison<'a> {
    let [old, new] = [old, new].map(|source| Database::open(source).unwrap());
    Comparison {
        old,
        new,
        shared: SharedPages::default(),
        scratch: in_memory,
    }
}

#[test]
fn changes_agree_with_select() {
    let seeds = seeds_in("DQLITEPY_TEST_ROWS_SEEDS", 0..10);
    let total: usize = seeds.clone().map(|seed| run(seed as usize)).sum();
    println!("seeds {seeds:?}: {total} changes");
    assert!(total > 100);
}
