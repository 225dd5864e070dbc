//! Writes values and changes as JSON, as docs/using/changes.md specifies it.

use std::collections::HashSet;

use base64::prelude::{BASE64_STANDARD, Engine};
use dqlitepy_base::failure::Result;
use dqlitepy_rows::schema_text::{is_escape, readable, to_bytes};
use dqlitepy_rows::{Change, Comparison, Matching, Row, Table, TablePair, Value};
use serde_json::{Value as Json, json};

use super::Lines;
use crate::selection::Selection;

/// JavaScript and jq round integers from here on.
const INEXACT: u64 = 1 << 53;

pub(crate) fn value(value: &Value) -> Json {
    match value {
        Value::Null => Json::Null,
        Value::Integer(integer) if integer.unsigned_abs() < INEXACT => json!(integer),
        Value::Integer(integer) => json!({"integer": integer.to_string()}),
        Value::Real(real) if real.is_finite() => json!(real),
        Value::Real(real) => json!({"real": if *real > 0.0 { "Infinity" } else { "-Infinity" }}),
        Value::Text(text) => json!(text),
        Value::InvalidText(bytes) => json!({"text": BASE64_STANDARD.encode(bytes)}),
        Value::Blob(bytes) => json!({"blob": BASE64_STANDARD.encode(bytes)}),
    }
}

/// Writes a value for `parse`. Reals are texts, because serde_json may round the last digit when it reads a number.
pub(crate) fn stored(stored: &Value) -> Json {
    match stored {
        Value::Real(real) => json!({"real": format!("{real:?}")}),
        other => value(other),
    }
}

pub(crate) fn parse(json: &Json) -> Option<Value> {
    Some(match json {
        Json::Null => Value::Null,
        Json::Number(number) => Value::Integer(number.as_i64()?),
        Json::String(text) => Value::Text(text.clone()),
        _ => match json
            .as_object()?
            .iter()
            .next()
            .and_then(|(kind, text)| Some((kind.as_str(), text.as_str()?)))?
        {
            ("integer", text) => Value::Integer(text.parse().ok()?),
            ("real", text) => Value::Real(text.parse().ok()?),
            ("text", text) => Value::InvalidText(BASE64_STANDARD.decode(text).ok()?),
            ("blob", text) => Value::Blob(BASE64_STANDARD.decode(text).ok()?),
            _ => return None,
        },
    })
}

/// Writes each invalid byte as U+FFFD and two hex digits, and doubles a real U+FFFD.
fn exact_name(name: &str) -> String {
    let mut exact = String::new();
    for chunk in to_bytes(name).utf8_chunks() {
        exact += &chunk.valid().replace('\u{fffd}', "\u{fffd}\u{fffd}");
        exact.extend(chunk.invalid().iter().map(|byte| format!("\u{fffd}{byte:02X}")));
    }
    exact
}

/// Returns how to write the names of a table's columns, so that no value hides another.
fn column_spelling(table: &Table) -> fn(&str) -> String {
    let (mut names, mut seen) = (table.columns.iter().map(|column| &column.name), HashSet::new());
    if names.clone().any(|name| name.contains(is_escape)) && !names.all(|name| seen.insert(readable(name))) {
        return exact_name;
    }
    readable
}

/// Lets a consumer tell apart the tables whose names differ only in invalid bytes.
fn with_exact_name(mut event: Json, name: &str) -> Json {
    if str::from_utf8(&to_bytes(name)).is_err() {
        event["exact_name"] = exact_name(name).into();
    }
    event
}

pub(crate) fn row_event(table: &Table, change: &Change) -> Json {
    let spell = column_spelling(table);
    let member = |row: &Row, column: usize| (spell(&table.columns[column].name), value(&row.values[column]));
    let values = |row: &Row| {
        (0..table.columns.len())
            .map(|column| member(row, column))
            .collect::<Json>()
    };
    let keyed = change
        .after
        .iter()
        .chain(&change.before)
        .find(|row| table.key_of(&row.values).is_some());
    let key = keyed.map(|row| table.key.iter().map(|part| member(row, part.column)).collect::<Json>());
    let op = match (&change.before, &change.after) {
        (None, _) => "insert",
        (_, None) => "delete",
        _ => "update",
    };
    // The macro json! would copy the values.
    let event = Json::from_iter([
        ("op", Json::from(op)),
        ("table", readable(&table.name).into()),
        ("key", key.into()),
        ("before", change.before.as_ref().map(values).into()),
        ("after", change.after.as_ref().map(values).into()),
    ]);
    with_exact_name(event, &table.name)
}

fn table_event(pair: &TablePair<'_>) -> Json {
    let [spell, spell_old] = [pair.table, pair.old.unwrap_or(pair.table)].map(column_spelling);
    let columns = pair
        .table
        .columns
        .iter()
        .zip(&pair.origins)
        .map(|(column, origin)| match pair.old.zip(*origin) {
            Some((old, origin)) => {
                json!({"name": spell(&column.name), "old_name": spell_old(&old.columns[origin].name)})
            }
            None => json!({"name": spell(&column.name), "default": column.default.as_ref().map(value)}),
        });
    let event = json!({
        "op": "schema",
        "type": "table",
        "name": readable(&pair.table.name),
        "before": pair.old.map(|table| readable(&table.sql)),
        "after": pair.new.map(|table| readable(&table.sql)),
        "old_name": pair.old.map(|table| readable(&table.name)),
        "columns": pair.new.map(|_| columns.collect::<Json>()),
    });
    with_exact_name(event, &pair.table.name)
}

/// Writes a line for each change, and returns their number. A table exists whenever a line has one of its rows.
pub(crate) fn write(
    states: &Comparison<'_>,
    selection: &Selection,
    position: Option<&str>,
    out: Lines<'_>,
) -> Result<u64> {
    let mut count = 0;
    let mut emit = |mut event: Json| {
        if let Some(position) = position {
            event["position"] = position.into();
        }
        count += 1;
        out(&event.to_string())
    };
    for pair in selection.pairs(states) {
        if pair.is_redefined() && pair.new.is_some() {
            emit(table_event(&pair))?;
        }
        states.changes(&pair, Matching::KeyOrValues, |change| {
            emit(row_event(pair.table, &change))
        })?;
        if pair.new.is_none() {
            emit(table_event(&pair))?;
        }
    }
    for (object, versions) in selection.objects(states) {
        let [before, after] = versions.map(|version| version.map(|object| readable(&object.sql)));
        emit(
            json!({"op": "schema", "type": object.kind.name(), "name": readable(&object.name), "before": before, "after": after}),
        )?;
    }
    for (name, before, after) in selection.pragmas(states) {
        emit(json!({"op": "schema", "type": "pragma", "name": name, "before": before, "after": after}))?;
    }
    Ok(count)
}
