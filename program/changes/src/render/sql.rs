//! Writes values as literals, and a changed row as statements.

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::output::identifier;
use dqlitepy_common::sql::{quoted_identifier, quoted_text};
use dqlitepy_rows::{Change, Encoding, KeyPart, Row, Table, Value, schema_text};

/// A text with more control characters is written in hex, because SQLite limits the depth of expressions.
const MOST_CONCATENATIONS: usize = 100;

/// Writes a value on one line, for a database with this encoding.
pub(crate) fn literal(value: &Value, encoding: Encoding) -> String {
    let needs_code = |c: char| c.is_control() || schema_text::is_escape(c);
    match value {
        Value::Null => "NULL".to_owned(),
        Value::Integer(integer) => integer.to_string(),
        Value::Real(real) => format!("{real:?}").replace("inf", "9e999"),
        Value::Text(text) if text.contains('\0') || text.matches(needs_code).count() > MOST_CONCATENATIONS => {
            literal(&Value::InvalidText(encoding.encode(text)), encoding)
        }
        Value::Text(text) => {
            let mut quoted = String::new();
            for c in quoted_text(text).chars() {
                match needs_code(c) {
                    true => quoted += &format!("' || char({}) || '", u32::from(c)),
                    false => quoted.push(c),
                }
            }
            quoted
        }
        Value::InvalidText(bytes) => format!("CAST(x'{}' AS TEXT)", hex(bytes)),
        Value::Blob(bytes) => format!("x'{}'", hex(bytes)),
    }
}

/// Writes a literal from which SQLite computes exactly this value. It may round decimal digits wrongly.
pub(crate) fn exact_literal(value: &Value, encoding: Encoding) -> String {
    let text = literal(value, encoding);
    match *value {
        Value::Real(mut real) if real.is_finite() && (text.len() > 12 || text.contains('e')) => {
            // Scaling by a power of two is exact, and avoids the exponents at which even 19 digits do not suffice.
            const FACTOR: u64 = 1 << 62;
            let mut scaling = String::new();
            while !(1e-9..1e18).contains(&real.abs()) {
                let (sign, scaled) = if real.abs() < 1.0 {
                    ('/', real * FACTOR as f64)
                } else {
                    ('*', real / FACTOR as f64)
                };
                scaling += &format!(" {sign} {FACTOR}");
                real = scaled;
            }
            format!("{real:.18e}{scaling}")
        }
        Value::Real(real) if text.rsplit('.').next().is_some_and(|fraction| fraction.len() > 4) && real.is_finite() => {
            format!("{real:.18e}")
        }
        _ => text,
    }
}

fn hex(bytes: &[u8]) -> String {
    let digits = bytes.iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

/// Writes columns and their values for people: `id = 7, name = 'Ann'`.
pub(crate) fn describe<'a>(pairs: impl Iterator<Item = (&'a String, &'a Value)>, encoding: Encoding) -> String {
    let pairs = pairs.map(|(name, value)| format!("{} = {}", identifier(name), literal(value, encoding)));
    pairs.collect::<Vec<_>>().join(", ")
}

/// Returns the SQL that stands for a value. It is called in the order in which the values appear in the statement.
pub(crate) type Spell<'a> = &'a mut dyn FnMut(&Value) -> String;

/// One statement.
pub(crate) enum Edit<'a> {
    Delete(&'a Row),
    Update(&'a Row, &'a Row),
    Insert(&'a Row),
}

impl<'a> Edit<'a> {
    /// Returns what a change needs in each of two passes over a table.
    ///
    /// SQLite checks uniqueness after each row, so two rows cannot swap a unique value with updates. Such rows are deleted
    /// in the first pass and inserted in the second.
    pub(crate) fn passes(table: &Table, change: &'a Change) -> [Option<Self>; 2] {
        if let (Some(before), Some(after)) = (&change.before, &change.after) {
            let changed = changed_columns(table, before, after);
            let may_collide = |column: &usize| {
                table.columns[*column].affects_uniqueness || table.key.iter().any(|part| part.column == *column)
            };
            if !changed.is_empty() && !changed.iter().any(may_collide) {
                return [None, Some(Self::Update(before, after))];
            }
        }
        [
            change.before.as_ref().map(Self::Delete),
            change.after.as_ref().map(Self::Insert),
        ]
    }

    pub(crate) fn keyword(&self) -> &'static str {
        match self {
            Self::Delete(_) => "DELETE",
            Self::Update(..) => "UPDATE",
            Self::Insert(_) => "INSERT",
        }
    }

    /// OR ABORT overrides a table's ON CONFLICT REPLACE, which would delete another row. It would also override the OR REPLACE
    /// and OR IGNORE inside triggers, so a statement that `fires_triggers` goes without it.
    pub(crate) fn sql(&self, table: &Table, fires_triggers: bool, spell: Spell<'_>) -> Result<String> {
        let or_abort = if fires_triggers { "" } else { " OR ABORT" };
        let name = quoted_identifier(&table.name);
        let column = |index: usize| quoted_identifier(&table.columns[index].name);
        Ok(match *self {
            Self::Delete(row) => format!("DELETE FROM {name} WHERE {}", condition(table, row, spell)?),
            Self::Update(before, after) => {
                let assign = |index| format!("{} = {}", column(index), spell(&after.values[index]));
                let assignments: Vec<_> = changed_columns(table, before, after).into_iter().map(assign).collect();
                format!(
                    "UPDATE{or_abort} {name} SET {} WHERE {}",
                    assignments.join(", "),
                    condition(table, before, spell)?
                )
            }
            Self::Insert(row) => {
                let settable = (0..table.columns.len()).filter(|index| !table.columns[*index].is_generated);
                let (mut columns, mut values): (Vec<_>, Vec<_>) =
                    settable.map(|index| (column(index), spell(&row.values[index]))).unzip();
                if let (None, Some(rowid), Some(number)) = (table.rowid_alias, table.rowid_name(), row.rowid) {
                    let mut number = || spell(&Value::Integer(number));
                    columns.push(rowid.to_owned());
                    values.push(match table.key.is_empty() {
                        true => number(),
                        // The row keeps its place in the table, unless a row with another key has it.
                        false => format!(
                            "nullif({}, (SELECT {rowid} FROM {name} WHERE {rowid} = {}))",
                            number(),
                            number()
                        ),
                    });
                }
                format!(
                    "INSERT{or_abort} INTO {name} ({}) VALUES ({})",
                    columns.join(", "),
                    values.join(", ")
                )
            }
        })
    }
}

fn changed_columns(table: &Table, before: &Row, after: &Row) -> Vec<usize> {
    let is_changed =
        |index: &usize| !table.columns[*index].is_generated && before.values[*index] != after.values[*index];
    (0..table.columns.len()).filter(is_changed).collect()
}

/// Returns the expressions that identify a row, with their values: its key, or else its rowid.
pub(crate) fn identity(table: &Table, row: &Row) -> Result<Vec<(String, Value)>> {
    let part = |part: &KeyPart| {
        let mut expression = quoted_identifier(&table.columns[part.column].name);
        // The key is unique by its own collation, which need not be the column's.
        if part.collation != table.columns[part.column].collation {
            expression += &format!(" COLLATE {}", quoted_identifier(&part.collation));
        }
        (expression, row.values[part.column].clone())
    };
    if table.key_of(&row.values).is_some() {
        return Ok(table.key.iter().map(part).collect());
    }
    match table.rowid_name().zip(row.rowid) {
        Some((name, rowid)) => Ok(vec![(name.to_owned(), Value::Integer(rowid))]),
        None => Err(Failure::new(format!(
            "a row of {} has no key, and columns hide its rowid",
            table.name
        ))),
    }
}

pub(crate) fn condition(table: &Table, row: &Row, spell: Spell<'_>) -> Result<String> {
    let parts = identity(table, row)?
        .into_iter()
        .map(|(expression, value)| format!("{expression} = {}", spell(&value)));
    Ok(parts.collect::<Vec<_>>().join(" AND "))
}
