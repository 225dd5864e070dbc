//! Compares the rows of one table in a past state with those in the cluster.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hash, RandomState};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::quoted_identifier;
use dqlitepy_rows::{Database, Encoding, Kind, Schema, Value, schema_text};

use super::columns::{Rename, targets};
use crate::render::sql::{describe, literal};
use crate::states::live::{Live, Parameters};

const SQLITE_CONSTRAINT: i32 = 19;
const SQLITE_MISMATCH: i32 = 20;
const SQLITE_CONSTRAINT_NOTNULL: i32 = 1299;
const KEYS_PER_QUERY: usize = 500;
/// SQLite allows 32,766.
const PARAMETERS_PER_QUERY: usize = 30_000;
const ROWS_OF_TAIL: usize = 1000;

/// The values of `Table::columns`.
pub(super) type Row = Vec<Value>;

/// Stands for the values of a row or a key, so that large tables can be compared in memory.
type Fingerprint = [u64; 2];

pub(super) struct Table {
    pub(super) name: String,
    /// The present names of the columns that get values from the backup.
    pub(super) columns: Vec<String>,
    /// The position of each in the backup's table.
    origins: Vec<usize>,
    /// The positions of the primary key in `columns`; empty if there is none.
    key: Vec<usize>,
    /// The key's columns as expressions that can use its index.
    key_terms: Vec<String>,
    rowid: Option<String>,
    /// What the user should know before rows are inserted.
    pub(super) notes: Vec<String>,
    has_triggers: bool,
    replaces_on_conflict: bool,
    encoding: Encoding,
    hasher: RandomState,
}

/// The fingerprints of some present rows.
#[derive(Default)]
pub(super) struct Census {
    /// A table without a key may have equal rows, so they are counted.
    counts: HashMap<Fingerprint, u64>,
    keys: HashSet<Fingerprint>,
}

/// A table's last rows in a snapshot. SQLite gives a new row the rowid after the highest, so while the first of these rows
/// exists, all new ones follow it.
pub(super) struct Tail {
    /// The rowid and the values of the first row; None if the tail is the whole table.
    first: Option<(i64, Row)>,
    rows: Census,
}

/// How a row of the past state relates to the present table.
pub(super) enum Standing {
    Present,
    Missing,
    /// A row with other values has its primary key.
    KeyIsTaken,
}

/// Whether the table has refused a row, and the transaction continues. A trigger may have rolled the transaction back.
pub(super) fn is_refusal(error: &dqlitepy::Error, present: &Live<'_>) -> bool {
    let code = error.sqlite_code().map(|code| code & 0xff);
    matches!(code, Some(SQLITE_CONSTRAINT | SQLITE_MISMATCH)) && present.session.in_transaction()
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
    Err(Failure::new(problem))
}

/// Returns a table's past and present definition.
pub(super) fn both_states<'a>(
    past: &'a Schema,
    present: &'a Schema,
    name: &str,
) -> Result<[&'a dqlitepy_rows::Table; 2]> {
    Ok([
        find(past, name, "the backup")?,
        find(present, name, "the cluster's database")?,
    ])
}

impl Table {
    pub(super) fn new(past: &Schema, present: &Schema, name: &str, renames: &[Rename]) -> Result<Self> {
        Self::of(both_states(past, present, name)?, present, name, renames)
    }

    /// Also takes an inner table of a virtual one.
    pub(super) fn of(
        [old, new]: [&dqlitepy_rows::Table; 2],
        present: &Schema,
        name: &str,
        renames: &[Rename],
    ) -> Result<Self> {
        let (mut columns, mut origins, mut dropped) = (Vec::new(), Vec::new(), Vec::new());
        for (at, target) in targets(old, new, renames)?.into_iter().enumerate() {
            match target {
                Some(target) => {
                    columns.push(new.columns[target].name.clone());
                    origins.push(at);
                }
                None if old.columns[at].is_generated => {}
                None => dropped.push(&*old.columns[at].name),
            }
        }
        let position = |index| columns.iter().position(|name| new.column(name) == Some(index));
        let key: Option<Vec<usize>> = new.key.iter().map(|part| position(part.column)).collect();
        let key = key.unwrap_or_default();
        let key_terms = new.key.iter().map(|part| {
            let column = quoted_identifier(&new.columns[part.column].name);
            format!("t.{column} COLLATE {}", quoted_identifier(&part.collation))
        });
        if columns.is_empty() {
            return Err(Failure::new(format!(
                "{name} has none of the columns that it has in the backup"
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
            origins,
            key,
            key_terms: key_terms.collect(),
            rowid: new.rowid_name().map(str::to_owned),
            notes: notes.into_iter().flatten().collect(),
            has_triggers: !triggers.is_empty(),
            replaces_on_conflict: new.replaces_on_conflict(),
            encoding: present.encoding,
            hasher: RandomState::new(),
        })
    }

    pub(super) fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    /// Calls `take` for each row of the past state.
    pub(super) fn compare(
        &self,
        past: &Database<'_>,
        present: &Live<'_>,
        mut take: impl FnMut(Standing, Row),
    ) -> Result<()> {
        let mut census = Census::default();
        self.count(present, &self.rows_from(None), &[], &mut census)?;
        let old = past.schema.table(&self.name);
        let old = old.ok_or_else(|| Failure::new(format!("the backup has no table {}", self.name)))?;
        past.rows(old).try_for_each(|row| {
            let values = row?.values;
            let row: Row = self.origins.iter().map(|index| values[*index].clone()).collect();
            take(self.standing(&mut census, &row), row);
            Ok(())
        })
    }

    /// Returns a row's values in the named columns, if the backup has them all.
    pub(super) fn values(&self, row: &Row, names: &[String]) -> Option<Row> {
        let position = |name: &String| self.columns.iter().position(|it| it.eq_ignore_ascii_case(name));
        names.iter().map(|name| row.get(position(name)?).cloned()).collect()
    }

    /// Looks a past row up in the census. A match is removed, so that each present row matches only one past row.
    pub(super) fn standing(&self, census: &mut Census, row: &Row) -> Standing {
        match census.counts.get_mut(&self.fingerprint(row)) {
            Some(count) if *count > 0 => {
                *count -= 1;
                Standing::Present
            }
            _ if self.key_of(row).is_some_and(|key| census.keys.contains(&key)) => Standing::KeyIsTaken,
            _ => Standing::Missing,
        }
    }

    /// Reads the table's last rows. Returns None if they are not needed, because all missing rows can be looked up by their keys.
    pub(super) fn tail(&self, present: &Live<'_>, missing: &[Row]) -> Result<Option<Tail>> {
        if missing.iter().all(|row| self.key_of(row).is_some()) {
            return Ok(None);
        }
        let first = self.first_row(present, |rowid| {
            format!("ORDER BY {rowid} DESC LIMIT 1 OFFSET {ROWS_OF_TAIL}")
        })?;
        let mut rows = Census::default();
        self.count(present, &self.rows_from(first.as_ref()), &[], &mut rows)?;
        Ok(Some(Tail { first, rows }))
    }

    /// Returns the rows that may have taken the place of missing ones since the snapshot. Returns None if the tail's first row
    /// has changed, so that only a new comparison can tell.
    pub(super) fn arrivals(&self, present: &Live<'_>, missing: &[Row], tail: Option<&Tail>) -> Result<Option<Census>> {
        let mut census = Census::default();
        if let Some(Tail { first, rows }) = tail {
            if let Some((number, _)) = first
                && self.first_row(present, |rowid| format!("WHERE {rowid} = {number}"))? != *first
            {
                return Ok(None);
            }
            self.count(present, &self.rows_from(first.as_ref()), &[], &mut census)?;
            for (fingerprint, count) in &mut census.counts {
                *count = count.saturating_sub(rows.counts.get(fingerprint).copied().unwrap_or(0));
            }
        }
        let keyed: Vec<&Row> = missing.iter().filter(|row| self.key_of(row).is_some()).collect();
        let terms = self.key_terms.iter().zip(1..);
        let matches: Vec<String> = terms
            .map(|(term, number)| format!("{term} = +k.column{number}"))
            .collect();
        for batch in keyed.chunks(KEYS_PER_QUERY.min(PARAMETERS_PER_QUERY / self.key.len().max(1))) {
            let mut parameters = Parameters::default();
            let tuples = batch
                .iter()
                .map(|row| parameters.tuple(self.key.iter().map(|index| &row[*index]), self.encoding));
            let tuples = tuples.collect::<Vec<_>>().join(", ");
            let from = format!(
                "(VALUES {tuples}) AS k CROSS JOIN {} ON {}",
                self.rows_from(None),
                matches.join(" AND ")
            );
            self.count(present, &from, &parameters.0, &mut census)?;
        }
        Ok(Some(census))
    }

    /// Returns the FROM clause for a row and all that follow it, or else for the whole table.
    fn rows_from(&self, first: Option<&(i64, Row)>) -> String {
        let table = format!("{} AS t", quoted_identifier(&self.name));
        match self.rowid.as_ref().zip(first) {
            Some((rowid, (number, _))) => format!("{table} WHERE {rowid} >= {number}"),
            None => table,
        }
    }

    /// Returns the row that a clause selects, with its rowid. `clause` gets the rowid's name.
    fn first_row(&self, present: &Live<'_>, clause: impl FnOnce(&str) -> String) -> Result<Option<(i64, Row)>> {
        let Some(rowid) = &self.rowid else {
            return Ok(None);
        };
        let from = format!("{} {}", self.rows_from(None), clause(rowid));
        // A result may have only as many columns as a table, which leaves no room for the rowid.
        let (number, row) = (
            present.collect(&[rowid], &from, &[])?.concat(),
            present.collect(&self.terms(), &from, &[])?.pop(),
        );
        Ok(match number[..] {
            [Value::Integer(number)] => row.map(|row| (number, row)),
            _ => None,
        })
    }

    /// Adds the rows of a FROM clause, which names the table `t`.
    fn count(&self, present: &Live<'_>, from: &str, parameters: &[dqlitepy::Value], census: &mut Census) -> Result<()> {
        present.select(&self.terms(), from, parameters, |row| {
            *census.counts.entry(self.fingerprint(&row)).or_default() += 1;
            census.keys.extend(self.key_of(&row));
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

    fn terms(&self) -> Vec<String> {
        self.columns
            .iter()
            .map(|column| format!("t.{}", quoted_identifier(column)))
            .collect()
    }

    /// Returns an INSERT from its word INTO on, and its parameters.
    fn target(&self, row: &Row) -> (String, Parameters) {
        let mut parameters = Parameters::default();
        let values = parameters.tuple(row, self.encoding);
        let columns: Vec<String> = self.columns.iter().map(|column| quoted_identifier(column)).collect();
        let target = format!(
            "INTO {} ({}) VALUES {values}",
            quoted_identifier(&self.name),
            columns.join(", ")
        );
        // `compare` has refused names that are not UTF-8.
        (schema_text::readable(&target), parameters)
    }

    /// Inserts rows without a round trip for each. Returns false, and changes nothing, unless the table takes them all.
    pub(super) fn insert_together(&self, present: &Live<'_>, rows: &[Row]) -> Result<bool> {
        let session = present.session;
        let targets: Vec<_> = rows.iter().map(|row| self.target(row)).collect();
        session.execute_batch("SAVEPOINT missing_rows")?;
        // Consecutive rows with the same SQL go in one request. Only an unusual text value gives a row different SQL.
        for group in targets.chunk_by(|a, b| a.0 == b.0) {
            let sets = group.iter().map(|(_, parameters)| &parameters.0);
            match session.execute_many(&format!("INSERT OR ABORT {}", group[0].0), sets) {
                Ok(count) if count == group.len() as u64 => {}
                Err(error) if !is_refusal(&error, present) => return Err(error.into()),
                _ => {
                    session.execute_batch("ROLLBACK TO missing_rows; RELEASE missing_rows")?;
                    return Ok(false);
                }
            }
        }
        session.execute_batch("RELEASE missing_rows")?;
        Ok(true)
    }

    /// Returns the number of inserted rows. OR ABORT overrides a table's ON CONFLICT REPLACE, which would delete a row.
    pub(super) fn insert(&self, present: &Live<'_>, row: &Row) -> dqlitepy::Result<u64> {
        let (session, (target, parameters)) = (present.session, self.target(row));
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
