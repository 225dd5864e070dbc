//! Writes values and changes as JSON, as docs/using/changes.md specifies it.

use base64::prelude::{BASE64_STANDARD, Engine};
use dqlitepy_base::failure::Result;
use dqlitepy_rows::schema_text::readable;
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

pub(crate) fn row_event(table: &Table, change: &Change) -> Json {
    let member = |row: &Row, column: usize| (readable(&table.columns[column].name), value(&row.values[column]));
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
    Json::from_iter([
        ("op", Json::from(op)),
        ("table", readable(&table.name).into()),
        ("key", key.into()),
        ("before", change.before.as_ref().map(values).into()),
        ("after", change.after.as_ref().map(values).into()),
    ])
}

fn table_event(pair: &TablePair<'_>) -> Json {
    let columns = pair
        .table
        .columns
        .iter()
        .zip(&pair.origins)
        .map(|(column, origin)| match pair.old.zip(*origin) {
            Some((old, origin)) => {
                json!({"name": readable(&column.name), "old_name": readable(&old.columns[origin].name)})
            }
            None => json!({"name": readable(&column.name), "default": column.default.as_ref().map(value)}),
        });
    json!({
        "op": "schema",
        "type": "table",
        "name": readable(&pair.table.name),
        "before": pair.old.map(|table| readable(&table.sql)),
        "after": pair.new.map(|table| readable(&table.sql)),
        "old_name": pair.old.map(|table| readable(&table.name)),
        "columns": pair.new.map(|_| columns.collect::<Json>()),
    })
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
