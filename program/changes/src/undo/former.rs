//! Finds the orphans that the database had in the state to which an undo returns.
//!
//! An *orphan* is a row whose foreign key has no parent row. An undo fails if it would add orphans. But an orphan that the former
//! state already had is no new violation, so `apply` lets it come back.

use std::collections::HashSet;

use dqlitepy_base::failure::Result;
use dqlitepy_rows::{Database, Table, Value};
use serde_json::{Value as Json, json};

use crate::references::{Columns, Orphans, Reference};
use crate::render::json;
use crate::states::file::FileState;

/// Where the former state's orphans are looked up.
pub(super) enum Former {
    /// The former state as a database file.
    State(FileState),
    /// For `undo --saved`, which takes an earlier undo back: the results of `record` that the earlier undo has saved.
    Saved(Vec<Json>),
}

impl Former {
    /// Counts the former state's orphans of one foreign key, by their key values. The result covers at least the values in
    /// `suspects`, and may leave others out.
    pub(super) fn orphans(&self, reference: &Reference, suspects: &Orphans) -> Result<Orphans> {
        match self {
            Self::State(file) => find(&Database::open(file)?, reference, suspects),
            Self::Saved(records) => {
                // An entry is `[key values, count]`, as `record` writes it.
                let parse = |entry: &Json| {
                    let key: Option<_> = entry[0].as_array()?.iter().map(json::parse).collect();
                    key.zip(entry[1].as_u64())
                };
                let own = records
                    .iter()
                    .filter(|record| record["foreign_key"] == label(reference));
                Ok(own
                    .filter_map(|record| record["keys"].as_array())
                    .flatten()
                    .filter_map(parse)
                    .collect())
            }
        }
    }
}

/// Describes as JSON the orphans that an undo has removed. The undo saves this record, so that taking the undo back may add them
/// again.
pub(super) fn record(reference: &Reference, removed: &Orphans) -> Json {
    let entry = |(key, count): (&Vec<Value>, &u64)| json!([key.iter().map(json::stored).collect::<Json>(), count]);
    json!({"foreign_key": label(reference), "keys": removed.iter().map(entry).collect::<Json>()})
}

/// Identifies a foreign key in a record, by its tables and columns.
fn label(Reference { child, parent, .. }: &Reference) -> Json {
    json!([child.table, child.names, parent.table, parent.names])
}

/// Counts the child rows of `state` that have a key in `suspects` and no parent row.
fn find(state: &Database<'_>, Reference { child, parent, .. }: &Reference, suspects: &Orphans) -> Result<Orphans> {
    let mut orphans = Orphans::new();
    if let Some(table) = state.schema.table(&child.table) {
        for row in state.rows(table) {
            if let Some(key) = child
                .values(table, &row?.values)
                .filter(|key| suspects.contains_key(key))
            {
                *orphans.entry(key).or_default() += 1;
            }
        }
    }
    // Drops the keys that have a parent. Without the parent table, all the counted rows are orphans.
    if let Some(table) = state.schema.table(&parent.table) {
        let mut missing: HashSet<_> = orphans
            .keys()
            .filter_map(|key| comparable(parent, table, key))
            .collect();
        for row in state.rows(table) {
            if let Some(key) = parent
                .values(table, &row?.values)
                .and_then(|key| comparable(parent, table, &key))
            {
                missing.remove(&key);
            }
        }
        orphans.retain(|key, _| comparable(parent, table, key).is_some_and(|key| missing.contains(&key)));
    }
    Ok(orphans)
}

/// Converts a key to the form in which the parent's columns compare it. Returns None if only SQLite could compare the key. `find`
/// then assumes that the key had a parent, so the undo may not add such an orphan.
fn comparable(parent: &Columns, table: &Table, key: &[Value]) -> Option<Vec<Value>> {
    let parts = parent.names.iter().zip(key);
    parts
        .map(|(name, value)| table.columns[table.column(name)?].comparable(value.clone()))
        .collect()
}
