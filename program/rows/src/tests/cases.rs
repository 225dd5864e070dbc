//! Properties that the random steps do not show: costs, absent changes, and malformed input.

use std::cell::Cell;
use std::path::Path;
use std::{fs, io};

use dqlitepy_random::{Random, chosen_seed};

use super::model::{changes, open};
use super::sqlite::Sqlite;
use super::workload::{DEFAULTS, Dice, TYPES};
use crate::{Database, Encoding, Schema, Source, Tracker, Value, fuzz};

struct Counting(Vec<u8>, Cell<usize>);

impl Source for Counting {
    fn size(&self) -> u64 {
        self.0.size()
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.1.set(self.1.get() + 1);
        self.0.read(offset, buffer)
    }
}

/// Returns the number of changes that a script causes, and of the pages that were read to find them.
fn measure(sqlite: &Sqlite, script: &str) -> (usize, usize) {
    let old = Counting(sqlite.bytes(), Cell::new(0));
    sqlite.run(script);
    let new = Counting(sqlite.bytes(), Cell::new(0));
    assert!(old.0 != new.0, "{script}");
    let mut tracker = Tracker::new(&Database::open(&old.0).unwrap()).unwrap();
    let mut states = open(&old, &new);
    states.shared = tracker
        .advance(&states.old, &states.new, fuzz::changed_pages(&old.0, &new.0, 4096))
        .unwrap();
    let count = states.tables().iter().map(|pair| changes(&states, pair).len()).sum();
    (count, old.1.get() + new.1.get())
}

#[test]
fn small_steps_read_few_pages_and_moved_rows_are_no_changes() {
    for key in [
        ")",
        "INTEGER PRIMARY KEY)",
        "TEXT PRIMARY KEY)",
        "PRIMARY KEY) WITHOUT ROWID",
    ] {
        let sqlite = Sqlite::new("costs");
        sqlite.run(&format!(
            "CREATE TABLE t(n, v, k {key}; INSERT INTO t SELECT 5, zeroblob(4500), value FROM generate_series(1, 500);
             DELETE FROM t WHERE k % 7 = 0;"
        ));
        for (script, expected) in [
            ("UPDATE t SET n = 6 WHERE k = 250;", 1),
            ("ALTER TABLE t ADD x DEFAULT 3;", 0),
            ("ALTER TABLE t RENAME n TO m;", 0),
            ("ALTER TABLE t RENAME TO u;", 0),
        ] {
            let (count, pages) = measure(&sqlite, script);
            assert!(
                count == expected && pages < 60,
                "{key} {script}: {count} changes, {pages} pages"
            );
        }
        for script in ["VACUUM;", "ALTER TABLE u DROP m;"] {
            assert_eq!(measure(&sqlite, script).0, 0, "{key} {script}");
        }
    }
}

#[test]
fn added_columns_have_the_default_that_select_shows() {
    let (sqlite, mut script) = (
        Sqlite::new("defaults"),
        "CREATE TABLE t(a); INSERT INTO t VALUES (1);".to_owned(),
    );
    for kind in TYPES {
        for default in DEFAULTS {
            let name = script.len();
            script +=
                &format!("ALTER TABLE t ADD c{name} {kind} DEFAULT {default} REFERENCES t ON DELETE SET DEFAULT;");
        }
    }
    sqlite.run(&script);
    let bytes = sqlite.bytes();
    let database = Database::open(&bytes).unwrap();
    let row = database.rows(&database.schema.tables[0]).next().unwrap().unwrap();
    assert_eq!(row.values.len(), 1 + TYPES.len() * DEFAULTS.len());
    assert_eq!(row.values, sqlite.select_all(Encoding::Utf8)["t"].1[0]);
}

#[test]
fn text_behind_a_definition_is_dropped() {
    for (kind, sql) in [
        ("table", "CREATE TABLE t(a)"),
        ("trigger", "CREATE TRIGGER t INSERT ON u BEGIN SELECT 1; END"),
    ] {
        let mut row = [kind, "t", "t", "", &format!("{sql}; DROP TABLE u")].map(|text| Value::Text(text.to_owned()));
        row[3] = Value::Integer(2);
        assert_eq!(
            Schema::new(&[row.to_vec()], Encoding::Utf8).unwrap().objects[0].sql,
            sql
        );
    }
}

#[test]
fn malformed_pages_give_errors() {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../fuzz/corpus/btree");
    for entry in fs::read_dir(&corpus).unwrap() {
        fuzz::run(&fs::read(entry.unwrap().path()).unwrap());
    }
    let valid = fs::read(corpus.join("tables")).unwrap();
    let mut dice = Dice(Random::new(chosen_seed(1)));
    assert!(fuzz::run(&valid));
    // Page 2 is an interior page. This makes it its own last child.
    let mut cycle = valid.clone();
    cycle[512 + 11] = 2;
    assert!(cycle[512] == 5 && !fuzz::run(&cycle));
    let refused = (0..2000).filter(|_| {
        let mut bytes = valid.clone();
        for _ in 0..=dice.below(3) {
            let (reach, values) = (dice.pick(&[16, 512]), dice.pick(&[14, 256]));
            bytes[512 * dice.below(valid.len() / 512) + dice.below(reach)] = dice.below(values) as u8;
        }
        !fuzz::run(&bytes)
    });
    assert!((200..1800).contains(&refused.count()));
}
