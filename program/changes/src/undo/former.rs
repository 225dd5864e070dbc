//! Knows the orphans of the state to which an undo returns. They may come back, because they are no new violations.

use std::collections::HashSet;

use dqlitepy_base::failure::Result;
use dqlitepy_rows::{Database, Table, Value};
use serde_json::{Value as Json, json};

use super::references::{Columns, Orphans, Reference};
use crate::render::json;
use crate::states::file::FileState;

pub(super) enum Former {
    State(FileState),
    /// The results of `record` in a saved undo.
    Saved(Vec<Json>),
}

impl Former {
    /// Returns how many rows had no parent, at least for the keys of `suspects`.
    pub(super) fn orphans(&self, reference: &Reference, suspects: &Orphans) -> Result<Orphans> {
        match self {
            Self::State(file) => find(&Database::open(file)?, reference, suspects),
            Self::Saved(records) => {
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

/// Describes the orphans that an undo has removed, so that it can be taken back.
pub(super) fn record(reference: &Reference, removed: &Orphans) -> Json {
    let entry = |(key, count): (&Vec<Value>, &u64)| json!([key.iter().map(json::stored).collect::<Json>(), count]);
    json!({"foreign_key": label(reference), "keys": removed.iter().map(entry).collect::<Json>()})
}

fn label(Reference { child, parent }: &Reference) -> Json {
    json!([child.table, child.names, parent.table, parent.names])
}

fn find(state: &Database<'_>, Reference { child, parent }: &Reference, suspects: &Orphans) -> Result<Orphans> {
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

/// Returns None if only SQLite could compare the key. It then counts as one that had a parent.
fn comparable(parent: &Columns, table: &Table, key: &[Value]) -> Option<Vec<Value>> {
    let parts = parent.names.iter().zip(key);
    parts
        .map(|(name, value)| table.columns[table.column(name)?].comparable(value.clone()))
        .collect()
}
