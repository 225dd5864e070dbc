//! Keeps the two halves of a changed key together. Reverting only one would lose the row or double it.
//!
//! Two states cannot prove that a row has moved to another key. A wrong guess only leaves more rows alone.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};

use dqlitepy_rows::{Change, Row, Table, Value};

use crate::commands::rows::selection::Counts;

/// A key by which other rows refer to a row, with the index of its foreign key.
pub(super) type ParentKey = (usize, Vec<Value>);

/// Hashes of what a row keeps when its key changes: its other values, and its rowid.
type Marks = [Option<u64>; 2];

/// A former row that does not come back, and may exist under another key.
struct Sought {
    table: usize,
    was_deleted: bool,
    marks: Marks,
    keys: Vec<ParentKey>,
}

#[derive(Default)]
pub(super) struct Moves {
    /// The tables in which keys have both appeared and vanished.
    tables: HashSet<usize>,
    /// The tables in which any new row may be the only version of a former one.
    unsure: HashSet<usize>,
    /// The marks of the changes that are left alone: of the rows that stay, and of those that do not come back.
    staying: HashSet<u64>,
    absent: HashSet<u64>,
    sought: Vec<Sought>,
    hasher: RandomState,
    /// The remaining changes have to be checked again.
    pub(super) is_unsettled: bool,
}

fn has_any(set: &HashSet<u64>, marks: Marks) -> bool {
    marks.iter().flatten().any(|mark| set.contains(mark))
}

impl Moves {
    pub(super) fn new(tables: &[Table], counts: &[Counts]) -> Self {
        let has_moves =
            |index: &usize| !tables[*index].key.is_empty() && counts[*index].inserted > 0 && counts[*index].deleted > 0;
        Self {
            tables: (0..tables.len()).filter(has_moves).collect(),
            ..Self::default()
        }
    }

    fn marks(&self, index: usize, table: &Table, change: &Change) -> [Marks; 2] {
        let rows = [change.before.as_ref(), change.after.as_ref()];
        let rowids = rows.map(|row| row.and_then(|row| row.rowid));
        let is_kept = |column: &usize| {
            !table.columns[*column].is_generated && table.key.iter().all(|part| part.column != *column)
        };
        let marks = |row: &Row| {
            let values: Vec<_> = (0..row.values.len())
                .filter(is_kept)
                .map(|column| &row.values[column])
                .collect();
            [
                (!values.is_empty()).then(|| self.hasher.hash_one((index, &values))),
                row.rowid
                    .filter(|_| rowids[0] != rowids[1])
                    .map(|rowid| self.hasher.hash_one((index, rowid))),
            ]
        };
        rows.map(|row| row.map(marks).unwrap_or_default())
    }

    /// Notes a wanted change that is not made. `keys` are those of its former row.
    pub(super) fn leave(&mut self, index: usize, table: &Table, change: &Change, keys: Vec<ParentKey>) {
        if self.tables.contains(&index) {
            let [before, after] = self.marks(index, table, change);
            self.staying.extend(before.into_iter().flatten());
            self.absent.extend(after.into_iter().flatten());
            self.sought.push(Sought {
                table: index,
                was_deleted: change.before.is_none(),
                marks: after,
                keys,
            });
            self.is_unsettled = true;
        }
    }

    /// Whether a change may be the other half of one that is not made.
    pub(super) fn holds_back(&self, index: usize, table: &Table, change: &Change) -> bool {
        self.tables.contains(&index) && {
            let [before, after] = self.marks(index, table, change);
            has_any(&self.absent, before)
                || has_any(&self.staying, after)
                || (change.after.is_none() && self.unsure.contains(&index))
        }
    }

    /// Ends a check of all remaining changes. Returns the former keys of the rows that stay under another key.
    pub(super) fn end_check(&mut self) -> Vec<ParentKey> {
        let mut lost_keys = Vec::new();
        if !self.is_unsettled {
            for row in std::mem::take(&mut self.sought) {
                if has_any(&self.staying, row.marks) {
                    lost_keys.extend(row.keys);
                } else if row.was_deleted {
                    self.is_unsettled |= self.unsure.insert(row.table);
                }
            }
        }
        lost_keys
    }
}
