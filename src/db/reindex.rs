//! Repairs one database whose index entries another SQLite has computed differently. `outdated_indexes` says why.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::time::Instant;

use dqlitepy_common::sql::{Class, Tokens, content, quoted_identifier, quoted_text};

use crate::client::has_go_dqlite_member;
use crate::db::session::Session;
use crate::db::sql::Statement;
use crate::error::{Error, Result};
use crate::log;
use crate::pages::{Field, PAGE_SIZE};

/// The SQLite of the releases before 0.8, as a database's header names it.
pub(super) const EARLIER_SQLITE: u32 = 3_054_001;

/// Finds the indexes with a condition, an expression, a generated column, or a default value that SQLite converts for the rows from
/// before ADD COLUMN. False matches do no harm.
pub(super) const INDEXES: &str = "
    SELECT i.tbl_name || char(0) || i.name FROM sqlite_schema AS i
    WHERE i.type = 'index' AND (i.sql LIKE '%where%' OR EXISTS (
        SELECT 1 FROM pragma_index_info(i.name) AS k LEFT JOIN pragma_table_xinfo(i.tbl_name) AS c USING (cid)
        WHERE k.cid = -2 OR c.hidden >= 2 OR c.dflt_value LIKE '%cast%' OR c.dflt_value GLOB '*[0-9][.eE]*'
            OR c.dflt_value GLOB '*.[0-9]*'
    )) ORDER BY i.tbl_name";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    Done,
    /// Some entries or values stay out of date until an operator has decided about the rows. The log says which ones.
    Blocked,
}

/// Returns true if the error comes from the schema or the rows, so that another attempt would fail too.
pub(super) fn is_permanent(error: &Error) -> bool {
    // SQLITE_ERROR, SQLITE_CORRUPT, SQLITE_TOOBIG, SQLITE_CONSTRAINT and SQLITE_NOTADB.
    matches!(error.sqlite_code() & 0xff, 1 | 11 | 18 | 19 | 26)
}

/// Repairs a database that was restored from `source`, if an earlier release wrote that. A failure leaves the restore valid.
pub(super) fn after_restore(session: &mut Session, source: &Path, deadline: Instant) {
    let mut page = [0; PAGE_SIZE];
    let header = File::open(source).and_then(|mut file| file.read_exact(&mut page));
    if header.is_err() || Field::SqliteVersion.get(&page) != EARLIER_SQLITE {
        return;
    }
    let repaired = session.texts(INDEXES, deadline).and_then(|found| {
        // A member checks all databases when it moves from go-dqlite.
        if found.is_empty() || has_go_dqlite_member(session.connector(), deadline)? {
            return Ok(());
        }
        repair(session, deadline).map(drop)
    });
    if let Err(error) = repaired {
        log::warn(format_args!(
            "the database {:?} was restored, but its indexes may be out of date: {error}. Run REINDEX",
            session.database()
        ));
    }
}

/// Repairs the tables that have one of `INDEXES`. Permanent errors are only logged.
pub(super) fn repair(session: &mut Session, deadline: Instant) -> Result<Outcome> {
    // Rows that break a CHECK, whose result may have changed too, are none of the indexes' faults.
    session.exec(&Statement::of("PRAGMA ignore_check_constraints = ON"), deadline)?;
    let found = session.texts(INDEXES, deadline)?;
    let found: Vec<_> = found.iter().filter_map(|pair| pair.split_once('\0')).collect();
    let mut outcome = Outcome::Done;
    for indexes in found.chunk_by(|one, next| one.0 == next.0) {
        let table = indexes[0].0;
        match repair_table(session, table, indexes.iter().map(|it| it.1), deadline) {
            // For example, the table needs a function that only its program has.
            Err(error) if is_permanent(&error) => log::warn(format_args!(
                "the indexes of the table {table:?} in the database {:?} cannot be checked or updated: {error}",
                session.database()
            )),
            other => outcome = outcome.max(other?),
        }
    }
    Ok(outcome)
}

fn repair_table<'a>(
    session: &mut Session,
    table: &str,
    indexes: impl Iterator<Item = &'a str>,
    deadline: Instant,
) -> Result<Outcome> {
    let mut outcome = Outcome::Done;
    if session.texts(
        &format!("PRAGMA integrity_check({})", quoted_identifier(table)),
        deadline,
    )? != ["ok"]
    {
        for index in indexes {
            outcome = outcome.max(rebuild(session, table, index, deadline)?);
        }
    }
    Ok(outcome.max(update_stored_columns(session, table, deadline)?))
}

fn rebuild(session: &mut Session, table: &str, index: &str, deadline: Instant) -> Result<Outcome> {
    let subject = format!("the index {index:?} of the database {:?}", session.database());
    match session.exec(
        &Statement::of(&format!("REINDEX main.{}", quoted_identifier(index))),
        deadline,
    ) {
        Ok(_) => {
            log::info(format_args!(
                "rebuilt {subject}, because results of SQLite have changed"
            ));
            Ok(Outcome::Done)
        }
        // For example, rows of a unique index have become equal.
        Err(error) if is_permanent(&error) => {
            let definition = format!(
                "SELECT sql FROM sqlite_schema WHERE type = 'index' AND name = {}",
                quoted_text(index)
            );
            let query = duplicates_query(table, &session.texts(&definition, deadline)?.concat());
            let hint = query.map_or(String::new(), |query| format!(". This lists the duplicates: {query}"));
            log::warn(format_args!(
                "{subject} is out of date and cannot be rebuilt: {error}. Drop it, correct the rows, and create it again{hint}"
            ));
            Ok(Outcome::Blocked)
        }
        Err(error) => Err(error),
    }
}

/// Returns a query for the keys that several rows share, if `definition` is a CREATE UNIQUE INDEX. The keys themselves are users' data,
/// which does not belong in a log.
fn duplicates_query(table: &str, definition: &str) -> Option<String> {
    let mut tokens = Tokens::new(definition);
    tokens.nth(1).filter(|token| token.is("unique"))?;
    let mut end = tokens.find(|token| token.class == Class::Open)?.end();
    let (mut keys, mut condition, mut depth) = (String::new(), None, 1);
    for token in tokens {
        depth += i32::from(token.class == Class::Open) - i32::from(token.class == Class::Close);
        let gap = if token.start > end { " " } else { "" };
        end = token.end();
        match &mut condition {
            None if depth == 0 => condition = Some(String::new()),
            None if depth == 1 && (token.is("asc") || token.is("desc")) => {}
            None => keys.extend([gap, token.text]),
            Some(condition) => condition.extend([gap, token.text]),
        }
    }
    let rows = format!("{} NOT INDEXED {}", quoted_identifier(table), condition?.trim());
    Some(format!(
        "SELECT {keys}, count(*) FROM {} GROUP BY {keys} HAVING count(*) > 1",
        rows.trim()
    ))
}

/// Any UPDATE computes a row's stored generated columns again, but changes their indexes only if it names their inputs. So this
/// updates all inputs of the rows with outdated results, unless that could change other data.
fn update_stored_columns(session: &mut Session, table: &str, deadline: Instant) -> Result<Outcome> {
    let (name, text) = (quoted_identifier(table), quoted_text(table));
    let mut ask = |sql: String| session.texts(&sql, deadline);
    let definition = ask(format!(
        "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = {text}"
    ))?;
    let is_outdated = outdated_conditions(&definition.concat()).join(" OR ");
    if is_outdated.is_empty()
        || ask(format!("SELECT 1 FROM {name} NOT INDEXED WHERE {is_outdated} LIMIT 1"))?.is_empty()
    {
        return Ok(Outcome::Done);
    }
    let inputs = ask(format!(
        "SELECT printf('\"%w\" = \"%w\"', name, name) FROM pragma_table_info({text})"
    ))?;
    // The table's own ON CONFLICT could delete rows.
    let update = format!(
        "UPDATE OR ABORT {name} NOT INDEXED SET {} WHERE {is_outdated}",
        inputs.join(", ")
    );
    let mut dependents = ask(format!(
        "SELECT DISTINCT t.name FROM sqlite_schema AS t, pragma_foreign_key_list(t.name) AS k, pragma_table_xinfo({text}) AS c
         WHERE k.[table] = {text} COLLATE NOCASE AND k.[to] = c.name COLLATE NOCASE AND c.hidden"
    ))?;
    // A trigger may have copied a generated column, as into a full-text index, which would keep the outdated value. It can reach
    // the column by its name, by `*` or through a view. A name that needs quotes has several spellings, so it always counts.
    dependents.extend(ask(format!(
        "SELECT DISTINCT t.name FROM sqlite_schema AS t, pragma_table_xinfo({text}) AS c
         WHERE t.type = 'trigger' AND t.tbl_name = {text} COLLATE NOCASE AND c.hidden
         AND (lower(t.sql) GLOB '*[^a-z0-9_]' || lower(c.name) || '[^a-z0-9_]*' OR lower(c.name) GLOB '*[^a-z0-9_]*'
              OR t.sql GLOB '*[^(][*]*'
              OR EXISTS (SELECT 1 FROM sqlite_schema AS v WHERE v.type = 'view' AND instr(lower(t.sql), lower(v.name))))"
    ))?);
    // A trigger with invalid UTF-8 could not be created again as it was.
    let triggers = ask(format!("SELECT sql {}", triggers_of(table)))?;
    dependents.extend(
        triggers
            .into_iter()
            .filter(|sql| sql.contains(char::REPLACEMENT_CHARACTER)),
    );
    let columns = format!(
        "the generated columns of the table {table:?} in the database {:?}",
        session.database()
    );
    let advice = if dependents.is_empty() {
        match run_without_triggers(session, table, &update, deadline) {
            Ok(()) => {
                log::info(format_args!(
                    "updated {columns}, because results of SQLite have changed"
                ));
                return Ok(Outcome::Done);
            }
            Err(error) if is_permanent(&error) => format!("Remove the obstacle ({error})"),
            Err(error) => return Err(error),
        }
    } else {
        format!("Check the effect on {dependents:?}")
    };
    log::warn(format_args!("{columns} are out of date. {advice}, and run {update}"));
    Ok(Outcome::Blocked)
}

fn triggers_of(table: &str) -> String {
    let table = quoted_text(table);
    format!("FROM sqlite_schema WHERE type = 'trigger' AND tbl_name = {table} COLLATE NOCASE ORDER BY rowid")
}

/// Drops the table's triggers, runs `update`, and creates them again in their order, all in one transaction.
fn run_without_triggers(session: &mut Session, table: &str, update: &str, deadline: Instant) -> Result<()> {
    let triggers = triggers_of(table);
    let mut steps = || {
        session.exec(&Statement::of("BEGIN IMMEDIATE"), deadline)?;
        let drops = session.texts(
            &format!("SELECT printf('DROP TRIGGER main.\"%w\"', name) {triggers}"),
            deadline,
        )?;
        let creations = session.texts(&format!("SELECT sql {triggers}"), deadline)?;
        let (drops, creations) = (drops.iter().map(String::as_str), creations.iter().map(String::as_str));
        let mut script = drops.chain([update]).chain(creations).chain(["COMMIT"]);
        script.try_for_each(|sql| session.exec(&Statement::of(sql), deadline).map(drop))
    };
    // The ROLLBACK fails only if the transaction or its connection has already ended.
    steps().inspect_err(|_| drop(session.exec(&Statement::of("ROLLBACK"), deadline)))
}

/// Returns a condition for each stored generated column of a CREATE TABLE, which holds if its value differs from its expression.
fn outdated_conditions(definition: &str) -> Vec<String> {
    let tokens: Vec<_> = Tokens::new(definition).collect();
    let (mut conditions, mut depth, mut column, mut start) = (Vec::new(), 0, "", 0);
    for (token, next) in tokens.iter().zip(tokens.iter().skip(1)) {
        depth += i32::from(token.class == Class::Open) - i32::from(token.class == Class::Close);
        match (depth, token.text) {
            (1, "(" | ",") => column = next.text,
            (2, "(") => start = token.start,
            (1, ")") if next.is("stored") => {
                let name: Vec<u8> = content(column.as_bytes()).collect();
                let name = quoted_identifier(&String::from_utf8_lossy(&name));
                // With the plus, only the column's affinity applies, as when the value was stored.
                conditions.push(format!("{name} IS NOT +{}", &definition[start..token.end()]));
            }
            _ => {}
        }
    }
    conditions
}
