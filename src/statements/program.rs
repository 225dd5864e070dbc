//! Examines the program that SQLite compiles for a statement, as EXPLAIN lists it.
//!
//! A program is *bounded* if it finishes quickly whatever the database contains. It has no backward jump, and no instruction
//! slower than an index lookup. That excludes scans, triggers, virtual tables, most functions, and reading or freeing a row's old
//! content, which may be large. What remains are single-row INSERTs, even with indexes, checks and foreign keys, and statements
//! that begin or end a transaction.

use std::ffi::CStr;

use super::text;

/// The maximum number of insert instructions in a statement that is still assumed to finish quickly. It is enough for a table
/// with many indexes.
const MOST_INSERTS: u32 = 64;
/// The bit in an insert instruction's operand P5 that is set for a table row and clear for an index entry.
const IS_ROW: i32 = 1;
const FEW_PAGES: i64 = 256;
/// The length in bytes up to which a statement is compiled a second time to find out which databases it writes.
const LONGEST_EXAMINED: usize = 16 << 10;

/// The query for the root page of `sqlite_sequence`, the table behind AUTOINCREMENT. An INSERT with AUTOINCREMENT scans that
/// table, and so is quick only while the table is small. The query therefore returns no row if the table has more than 100 rows.
const SEQUENCE_ROOT: &CStr = c"SELECT rootpage FROM main.sqlite_schema WHERE name = 'sqlite_sequence' AND \
                               (SELECT count(*) FROM (SELECT 1 FROM main.sqlite_sequence LIMIT 101)) <= 100";

/// The SQL functions that a statement may call and still be assumed to finish quickly. They are common in defaults and checks,
/// and take no longer than reading their arguments.
const SHORT_FUNCTIONS: [&str; 16] = [
    "abs",
    "current_date",
    "current_time",
    "current_timestamp",
    "date",
    "datetime",
    "json_valid",
    "julianday",
    "length",
    "lower",
    "random",
    "strftime",
    "time",
    "typeof",
    "unixepoch",
    "upper",
];

/// One instruction of a compiled SQLite statement, as listed by EXPLAIN. [sqlite.org/opcode.html]
#[derive(Clone, Copy, Default)]
pub(crate) struct Instruction<'a> {
    pub(crate) address: i32,
    pub(crate) opcode: &'a [u8],
    pub(crate) p1: i32,
    pub(crate) p2: i32,
    pub(crate) p3: i32,
    pub(crate) p4: &'a [u8],
    pub(crate) p5: i32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Listing {
    NotCompiled,
    Incomplete,
    Complete,
}

/// The operations on a SQLite connection that are needed to analyse statements.
pub(crate) trait Connection {
    /// Runs EXPLAIN on `sql`, and calls `visit` for each instruction until it returns false.
    fn explain(&self, sql: &CStr, visit: &mut dyn FnMut(&Instruction<'_>) -> bool) -> Listing;
    /// Returns the first value of the query's first row.
    fn first_number(&self, sql: &CStr) -> Option<i64>;
    /// Returns the version of the main schema that the transaction sees.
    fn schema_version(&self) -> Option<i64>;
    fn in_transaction(&self) -> bool;
    fn has_attached_databases(&self) -> bool;
}

/// The largest amount of data that one SQLite VM instruction of a statement may process. It determines whether the statement can
/// be stopped quickly and retried, because SQLite can be interrupted only between instructions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub(crate) enum Extent {
    Rows,
    /// The statement has an instruction that counts all rows of a table.
    Counts,
    /// The statement has an instruction that processes a whole table, or an unknown amount of data.
    Tables,
    /// The statement writes and calls changes() or total_changes(), so a retry could give a different result.
    ReadsChanges,
}

pub(crate) fn extent(conn: &impl Connection, sql: &CStr) -> Extent {
    let (mut extent, mut writes, mut reads_changes) = (Extent::Rows, false, false);
    let listing = conn.explain(sql, &mut |it| {
        reads_changes |= it.p4.starts_with(b"changes(") || it.p4.starts_with(b"total_changes(");
        match it.opcode {
            b"Clear" => extent = Extent::Tables,
            b"Count" => extent = Extent::Counts,
            // The size of temporary and attached databases is unknown.
            b"Transaction" if it.p1 != 0 && extent == Extent::Counts => extent = Extent::Tables,
            b"Transaction" => writes |= it.p2 != 0,
            _ => {}
        }
        extent != Extent::Tables
    });
    if listing == Listing::NotCompiled || extent == Extent::Tables {
        Extent::Tables
    } else if writes && reads_changes {
        Extent::ReadsChanges
    } else {
        extent
    }
}

/// Returns true if the statement is certain to write only to temporary or attached databases.
pub(crate) fn writes_only_own(conn: &impl Connection, sql: &CStr) -> bool {
    // Many PRAGMAs take effect when they are compiled.
    if sql.count_bytes() > LONGEST_EXAMINED || text::begins_with(sql.to_bytes(), b"PRAGMA") {
        return false;
    }
    let mut writes = false;
    let listing = conn.explain(sql, &mut |it| {
        let locks = it.opcode == b"Transaction" && it.p2 != 0;
        writes |= locks;
        !locks || it.p1 != 0
    });
    writes && listing == Listing::Complete
}

/// Returns true if the database is so small that counting a table's rows is as fast as looking up one row.
pub(crate) fn is_small_database(conn: &impl Connection) -> bool {
    conn.first_number(c"PRAGMA main.page_count")
        .is_some_and(|pages| (0..=FEW_PAGES).contains(&pages))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bound {
    Unbounded,
    /// The statement begins or ends a transaction and works on no table.
    ControlsTransaction,
    /// The statement finishes quickly as long as the schema has this version.
    InSchema(i32),
}

pub(super) fn bound(conn: &impl Connection, sql: &CStr) -> Bound {
    let mut walk: Option<Walk> = None;
    let listing = conn.explain(sql, &mut |it| match &mut walk {
        Some(walk) => walk.accepts(it, conn),
        None => {
            walk = Some(Walk {
                tail: it.p2,
                ..Walk::default()
            });
            it.opcode == b"Init"
        }
    });
    let finished = walk.filter(|walk| listing == Listing::Complete && walk.has_left_tail);
    match finished.map(|walk| (walk.schema, walk.controls_transaction)) {
        Some((Some(schema), false)) => Bound::InSchema(schema),
        Some((None, true)) => Bound::ControlsTransaction,
        _ => Bound::Unbounded,
    }
}

/// The state of the scan that checks whether a compiled statement is certain to finish quickly. A SQLite program begins with a
/// jump to its final instructions (the *tail*), which start the transaction, compute constants, and jump back to the second
/// instruction.
#[derive(Default)]
struct Walk {
    tail: i32,
    has_left_tail: bool,
    inserts: u32,
    /// A bit set, indexed by SQLite cursor number, of the cursors that only insert new rows and never overwrite one.
    new_rows_only: u64,
    /// The address of the instruction that runs when a uniqueness check finds a conflict. The statement counts as quick only if
    /// that instruction is a Halt or a Goto. Any other instruction could go on to overwrite the existing row, which is slow if
    /// the row is large.
    refusal: Option<i32>,
    /// The cursor that was opened last.
    cursor: Option<i32>,
    /// The root page number of the table or index on which the SQLite cursor in the field `cursor` was opened.
    root: i32,
    /// The address of the first instruction in the loop that scans `sqlite_sequence`. An INSERT with AUTOINCREMENT has such a
    /// loop.
    loop_start: Option<i32>,
    controls_transaction: bool,
    schema: Option<i32>,
}

impl Walk {
    /// Returns true if the instruction is certain to finish quickly.
    fn accepts(&mut self, it: &Instruction<'_>, conn: &impl Connection) -> bool {
        let (at, next) = (it.address, it.address.saturating_add(1));
        let (halts, is_goto) = (it.opcode == b"Halt", it.opcode == b"Goto");
        if self.has_left_tail || (next == self.tail && !halts) || (self.refusal == Some(at) && !halts && !is_goto) {
            return false;
        }
        let in_tail = at >= self.tail;
        let jumps_forward = it.p2 > at && (in_tail || it.p2 < self.tail);
        let uses_last_cursor = self.cursor == Some(it.p1);
        let cursor_bit = 1_u64.checked_shl(it.p1.cast_unsigned()).unwrap_or(0);
        match it.opcode {
            b"Add" | b"AddImm" | b"Affinity" | b"BitAnd" | b"BitNot" | b"BitOr" | b"Blob" | b"Cast" | b"Close"
            | b"Copy" | b"Divide" | b"FkCounter" | b"Halt" | b"HaltIfNull" | b"Int64" | b"IntCopy" | b"Integer"
            | b"IsTrue" | b"MakeRecord" | b"MemMax" | b"Move" | b"Multiply" | b"Noop" | b"Not" | b"Null" | b"Real"
            | b"RealAffinity" | b"ReleaseReg" | b"Remainder" | b"SCopy" | b"ShiftLeft" | b"ShiftRight"
            | b"SoftNull" | b"String8" | b"Subtract" | b"TypeCheck" | b"Variable" => true,
            b"IdxInsert" | b"Insert" => {
                self.inserts += 1;
                self.inserts <= MOST_INSERTS && (it.p5 & IS_ROW == 0 || self.new_rows_only & cursor_bit != 0)
            }
            b"NewRowid" => {
                self.new_rows_only |= cursor_bit;
                true
            }
            // These skip the next instruction if there is no such row.
            b"NoConflict" | b"NotExists" => {
                self.new_rows_only |= cursor_bit;
                self.refusal = Some(next);
                jumps_forward
            }
            b"OpenRead" | b"OpenWrite" => {
                (self.cursor, self.root) = (Some(it.p1), it.p2);
                it.p3 == 0
            }
            b"Function" | b"PureFunc" => {
                let name = it.p4.split(|&byte| byte == b'(').next();
                SHORT_FUNCTIONS.iter().any(|known| name == Some(known.as_bytes()))
            }
            // BEGIN IMMEDIATE locks the main and the temporary database. It has waited for other writers before it runs.
            b"Transaction" if !in_tail => it.p1 <= 1,
            b"Transaction" => {
                self.schema = Some(it.p3);
                it.p1 == 0
            }
            b"AutoCommit" | b"Savepoint" => {
                self.controls_transaction = true;
                true
            }
            b"Eq" | b"FkIfZero" | b"Found" | b"Ge" | b"Goto" | b"Gt" | b"If" | b"IfNot" | b"IsNull" | b"Le" | b"Lt"
            | b"Ne" | b"NotFound" | b"NotNull" => {
                self.has_left_tail = in_tail && is_goto && it.p2 == 1;
                self.has_left_tail || jumps_forward
            }
            // Without a target it fails instead of jumping.
            b"MustBeInt" => it.p2 == 0 || jumps_forward,
            b"Rewind" => {
                self.loop_start = Some(next);
                jumps_forward
                    && in_tail
                    && uses_last_cursor
                    && conn.first_number(SEQUENCE_ROOT) == Some(self.root.into())
            }
            b"Column" | b"Rowid" => in_tail && uses_last_cursor && self.loop_start.is_some_and(|start| at >= start),
            b"Next" => uses_last_cursor && self.loop_start.is_some_and(|start| at > start && it.p2 == start),
            _ => false,
        }
    }
}
