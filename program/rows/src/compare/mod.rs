//! Compares two states of a database.

mod merge;
mod pair;
mod sorter;
mod tracker;
mod unmatched;

use std::collections::HashMap;

use crate::database::{Database, Row};
use crate::error::Error;
use crate::schema::{Kind, Object};
use merge::Merge;
pub use pair::TablePair;
pub use sorter::{Scratch, ScratchFile};
pub use tracker::{SharedPages, Tracker};

/// An inserted, updated or deleted row. Both sides have the columns of `TablePair::table`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    pub before: Option<Row>,
    pub after: Option<Row>,
}

/// How to match the rows of two states. VACUUM may give new rowids to those of a table without a primary key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Matching {
    /// By rowid wherever SQL can read it, so the two sides of a change may have different keys.
    Rowid,
    /// Without a key, by rowid. A renumbered row counts as changed.
    KeyOrRowid,
    /// Without a key, by all values if the schema's version has changed. An update then appears as a deletion and an insertion.
    KeyOrValues,
}

pub struct Comparison<'a> {
    pub old: Database<'a>,
    pub new: Database<'a>,
    /// What a `Tracker` has found for these states. With the default, both are read in full.
    pub shared: SharedPages,
    pub scratch: Scratch,
}

impl Comparison<'_> {
    /// Returns the tables of both states, also inner ones. Dropped tables come first.
    pub fn tables(&self) -> Vec<TablePair<'_>> {
        TablePair::all(&self.old.schema, &self.new.schema)
    }

    /// Returns the old and the new version of each index, view, trigger and virtual table that differs.
    pub fn changed_objects(&self) -> Vec<[Option<&Object>; 2]> {
        let (mut pairs, mut places) = (Vec::<[Option<&Object>; 2]>::new(), HashMap::new());
        for (side, database) in [&self.old, &self.new].into_iter().enumerate() {
            for object in database
                .schema
                .objects
                .iter()
                .filter(|object| object.kind != Kind::Table)
            {
                let place = *places.entry((object.kind, &object.name)).or_insert(pairs.len());
                pairs.resize(places.len(), [None; 2]);
                pairs[place][side] = Some(object);
            }
        }
        pairs.retain(|[old, new]| old.map(|object| &object.sql) != new.map(|object| &object.sql));
        pairs
    }

    /// Passes each changed row of a table to `take`. The same states always give the same order. Of two keys that are
    /// equal only by their collation, the deleted one comes before the inserted one.
    pub fn changes<E: From<Error>>(
        &self,
        pair: &TablePair<'_>,
        matching: Matching,
        mut take: impl FnMut(Change) -> Result<(), E>,
    ) -> Result<(), E> {
        match (pair.old, pair.new) {
            (Some(old), Some(_)) => Merge::new(self, pair, old, matching).run(take),
            (Some(old), None) => self.old.rows(old).try_for_each(|row| {
                take(Change {
                    before: Some(row?),
                    after: None,
                })
            }),
            (None, _) => self.new.rows(pair.table).try_for_each(|row| {
                take(Change {
                    before: None,
                    after: Some(row?),
                })
            }),
        }
    }
}
