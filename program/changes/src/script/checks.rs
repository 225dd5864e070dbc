//! Writes the SQL conditions that hold if a database has what the script expects.

use dqlitepy_base::failure::Result;
use dqlitepy_common::sql::quoted_identifier;
use dqlitepy_rows::{Database, Encoding, Kind, Object, Row, Table, schema_text};

use super::output::Output;
use super::{COUNTERS, counter};
use crate::render::sql::{condition, exact_literal, literal};

fn text(name: &str, encoding: Encoding) -> String {
    literal(&schema_text::to_value(name), encoding)
}

/// Returns a query that finds the object.
fn schema_row(kind: Kind, name: &str, encoding: Encoding) -> String {
    format!(
        "SELECT 1 FROM sqlite_master WHERE type = '{}' AND name = {} COLLATE NOCASE",
        kind.name().trim_start_matches("virtual "),
        text(name, encoding)
    )
}

pub(super) fn has_object(kind: Kind, name: &str, encoding: Encoding) -> String {
    format!("EXISTS ({})", schema_row(kind, name, encoding))
}

/// Returns the condition that the table has its columns, except for the last `missing` ones, and no others. Generated columns do
/// not count. The names matter, because SQLite takes a quoted name that it does not know for a text.
pub(super) fn has_columns(table: &Table, missing: usize, encoding: Encoding) -> String {
    let columns = table.columns.iter().filter(|it| !it.is_generated);
    let mut names: Vec<String> = columns.map(|it| text(&it.name, encoding)).collect();
    names.truncate(names.len().saturating_sub(missing));
    format!(
        "(SELECT count(*) = {0} AND total(name COLLATE NOCASE IN ({1})) = {0} FROM pragma_table_info({2}))",
        names.len(),
        names.join(", "),
        text(&table.name, encoding)
    )
}

/// Returns what has to follow the `condition` of a row, so that the row is found only with these values.
///
/// It compares row values, because a chain of AND could exceed SQLite's limit on the depth of expressions.
pub(super) fn and_values(table: &Table, row: &Row, encoding: Encoding) -> String {
    let columns = table.columns.iter().zip(&row.values).enumerate();
    let (names, values): (Vec<_>, Vec<_>) = columns
        .filter(|(index, (column, _))| !column.is_generated && table.rowid_alias != Some(*index))
        .map(|(_, (column, value))| {
            let exactly = if column.collation == "BINARY" {
                ""
            } else {
                " COLLATE BINARY"
            };
            (
                quoted_identifier(&column.name) + exactly,
                exact_literal(value, encoding),
            )
        })
        .unzip();
    match names.is_empty() {
        true => String::new(),
        false => format!(" AND ({}) IS ({})", names.join(", "), values.join(", ")),
    }
}

/// Checks all that is lost when `object` of the `old` state is dropped: its definition, rows, indexes and triggers.
pub(super) fn before_drop(out: &mut Output<'_>, old: &Database<'_>, object: &Object) -> Result<()> {
    let Object { kind, name, sql, .. } = object;
    let (schema, encoding) = (&old.schema, old.schema.encoding);
    match schema.table(name).filter(|_| *kind == Kind::Table) {
        // A table is checked by its content and not by its SQL text, which ALTER TABLE may have changed.
        Some(table) => whole_table(out, old, table)?,
        // Only the beginning is compared, because the stored text may end with a comment.
        None => out.check(&format!(
            "EXISTS ({} AND instr(sql, {}) = 1)",
            schema_row(*kind, name, encoding),
            text(sql, encoding)
        ))?,
    }
    if matches!(kind, Kind::Index | Kind::Trigger) {
        return Ok(());
    }
    let is_attached =
        |it: &&Object| matches!(it.kind, Kind::Index | Kind::Trigger) && it.table.eq_ignore_ascii_case(name);
    let attached: Vec<&Object> = schema.objects.iter().filter(is_attached).collect();
    out.check(&format!(
        "(SELECT count(sql) FROM sqlite_master WHERE type IN ('index', 'trigger') AND tbl_name = {} COLLATE NOCASE) = {}",
        text(name, encoding),
        attached.len()
    ))?;
    attached.iter().try_for_each(|it| before_drop(out, old, it))?;
    let mut inner = schema.tables.iter().filter(|it| it.owner.as_ref() == Some(name));
    inner.try_for_each(|table| whole_table(out, old, table))
}

/// Checks that a table has got no other column, whose values an edit would lose, and no other triggers than the `running` ones.
pub(super) fn before_edits(out: &mut Output<'_>, old: &Database<'_>, table: &Table, running: &[&Object]) -> Result<()> {
    let encoding = old.schema.encoding;
    out.check(&has_columns(table, 0, encoding))?;
    running.iter().try_for_each(|trigger| before_drop(out, old, trigger))?;
    out.check(&format!(
        "(SELECT count(*) FROM sqlite_master WHERE type = 'trigger' AND tbl_name = {} COLLATE NOCASE) = {}",
        text(&table.name, encoding),
        running.len()
    ))
}

fn whole_table(out: &mut Output<'_>, old: &Database<'_>, table: &Table) -> Result<()> {
    out.check(&has_columns(table, 0, old.schema.encoding))?;
    all_rows(out, old, table)
}

/// Checks that a table has the rows and the counter of the `old` state, and no other rows.
pub(super) fn all_rows(out: &mut Output<'_>, old: &Database<'_>, table: &Table) -> Result<()> {
    let (name, encoding) = (quoted_identifier(&table.name), old.schema.encoding);
    let mut count = 0_u64;
    for row in old.rows(table) {
        let row = row?;
        // There is no condition if the table has no key and its columns hide all names of the rowid.
        let identity = condition(table, &row, &mut |value| exact_literal(value, encoding));
        out.check(&format!(
            "EXISTS (SELECT 1 FROM {name} WHERE {}{})",
            identity.as_deref().unwrap_or("1"),
            and_values(table, &row, encoding)
        ))?;
        count += 1;
    }
    out.check(&format!("(SELECT count(*) FROM {name}) = {count}"))?;
    old_counter(out, old, table)
}

/// A counter that is set back would hand out the ids of deleted rows again.
pub(super) fn old_counter(out: &mut Output<'_>, old: &Database<'_>, table: &Table) -> Result<()> {
    if !table.has_autoincrement() {
        return Ok(());
    }
    let encoding = old.schema.encoding;
    let value = counter(old, &schema_text::to_value(&table.name))?;
    out.check(&format!(
        "ifnull((SELECT seq FROM {COUNTERS} WHERE name = {}), 0) = {}",
        text(&table.name, encoding),
        value.map_or("0".to_owned(), |value| literal(&value, encoding))
    ))
}
