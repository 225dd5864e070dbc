//! Compares the rows of one table in a past state with those in the cluster.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hash, RandomState};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::output::quoted_identifier;
use dqlitepy_rows::{Database, Encoding, Kind, Schema, Value, schema_text};

use crate::render::sql::{describe, literal};
use crate::states::live::{Live, Parameters};

const SQLITE_CONSTRAINT: i32 = 19;
const SQLITE_CONSTRAINT_NOTNULL: i32 = 1299;

/// The values of `Table::columns`.
pub(super) type Row = Vec<Value>;

/// Stands for the values of a row or a key, so that large tables can be compared in memory.
type Fingerprint = [u64; 2];

pub(super) struct Table {
    pub(super) name: String,
    /// The columns that the table has in both states, without generated ones.
    pub(super) columns: Vec<String>,
    /// The positions of the primary key in `columns`; empty if there is none.
    key: Vec<usize>,
    /// What the user should know before rows are inserted.
    pub(super) notes: Vec<String>,
    has_triggers: bool,
    replaces_on_conflict: bool,
    encoding: Encoding,
    hasher: RandomState,
}

/// How a row of the past state relates to the present table.
pub(super) enum Standing {
    Present,
    Missing,
    /// A row with other values has its primary key.
    KeyIsTaken,
}

/// `place` names the database in errors.
fn find<'a>(schema: &'a Schema, name: &str, place: &str) -> Result<&'a dqlitepy_rows::Table> {
    let problem = match schema.table(name) {
        Some(table) if table.owner.is_none() => return Ok(table),
        _ if schema
            .objects
            .iter()
            .any(|object| object.name.eq_ignore_ascii_case(name)) =>
        {
            format!("{name} is not an ordinary table in {place}")
        }
        _ => format!("{place} has no table {name}"),
    };
    Err(Failure::new(format!("nothing was changed: {problem}")))
}

impl Table {
    pub(super) fn new(past: &Schema, present: &Schema, name: &str) -> Result<Self> {
        let (old, new) = (
            find(past, name, "the backup")?,
            find(present, name, "the cluster's database")?,
        );
        let settable = old
            .columns
            .iter()
            .filter(|column| !column.is_generated)
            .map(|column| column.name.clone());
        let (columns, dropped): (Vec<_>, Vec<_>) =
            settable.partition(|name| new.column(name).is_some_and(|index| !new.columns[index].is_generated));
        let position = |index| columns.iter().position(|name| new.column(name) == Some(index));
        let key: Option<Vec<usize>> = new.key.iter().map(|part| position(part.column)).collect();
        let key = key.unwrap_or_default();
        if columns.is_empty() {
            return Err(Failure::new(format!(
                "nothing was changed: {name} has none of the columns that it has in the backup"
            )));
        }
        let triggers = present
            .all(Kind::Trigger)
            .filter(|trigger| trigger.table.eq_ignore_ascii_case(name));
        let triggers: Vec<&str> = triggers.map(|trigger| &*trigger.name).collect();
        let notes = [
            (!dropped.is_empty()).then(|| format!("these columns are gone and not copied: {}", dropped.join(", "))),
            (!triggers.is_empty()).then(|| format!("its triggers apply to the copied rows: {}", triggers.join(", "))),
            key.is_empty()
                .then(|| "it has no primary key, so a row that was updated since counts as missing".to_owned()),
        ];
        Ok(Self {
            name: name.to_owned(),
            columns,
            key,
            notes: notes.into_iter().flatten().collect(),
            has_triggers: !triggers.is_empty(),
            replaces_on_conflict: new.replaces_on_conflict(),
            encoding: present.encoding,
            hasher: RandomState::new(),
        })
    }

    /// Calls `take` for each row of the past state. `present` is free for other statements by then.
    pub(super) fn compare(
        &self,
        past: &Database<'_>,
        present: &Live<'_>,
        mut take: impl FnMut(Standing, Row) -> Result<()>,
    ) -> Result<()> {
        // A table without a key may have equal rows, so they are counted.
        let (mut counts, mut keys) = (HashMap::<Fingerprint, u64>::new(), HashSet::new());
        present.select(&self.quoted_columns(), &quoted_identifier(&self.name), &[], |row| {
            *counts.entry(self.fingerprint(&row)).or_default() += 1;
            keys.extend(self.key_of(&row));
        })?;
        let old = find(&past.schema, &self.name, "the backup")?;
        let indexes: Vec<usize> = self.columns.iter().filter_map(|name| old.column(name)).collect();
        past.rows(old).try_for_each(|row| {
            let values = row?.values;
            let row: Row = indexes.iter().map(|index| values[*index].clone()).collect();
            let standing = match counts.get_mut(&self.fingerprint(&row)) {
                Some(count) if *count > 0 => {
                    *count -= 1;
                    Standing::Present
                }
                _ if self.key_of(&row).is_some_and(|key| keys.contains(&key)) => Standing::KeyIsTaken,
                _ => Standing::Missing,
            };
            take(standing, row)
        })
    }

    /// Returns None if the row has no key. SQLite allows NULL in some primary keys, and such keys never collide.
    fn key_of(&self, row: &Row) -> Option<Fingerprint> {
        let values = || self.key.iter().filter_map(|index| row.get(*index));
        (!self.key.is_empty() && values().all(|value| *value != Value::Null))
            .then(|| self.fingerprint(values().collect::<Vec<_>>()))
    }

    fn fingerprint(&self, values: impl Hash) -> Fingerprint {
        [0_u8, 1].map(|half| self.hasher.hash_one((half, &values)))
    }

    fn quoted_columns(&self) -> Vec<String> {
        self.columns.iter().map(|column| quoted_identifier(column)).collect()
    }

    /// Returns the number of inserted rows. OR ABORT overrides a table's ON CONFLICT REPLACE, which would delete a row.
    pub(super) fn insert(&self, present: &Live<'_>, row: &Row) -> dqlitepy::Result<u64> {
        let mut parameters = Parameters::default();
        let values: Vec<String> = row.iter().map(|value| parameters.add(value, self.encoding)).collect();
        let (name, columns) = (quoted_identifier(&self.name), self.quoted_columns().join(", "));
        let target = format!("INTO {name} ({columns}) VALUES ({})", values.join(", "));
        // `compare` has refused names that are not UTF-8.
        let (session, target) = (present.session, schema_text::readable(&target));
        let strict = format!("INSERT OR ABORT {target}");
        if !self.has_triggers {
            return session.execute(&strict, &parameters.0);
        }
        // RAISE(FAIL) would keep the row, and DO NOTHING what triggers have written for it.
        session.execute_batch("SAVEPOINT missing_row")?;
        let mut result = session.execute(&strict, &parameters.0);
        if result.as_ref().is_err_and(|error| self.may_blame_trigger(error)) && session.in_transaction() {
            // OR ABORT also overrides OR REPLACE and OR IGNORE inside triggers. DO NOTHING does not, but it gives no reason.
            session.execute_batch("ROLLBACK TO missing_row")?;
            match session.execute(&format!("INSERT {target} ON CONFLICT DO NOTHING"), &parameters.0) {
                Ok(0) => {}
                other => result = other,
            }
        }
        if session.in_transaction() {
            if result.is_err() {
                session.execute_batch("ROLLBACK TO missing_row")?;
            }
            session.execute_batch("RELEASE missing_row")?;
        }
        result
    }

    /// Whether to try without OR ABORT. NOT NULL ON CONFLICT REPLACE would then store another value.
    fn may_blame_trigger(&self, error: &dqlitepy::Error) -> bool {
        match error.sqlite_code() {
            Some(SQLITE_CONSTRAINT_NOTNULL) => !self.replaces_on_conflict,
            code => code.is_some_and(|code| code & 0xff == SQLITE_CONSTRAINT),
        }
    }

    /// Writes a value for the JSON, whose readers expect a text in one piece: quoted, or in hex.
    pub(super) fn literal(&self, value: &Value) -> String {
        match value.as_str().filter(|text| text.contains(char::is_control)) {
            Some(text) => literal(&Value::InvalidText(self.encoding.encode(text)), self.encoding),
            None => literal(value, self.encoding),
        }
    }

    pub(super) fn describe(&self, row: &Row) -> String {
        describe(self.columns.iter().zip(row), self.encoding)
    }
}
