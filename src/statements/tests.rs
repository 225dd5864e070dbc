//! Tests the statement analysis with hand-written instruction lists, without SQLite.

use std::cell::Cell;
use std::ffi::CStr;

use proptest::prelude::*;

use super::authorizer::{Action, Verdict, judge};
use super::bounds::Bounds;
use super::cache::Cache;
use super::functions::{self, TrimSet};
use super::program::{self, Bound, Connection, Extent, Instruction, Listing};
use super::{hash, text};

/// A SQLite bytecode instruction as EXPLAIN lists it: the opcode and the operands P1, P2, P3 and P4.
type Row = (&'static str, i32, i32, i32, &'static str);

const INSERT: [Row; 7] = [
    ("Init", 0, 5, 0, ""),
    ("OpenWrite", 0, 2, 0, ""),
    ("NewRowid", 0, 1, 0, ""),
    ("Insert", 0, 3, 1, "t"),
    ("Halt", 0, 0, 0, ""),
    ("Transaction", 0, 1, 7, ""),
    ("Goto", 0, 1, 0, ""),
];
const COMMIT: [Row; 4] = [
    ("Init", 0, 3, 0, ""),
    ("AutoCommit", 1, 0, 0, ""),
    ("Halt", 0, 0, 0, ""),
    ("Goto", 0, 1, 0, ""),
];

/// A mock connection that returns the same instructions for any SQL.
#[derive(Default)]
struct Scripted {
    program: Vec<Row>,
    schema: i64,
    in_transaction: bool,
    has_attached: bool,
    listings: Cell<u32>,
}

impl Scripted {
    fn new(program: &[Row]) -> Self {
        Self {
            program: program.to_vec(),
            schema: 7,
            ..Self::default()
        }
    }

    fn insert_with(address: usize, row: Row) -> Self {
        let mut conn = Self::new(&INSERT);
        conn.program[address] = row;
        conn
    }
}

impl Connection for Scripted {
    fn explain(&self, _: &CStr, visit: &mut dyn FnMut(&Instruction<'_>) -> bool) -> Listing {
        self.listings.set(self.listings.get() + 1);
        let mut instructions = (0..)
            .zip(&self.program)
            .map(|(address, &(opcode, p1, p2, p3, p4))| Instruction {
                address,
                opcode: opcode.as_bytes(),
                p1,
                p2,
                p3,
                p4: p4.as_bytes(),
                p5: (opcode == "Insert").into(),
            });
        match instructions.all(|it| visit(&it)) {
            _ if self.program.is_empty() => Listing::NotCompiled,
            true => Listing::Complete,
            false => Listing::Incomplete,
        }
    }

    fn first_number(&self, _: &CStr) -> Option<i64> {
        None
    }

    fn schema_version(&self) -> Option<i64> {
        Some(self.schema)
    }

    fn in_transaction(&self) -> bool {
        self.in_transaction
    }

    fn has_attached_databases(&self) -> bool {
        self.has_attached
    }
}

fn run(bounds: &mut Bounds, conn: &Scripted, sql: &CStr) -> bool {
    bounds.compiled(sql.to_bytes());
    bounds.enter(conn, sql.to_bytes());
    bounds.is_bounded(conn, sql)
}

#[test]
fn only_programs_without_long_instructions_are_bounded() {
    assert_eq!(program::bound(&Scripted::new(&INSERT), c""), Bound::InSchema(7));
    assert_eq!(program::bound(&Scripted::new(&COMMIT), c""), Bound::ControlsTransaction);
    let with = |address, row| program::bound(&Scripted::insert_with(address, row), c"");
    assert_eq!(with(3, ("Function", 0, 0, 0, "lower(1)")), Bound::InSchema(7));
    for (address, row) in [
        (3, ("Function", 0, 0, 0, "randomblob(1)")),
        (3, ("Program", 0, 0, 0, "")),
        (3, ("Goto", 0, 2, 0, "")),
        (3, ("Goto", 0, 5, 0, "")),
        (3, ("Column", 0, 0, 0, "")),
        (3, ("Rewind", 0, 4, 0, "")),
        (3, ("AutoCommit", 1, 0, 0, "")),
        // The next two may overwrite a row.
        (2, ("Noop", 0, 0, 0, "")),
        (2, ("NotExists", 0, 4, 0, "")),
        (1, ("OpenWrite", 0, 2, 1, "")),
        (4, ("Noop", 0, 0, 0, "")),
        (6, ("Noop", 0, 0, 0, "")),
    ] {
        assert_eq!(with(address, row), Bound::Unbounded, "{row:?}");
    }
}

#[test]
fn the_extent_follows_the_instructions() {
    let with = |row| program::extent(&Scripted::insert_with(3, row), c"");
    assert_eq!(with(INSERT[3]), Extent::Rows);
    assert_eq!(with(("Count", 0, 0, 0, "")), Extent::Counts);
    assert_eq!(with(("Clear", 0, 0, 0, "")), Extent::Tables);
    assert_eq!(with(("Function", 0, 0, 0, "changes(0)")), Extent::ReadsChanges);
    let count_of_temp = Scripted::new(&[("Count", 0, 0, 0, ""), ("Transaction", 1, 0, 0, "")]);
    assert_eq!(program::extent(&count_of_temp, c""), Extent::Tables);
    assert_eq!(program::extent(&Scripted::new(&[]), c""), Extent::Tables);
}

#[test]
fn a_shape_is_examined_once_for_each_schema() {
    let (mut bounds, mut conn) = (Bounds::default(), Scripted::new(&INSERT));
    assert!(!run(&mut bounds, &conn, c"INSERT INTO t VALUES (1)"));
    assert!(run(&mut bounds, &conn, c"INSERT INTO t VALUES (2)"));
    assert!(run(&mut bounds, &conn, c"INSERT INTO t VALUES (3)"));
    assert_eq!(conn.listings.get(), 1);
    (conn.schema, conn.program[5].3) = (8, 8);
    assert!(!run(&mut bounds, &conn, c"INSERT INTO t VALUES (4)"));
    assert!(run(&mut bounds, &conn, c"INSERT INTO t VALUES (5)"));
    assert_eq!(conn.listings.get(), 2);
}

#[test]
fn nothing_is_bounded_after_a_pragma_until_its_transaction_ends() {
    let (mut bounds, mut conn) = (Bounds::default(), Scripted::new(&INSERT));
    let insert = c"INSERT INTO t VALUES (1)";
    conn.in_transaction = true;
    run(&mut bounds, &conn, c"PRAGMA defer_foreign_keys = 1");
    assert_eq!([(); 3].map(|()| run(&mut bounds, &conn, insert)), [false; 3]);
    conn.in_transaction = false;
    assert_eq!([(); 2].map(|()| run(&mut bounds, &conn, insert)), [false, true]);
}

#[test]
fn the_commit_of_long_writes_is_not_bounded() {
    let (mut bounds, mut conn) = (Bounds::default(), Scripted::new(&COMMIT));
    conn.in_transaction = true;
    assert_eq!([(); 2].map(|()| run(&mut bounds, &conn, c"COMMIT")), [false, true]);
    bounds.spent(u64::MAX);
    bounds.spent(1);
    assert!(!run(&mut bounds, &conn, c"COMMIT"));
}

#[test]
fn an_attached_database_is_noticed_by_the_next_statement() {
    let (mut bounds, mut conn) = (Bounds::default(), Scripted::new(&INSERT));
    run(&mut bounds, &conn, c"ATTACH '' AS other");
    conn.has_attached = true;
    run(&mut bounds, &conn, c"SELECT 1");
    assert!(bounds.has_own_objects());
}

#[test]
fn hashes_ignore_values_only() {
    let same_shape = |a: &str, b: &str| hash::shape(a.as_bytes()) == hash::shape(b.as_bytes());
    assert!(same_shape(
        "INSERT INTO t VALUES (1, 'a', x'00')",
        "INSERT INTO t VALUES (2.5, 'it''s', X'')"
    ));
    assert!(!same_shape("INSERT INTO t VALUES (1)", "INSERT INTO t VALUES (1), (2)"));
    assert!(!same_shape(
        "INSERT INTO t VALUES (f(1))",
        "INSERT INTO t VALUES (f(2))"
    ));
    assert!(!same_shape(
        "INSERT INTO \"a values 1\" VALUES (1)",
        "INSERT INTO \"a values 2\" VALUES (1)"
    ));
    assert!(!same_shape(
        "INSERT INTO [a values 1] VALUES (1)",
        "INSERT INTO [a values 2] VALUES (1)"
    ));
    assert_eq!(
        hash::kind(b"SELECT 1, 'a'", b"db"),
        hash::kind(b"SELECT 234, 'bc'", b"db")
    );
    assert_ne!(hash::kind(b"SELECT 1", b"db"), hash::kind(b"SELECT 1", b"other"));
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
    assert!(text::is_one_step(b"DELETE FROM t") && text::is_one_step(b"VACUUM"));
    assert!(!text::is_one_step(b"DELETE FROM t wHeRe a") && !text::is_one_step(b" select 1"));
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
fn the_authorizer_refuses_what_reaches_beyond_the_database() {
    let pragma = |name, has_argument| judge(Action::Pragma { name, has_argument });
    assert_eq!(pragma(b"Hard_Heap_Limit", true), Verdict::Refused);
    assert_eq!(pragma(b"hard_heap_limit", false), Verdict::Allowed);
    assert_eq!(pragma(b"optimize", false), Verdict::RefusedWithinStatement);
    assert_eq!(pragma(b"dqlitepy_spare", false), Verdict::MarksSpare);
    assert_eq!(pragma(b"dqlitepy_busy_timeout", true), Verdict::SetsBusyLimit);
    assert_eq!(pragma(b"dqlitepy_busy_timeout", false), Verdict::Allowed);
    assert_eq!(judge(Action::Function { name: b"optimize" }), Verdict::Refused);
    assert_eq!(judge(Action::Function { name: b"changes" }), Verdict::RefusedOnSpare);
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
        hash::shape(&[b"INSERT ", &sql[..], b" VALUES ", &other].concat());
        hash::kind(&sql, &other);
        text::is_pragma(&[b"PRAGMA ", &sql[..]].concat(), &other);
        text::is_one_step(&sql);
        text::may_create_own_objects(&sql);
        let count = functions::characters(&other).count();
        let mut room = vec![&[][..]; count];
        let set = TrimSet::new(&other, &mut room);
        set.trim_end(set.trim_start(&sql));
        functions::instr_in_text(&sql, &other);
        functions::unhex(&sql, &other, &mut vec![0; count], &mut vec![0; sql.len() / 2]);
    }
}
