//! The database as SQL, in the form of sqlite3's .dump.

use std::io::Write;

use dqlitepy::{Connection as Session, ValueRef};
use dqlitepy_base::failure::{Failure, Result, output_failed};
use dqlitepy_base::output::{identifier, values_of};
use dqlitepy_base::terminal::{Bar, Running, Sink, Unit};
use dqlitepy_common::sql::{quoted_identifier, quoted_text};
use dqlitepy_connect::text_rows;

use super::schema::{end, matches, repeatable};
use crate::shell::Shell;

pub(super) fn dump(shell: &mut Shell, words: &[String]) -> Result<()> {
    let patterns: Vec<String> = words.iter().map(|word| matches("name", word)).collect();
    let wanted = if patterns.is_empty() {
        "1".to_owned()
    } else {
        format!("({})", patterns.join(" OR "))
    };
    shell.write(|session, _, sink| {
        let _running = Running::session(session);
        // All of it as it was at one moment.
        let begun = !session.in_transaction();
        if begun {
            session.execute_batch("BEGIN")?;
        }
        let written = write(session, &wanted, sink);
        if begun {
            let _ = session.execute_batch("ROLLBACK");
        }
        written
    })
}

fn write(session: &Session, wanted: &str, sink: &mut Sink) -> Result<()> {
    let tables = schema_rows(
        session,
        &format!(
            "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND sql NOT NULL AND {wanted} \
         ORDER BY name = 'sqlite_sequence', rowid"
        ),
    )?;
    let others = schema_rows(
        session,
        &format!(
            "SELECT sql FROM sqlite_schema WHERE type IN ('index', 'trigger', 'view') AND sql NOT NULL AND {wanted} \
         ORDER BY type = 'view' DESC, rowid"
        ),
    )?;
    // A terminal shows the rows themselves.
    let progress = (!sink.is_terminal())
        .then(|| Progress::new(session, &tables))
        .transpose()?;
    let mut put = |sql: &[u8]| {
        let written = sink.write_all(&crate::sql::protect_line_ends(sql));
        written.map_err(|error| output_failed(&error))
    };
    put(b"PRAGMA foreign_keys=OFF;\nBEGIN TRANSACTION;\n")?;
    let mut virtual_tables = false;
    let mut rows_done = 0;
    for row in &tables {
        let [name, sql] = row.as_slice() else { continue };
        match name.as_str() {
            "sqlite_sequence" => put(b"DELETE FROM sqlite_sequence;\n")?,
            "sqlite_stat1" => put(b"ANALYZE sqlite_schema;\n")?,
            name if name.starts_with("sqlite_") => continue,
            // Its content is in ordinary tables, which are written too.
            _ if sql.starts_with("CREATE VIRTUAL TABLE") => {
                if !std::mem::replace(&mut virtual_tables, true) {
                    put(b"PRAGMA writable_schema=ON;\n")?;
                }
                let [name, sql] = [quoted_text(name), quoted_text(sql)];
                put(format!(
                    "INSERT INTO sqlite_schema(type,name,tbl_name,rootpage,sql)VALUES('table',{name},{name},0,{sql});\n"
                )
                .as_bytes())?;
                continue;
            }
            _ => put(format!("{}{}", repeatable(sql), end(sql)).as_bytes())?,
        }
        write_rows(session, name, &mut put, &mut |count| {
            rows_done += count;
            progress.as_ref().is_none_or(|progress| progress.update(rows_done))
        })?;
    }
    for sql in others.iter().flatten() {
        put(format!("{sql}{}", end(sql)).as_bytes())?;
    }
    if virtual_tables {
        put(b"PRAGMA writable_schema=OFF;\n")?;
    }
    put(b"COMMIT;\n")
}

/// Rows of sqlite_schema, in which strings that are not UTF-8 keep their bytes.
fn schema_rows(session: &Session, query: &str) -> Result<Vec<Vec<String>>> {
    let (mut rows, mut table) = (session.query(query, &[])?, Vec::new());
    while let Some(row) = rows.next_row()? {
        let text = |value: &ValueRef<'_>| match value {
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => crate::sql::to_utf8(bytes.to_vec()),
            other => Ok(other.to_string()),
        };
        table.push(row.values().iter().map(text).collect::<Result<_>>()?);
    }
    rows.close()?;
    Ok(table)
}

struct Progress {
    bar: Bar,
    total: u64,
}

impl Progress {
    fn new(session: &Session, tables: &[Vec<String>]) -> Result<Self> {
        let mut total = 0;
        for name in tables
            .iter()
            .filter_map(|row| row.first())
            .filter(|name| !name.starts_with("sqlite_"))
        {
            let count = text_rows(session, &format!("SELECT count(*) FROM {}", quoted_identifier(name)));
            // A virtual table whose module is missing cannot be counted.
            total += count.map_or(0, |rows| rows.concat().concat().parse().unwrap_or(0));
        }
        Ok(Self {
            bar: Bar::new("dump", Unit::Rows),
            total,
        })
    }

    fn update(&self, done: u64) -> bool {
        self.bar.update(done, self.total.max(done))
    }
}

/// Writes the rows of a table, without its generated columns, which cannot be inserted.
fn write_rows(
    session: &Session,
    name: &str,
    put: &mut dyn FnMut(&[u8]) -> Result<()>,
    progress: &mut dyn FnMut(u64) -> bool,
) -> Result<()> {
    const STEP: u64 = 256;
    let columns = text_rows(
        session,
        &format!("SELECT name FROM pragma_table_info({})", quoted_text(name)),
    )?;
    if columns.is_empty() {
        return Err(Failure::new(format!(
            "the name of table {name} is not UTF-8. What to do: copy the database with .backup"
        )));
    }
    // With its table's name, a column that is not found is an error instead of a string.
    let qualified = |column: &String| format!("t.{}", quoted_identifier(column));
    let columns: Vec<String> = columns.iter().flatten().map(qualified).collect();
    let query = format!("SELECT {} FROM {} AS t", select_list(&columns), quoted_identifier(name));
    let mut rows = session.query(&query, &[])?;
    let start = format!("INSERT INTO {} VALUES(", identifier(name)).into_bytes();
    let mut count = 0;
    while let Some(row) = rows.next_row()? {
        let mut row = row.values().to_vec();
        if let Some(ValueRef::Text(is_text)) = row.split_off(columns.len()).first() {
            for (value, is_text) in row.iter_mut().zip(*is_text) {
                if let (ValueRef::Blob(bytes), b'1') = (*value, is_text) {
                    *value = ValueRef::Text(bytes);
                }
            }
        }
        put(&[&start, &values_of(&row)[..], b");\n"].concat())?;
        count += 1;
        if count % STEP == 0 && !progress(STEP) {
            return Err(Failure::interrupted());
        }
    }
    progress(count % STEP);
    Ok(rows.close()?)
}

/// The columns, and one more with a 1 for each value that is a text: the protocol sends a text that contains a NUL as a blob.
fn select_list(columns: &[String]) -> String {
    const MOST_COLUMNS: usize = 2000;
    // The plus hides the declared type, by which the protocol converts values of BOOLEAN and DATETIME columns.
    let mut list: Vec<String> = columns.iter().map(|column| format!("+{column}")).collect();
    if columns.len() < MOST_COLUMNS {
        // In groups, because the depth of an expression is limited.
        let group = |some: &[String]| {
            let flags: Vec<String> = some.iter().map(|column| format!("(typeof({column})='text')")).collect();
            format!("(''||{})", flags.join("||"))
        };
        list.push(columns.chunks(50).map(group).collect::<Vec<_>>().join("||"));
    }
    list.join(",")
}
