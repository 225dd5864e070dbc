//! Checks that the triggers of a search index bring back its documents. They cannot if the index held more than a copy of its source.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::quoted_identifier;
use dqlitepy_rows::schema_text::readable;
use dqlitepy_rows::{Change, Table, Value};

use crate::states::live::Live;

const ROWIDS_PER_QUERY: usize = 1000;

/// The documents that a search index with its own content has lost in the period.
pub(super) struct Documents {
    pub(super) index: String,
    table: String,
    /// Without the first column, because a trigger may give a document another number.
    columns: Vec<String>,
    rowids: Vec<i64>,
    /// For each hash of values, how many such documents were lost; negative if some were gained.
    lost: HashMap<u64, i64>,
    hasher: RandomState,
}

impl Documents {
    /// Returns None unless `table` holds the content of a search index.
    pub(super) fn of(table: &Table) -> Option<Self> {
        let index = table.owner.clone()?;
        let columns = table.columns.iter().skip(1);
        table
            .name
            .eq_ignore_ascii_case(&format!("{index}_content"))
            .then(|| Self {
                index,
                table: quoted_identifier(&table.name),
                columns: columns.map(|it| quoted_identifier(&it.name)).collect(),
                rowids: Vec::new(),
                lost: HashMap::new(),
                hasher: RandomState::new(),
            })
    }

    pub(super) fn note(&mut self, change: &Change) {
        self.rowids.extend(change.before.as_ref().and_then(|row| row.rowid));
        for (row, count) in [(&change.before, 1), (&change.after, -1)] {
            if let Some(values) = row.as_ref().and_then(|row| row.values.get(1..)) {
                *self.lost.entry(self.hasher.hash_one(values)).or_default() += count;
            }
        }
    }

    /// Fails if more documents are still lost than the `left_alone` rows explain.
    pub(super) fn require_back(&self, live: &Live<'_>, left_alone: u64) -> Result<()> {
        let by_rowid = self.rowids.chunks(ROWIDS_PER_QUERY).map(|rowids| {
            let rowids: Vec<String> = rowids.iter().map(i64::to_string).collect();
            format!("{} WHERE rowid IN ({})", self.table, rowids.join(", "))
        });
        // Writers are waiting, so the whole table is read only if the former numbers do not find the documents.
        if self.count_lost(live, by_rowid)? <= left_alone || self.count_lost(live, [self.table.clone()])? <= left_alone
        {
            return Ok(());
        }
        Err(Failure::new(format!(
            "the virtual table {} has lost rows that its triggers do not bring back. What to do: accept that with \
             --stale-index; `dqlitepy restore --output FILE` reads its former content",
            readable(&self.index)
        )))
    }

    /// Counts the lost documents that these FROM clauses do not find.
    fn count_lost(&self, live: &Live<'_>, clauses: impl IntoIterator<Item = String>) -> Result<u64> {
        let mut lost = self.lost.clone();
        for from in clauses {
            live.select(&self.columns, &from, &[], |values: Vec<Value>| {
                lost.entry(self.hasher.hash_one(&values[..]))
                    .and_modify(|count| *count -= 1);
            })?;
        }
        Ok(lost.into_values().map(|count| count.max(0).unsigned_abs()).sum())
    }
}
