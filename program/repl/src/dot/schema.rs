//! Commands that list the tables, indexes and statements of a schema.

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::quoted_text;
use dqlitepy_connect::text_rows;

use super::arguments::Arguments;
use crate::shell::Shell;
use crate::sql::Splitter;

/// A condition on a name: GLOB where the pattern has its characters, else LIKE, as in sqlite3.
pub(super) fn matches(column: &str, pattern: &str) -> String {
    let operator = if pattern.contains(['*', '?', '[']) {
        "GLOB"
    } else {
        "LIKE"
    };
    format!("{column} {operator} {}", quoted_text(pattern))
}

pub(super) fn tables(shell: &mut Shell, words: &[String]) -> Result<()> {
    let words = Arguments::new(words).rest(0, 1, ".tables ?PATTERN?")?;
    let pattern = words.first().map_or("%", String::as_str);
    let names = shell.texts(&format!(
        "SELECT name FROM sqlite_schema WHERE type IN ('table', 'view') AND name NOT LIKE 'sqlite_%' AND {} ORDER BY 1",
        matches("name", pattern)
    ))?;
    shell.write_text(&in_columns(&names))
}

pub(super) fn indexes(shell: &mut Shell, words: &[String]) -> Result<()> {
    let words = Arguments::new(words).rest(0, 1, ".indexes ?TABLE?")?;
    let pattern = words.first().map_or("%", String::as_str);
    let names = shell.texts(&format!(
        "SELECT name FROM sqlite_schema WHERE type = 'index' AND {} ORDER BY 1",
        matches("tbl_name", pattern)
    ))?;
    shell.write_text(&in_columns(&names))
}

/// Lays out names in as many columns as fit into 80 characters.
fn in_columns(names: &[String]) -> String {
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0);
    let columns = (80 / (width + 2)).max(1);
    let rows = names.len().div_ceil(columns);
    let row = |row: usize| {
        let cells = names
            .iter()
            .skip(row)
            .step_by(rows)
            .map(|name| format!("{name:<width$}"));
        cells.collect::<Vec<_>>().join("  ") + "\n"
    };
    (0..rows).map(row).collect()
}

pub(super) fn databases(shell: &mut Shell, _: &[String]) -> Result<()> {
    let attached = text_rows(
        &shell.session,
        "SELECT name FROM pragma_database_list WHERE name NOT IN ('main', 'temp')",
    )?;
    let attached: String = attached
        .iter()
        .flatten()
        .map(|name| format!("{name}: \"\" r/w\n"))
        .collect();
    let text = format!("main: {} r/w\n{attached}", shell.database.label);
    shell.write_text(&text)
}

pub(super) fn schema(shell: &mut Shell, words: &[String]) -> Result<()> {
    let mut arguments = Arguments::new(words);
    let system = if arguments.flag("nosys") {
        "name NOT LIKE 'sqlite_%'"
    } else {
        "1"
    };
    let words = arguments.rest(0, 1, ".schema ?--nosys? ?PATTERN?")?;
    let pattern = words.first().map_or("%", String::as_str);
    let found = text_rows(
        &shell.session,
        &format!(
            "SELECT type, name, sql FROM sqlite_schema WHERE sql NOT NULL AND {system} AND {} ORDER BY rowid",
            matches("tbl_name", pattern)
        ),
    )?;
    let mut text = String::new();
    for row in &found {
        let [kind, name, sql] = row.as_slice() else { continue };
        text.push_str(&repeatable(sql));
        if kind == "view" {
            // A view whose tables are gone has no columns.
            let columns = shell.texts(&format!("SELECT name FROM pragma_table_info({})", quoted_text(name)));
            if let Ok(columns) = columns {
                let columns: Vec<String> = columns
                    .iter()
                    .map(|name| dqlitepy_base::output::identifier(name))
                    .collect();
                text.push_str(&format!(
                    "\n/* {}({}) */",
                    dqlitepy_base::output::identifier(name),
                    columns.join(",")
                ));
            }
        }
        text.push_str(end(sql));
    }
    shell.write_text(&text)
}

/// Adds IF NOT EXISTS for a table with a quoted name, as sqlite3 does: such shadow tables are created with their
/// virtual table.
pub(super) fn repeatable(sql: &str) -> String {
    match sql.strip_prefix("CREATE TABLE ") {
        Some(rest) if rest.starts_with(['\'', '"']) => format!("CREATE TABLE IF NOT EXISTS {rest}"),
        _ => sql.to_owned(),
    }
}

/// The end of a statement, on a line of its own if a comment would swallow it.
pub(super) fn end(sql: &str) -> &'static str {
    let mut splitter = Splitter::default();
    splitter.push(sql.as_bytes());
    splitter.push(b";");
    if splitter.next_statement().is_some() {
        ";\n"
    } else {
        "\n;\n"
    }
}

/// Refuses names of attached databases: backup and restore are about the open one.
pub(super) fn check_main(name: &str) -> Result<()> {
    if name.eq_ignore_ascii_case("main") {
        return Ok(());
    }
    Err(Failure::new(format!(
        "unknown database {name}: \"main\" is the one that is open"
    )))
}
