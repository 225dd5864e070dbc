//! Checks the foreign keys of several INSERTs after the last one, so that a row may precede its parent.

use dqlitepy::{Connection as Session, ForeignKeys};
use dqlitepy_base::failure::Result;
use dqlitepy_common::sql::quoted_text;
use dqlitepy_connect::text_rows;

use crate::sql::has_keyword;

/// Runs `insert` as a whole. Returns false, and changes nothing, if the table refuses a row or a parent is missing at the end.
pub(super) fn load(session: &Session, table: &str, insert: impl FnOnce() -> dqlitepy::Result<()>) -> Result<bool> {
    let is_inside = session.in_transaction();
    let (begin, commit, undo) = match is_inside {
        true => (
            "SAVEPOINT import",
            "RELEASE import",
            "ROLLBACK TO import; RELEASE import",
        ),
        false => ("BEGIN IMMEDIATE", "COMMIT", "ROLLBACK"),
    };
    session.execute_batch(begin)?;
    let attempt = || -> Result<bool> {
        let is_complete = match may_start_actions(session, table)? {
            false => without_keys(session, table, insert)?,
            // The PRAGMA would last until the user's COMMIT.
            true if is_inside => false,
            true => is_accepted(
                session
                    .execute_batch("PRAGMA defer_foreign_keys = ON")
                    .and_then(|()| insert()),
            )?,
        };
        Ok(is_complete && is_accepted(session.execute_batch(commit))?)
    };
    let outcome = attempt();
    if matches!(outcome, Ok(true)) || !(is_inside || session.in_transaction()) {
        return outcome;
    }
    let undone = session.execute_batch(undo);
    outcome.and(undone.map(|()| false).map_err(Into::into))
}

/// Deferred keys would take quadratic time: while a parent is missing, each INSERT searches the table for its children.
fn without_keys(session: &Session, table: &str, insert: impl FnOnce() -> dqlitepy::Result<()>) -> Result<bool> {
    let check = format!(
        "SELECT quote(rowid), fkid FROM pragma_foreign_key_check({})",
        quoted_text(table)
    );
    let orphans_before = text_rows(session, &check)?;
    session.set_foreign_keys(ForeignKeys::Off)?;
    let inserted = insert();
    session.set_foreign_keys(ForeignKeys::Default)?;
    if !is_accepted(inserted)? {
        return Ok(false);
    }
    let orphans = text_rows(session, &check)?;
    // Without rowids, a new orphan looks like an old one whose parent has just arrived.
    let has_rowids = orphans.iter().flatten().all(|it| it != "NULL");
    Ok(orphans.is_empty() || (has_rowids && orphans == orphans_before))
}

/// Returns true if an INSERT may change other rows, whose foreign keys must then work.
fn may_start_actions(session: &Session, table: &str) -> Result<bool> {
    let sql = format!(
        "SELECT type, sql FROM (SELECT * FROM sqlite_master UNION ALL SELECT * FROM sqlite_temp_master) \
         WHERE type <> 'index' AND tbl_name = {} COLLATE NOCASE",
        quoted_text(table)
    );
    Ok(text_rows(session, &sql)?.iter().any(|row| match row.as_slice() {
        [kind, sql] => has_keyword(sql.as_bytes(), if kind == "trigger" { "insert" } else { "replace" }),
        _ => true,
    }))
}

/// Returns false if the table refused a row, and fails for any other error.
fn is_accepted(outcome: dqlitepy::Result<()>) -> Result<bool> {
    match outcome {
        Err(error) if super::is_refusal(&error) => Ok(false),
        other => Ok(other.map(|()| true)?),
    }
}
