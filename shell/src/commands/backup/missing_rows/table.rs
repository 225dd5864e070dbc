//! Compares the rows of one table in a past state with those in the cluster.
//!
//! The protocol converts the values of DATETIME and BOOLEAN columns, and sends some texts as blobs. To copy rows exactly, each
//! text and blob travels as a blob whose first byte, `t` or `b`, tells which of the two it is.

use std::collections::{HashMap, HashSet};

use dqlitepy::{Connection as Session, Value};
use ring::digest::{Context, SHA256};

use crate::connect::text_rows;
use crate::failure::{Failure, Result};
use crate::output::{identifier, quoted_identifier};

/// The values of `Table::columns`, with tagged texts and blobs.
pub(super) type Row = Vec<Value>;

/// Stands for the values of a row or a key, so that large tables can be compared in memory.
type Fingerprint = [u8; 16];

pub(super) struct Table {
    pub(super) name: String,
    /// The columns that the table has in both states, without generated ones.
    pub(super) columns: Vec<String>,
    /// The positions of the primary key in `columns`; empty if there is none.
    key: Vec<usize>,
    /// What the user should know before rows are inserted.
    pub(super) notes: Vec<String>,
}

/// How a row of the past state relates to the present table.
pub(super) enum Standing {
    Present,
    Missing,
    /// A row with other values has its primary key.
    KeyIsTaken,
}

/// Returns the first column of a query with one parameter.
fn texts(session: &Session, sql: &str, parameter: &str) -> Result<Vec<String>> {
    let mut statement = session.prepare(sql)?;
    let rows = statement.query_map(&[parameter.into()], |row| row.get(0))?;
    Ok(rows.collect::<dqlitepy::Result<_>>()?)
}

/// Returns the columns that an INSERT can set. `place` names the database in errors.
fn columns_of(session: &Session, table: &str, place: &str) -> Result<Vec<String>> {
    let kind = texts(
        session,
        "SELECT type FROM pragma_table_list(?) WHERE schema = 'main'",
        table,
    )?;
    let problem = match kind.first().map(String::as_str) {
        None => format!("{place} has no table {table}"),
        Some("table") if text_rows(session, "PRAGMA encoding")?.concat().concat() != "UTF-8" => {
            format!("{place} is encoded in UTF-16, which --missing-rows does not support")
        }
        Some("table") => {
            return texts(
                session,
                "SELECT name FROM pragma_table_xinfo(?) WHERE hidden = 0",
                table,
            );
        }
        Some(_) => format!("{table} is not an ordinary table in {place}"),
    };
    Err(Failure::new(format!("nothing was changed: {problem}")))
}

impl Table {
    pub(super) fn new(past: &Session, present: &Session, name: &str) -> Result<Self> {
        let old_columns = columns_of(past, name, "the backup")?;
        let new_columns = columns_of(present, name, "the cluster's database")?;
        let position = |columns: &[String], name: &str| columns.iter().position(|it| it.eq_ignore_ascii_case(name));
        let (columns, dropped): (Vec<_>, Vec<_>) = old_columns
            .into_iter()
            .partition(|column| position(&new_columns, column).is_some());
        let key = texts(present, "SELECT name FROM pragma_table_xinfo(?) WHERE pk > 0", name)?;
        let key: Option<Vec<usize>> = key.iter().map(|column| position(&columns, column)).collect();
        let key = key.unwrap_or_default();
        if columns.is_empty() {
            return Err(Failure::new(format!(
                "nothing was changed: {name} has none of the columns that it has in the backup"
            )));
        }
        let sql = "SELECT name FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = ? COLLATE NOCASE";
        let triggers = texts(present, sql, name)?;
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
        })
    }

    /// Calls `take` for each row of the past state. `present` is free for other statements by then.
    pub(super) fn compare(
        &self,
        past: &Session,
        present: &Session,
        mut take: impl FnMut(Standing, Row) -> Result<()>,
    ) -> Result<()> {
        // A table without a key may have equal rows, so they are counted.
        let (mut counts, mut keys) = (HashMap::<Fingerprint, u64>::new(), HashSet::new());
        self.read(present, |row| {
            *counts.entry(fingerprint(&row)).or_default() += 1;
            keys.extend(self.key_of(&row));
            Ok(())
        })?;
        self.read(past, |row| {
            let standing = match counts.get_mut(&fingerprint(&row)) {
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
        (!self.key.is_empty() && values().all(|value| *value != Value::Null)).then(|| fingerprint(values()))
    }

    fn read(&self, session: &Session, mut take: impl FnMut(Row) -> Result<()>) -> Result<()> {
        let tagged = self.columns.iter().map(|column| {
            let column = quoted_identifier(column);
            format!(
                "CASE typeof({column}) WHEN 'text' THEN CAST('t' || {column} AS BLOB) \
                 WHEN 'blob' THEN CAST('b' || {column} AS BLOB) ELSE {column} END"
            )
        });
        let (tagged, table) = (tagged.collect::<Vec<_>>().join(", "), quoted_identifier(&self.name));
        let mut rows = session.query(&format!("SELECT {tagged} FROM {table}"), &[])?;
        while let Some(row) = rows.next_row()? {
            take(row.values().iter().map(|value| Value::from(*value)).collect())?;
        }
        Ok(rows.close()?)
    }

    /// Returns the statement that inserts a `Row`. OR ABORT overrides a table's ON CONFLICT REPLACE, which would delete a row.
    pub(super) fn insert_statement(&self) -> String {
        let columns: Vec<String> = self.columns.iter().map(|column| quoted_identifier(column)).collect();
        let untagged = (1..=columns.len()).map(|n| {
            format!(
                "CASE WHEN typeof(?{n}) != 'blob' THEN ?{n} \
                 WHEN substr(?{n}, 1, 1) = CAST('t' AS BLOB) THEN CAST(substr(?{n}, 2) AS TEXT) ELSE substr(?{n}, 2) END"
            )
        });
        format!(
            "INSERT OR ABORT INTO {} ({}) VALUES ({})",
            quoted_identifier(&self.name),
            columns.join(", "),
            untagged.collect::<Vec<_>>().join(", ")
        )
    }

    /// Writes a row for people: `id = 7, name = 'Ann'`.
    pub(super) fn describe(&self, row: &Row) -> String {
        let pairs = self.columns.iter().zip(row);
        let pairs = pairs.map(|(column, value)| format!("{} = {}", identifier(column), literal(value)));
        pairs.collect::<Vec<_>>().join(", ")
    }
}

fn fingerprint<'a>(values: impl IntoIterator<Item = &'a Value>) -> Fingerprint {
    let mut digest = Context::new(&SHA256);
    for value in values {
        let (kind, number, bytes): (u8, u64, &[u8]) = match value {
            Value::Null => (0, 0, &[]),
            Value::Integer(integer) => (1, integer.cast_unsigned(), &[]),
            Value::Real(real) => (2, real.to_bits(), &[]),
            Value::Text(text) => (3, text.len() as u64, text.as_bytes()),
            Value::Blob(bytes) => (4, bytes.len() as u64, bytes),
        };
        for part in [&[kind], &number.to_le_bytes()[..], bytes] {
            digest.update(part);
        }
    }
    digest.finish().as_ref().first_chunk().copied().unwrap_or_default()
}

/// Writes a value of a `Row` as SQL, on one line.
pub(super) fn literal(value: &Value) -> String {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(integer) => integer.to_string(),
        Value::Real(real) => format!("{real:?}").replace("inf", "9e999"),
        Value::Text(text) => format!("'{}'", text.replace('\'', "''")),
        Value::Blob(tagged) => match tagged.split_first() {
            Some((b't', bytes)) => match str::from_utf8(bytes) {
                Ok(text) if !text.contains(char::is_control) => literal(&text.into()),
                _ => format!("CAST(x'{}' AS TEXT)", hex(bytes)),
            },
            _ => format!("x'{}'", hex(tagged.get(1..).unwrap_or_default())),
        },
    }
}
