//! `.backup` and `.restore`: the open database to a SQLite file, and back.

use std::fs;

use super::arguments::Arguments;
use super::schema::check_main;
use crate::connect;
use crate::library::{Failure, Result};
use crate::shell::Shell;
use crate::terminal::{Bar, Running, Unit, confirm};

/// The file's name behind an optional "main".
fn file(words: &[String]) -> Result<&String> {
    match words {
        [file] => Ok(file),
        [name, file] => check_main(name).map(|()| file),
        _ => Err(Failure::new("the name of the file is missing")),
    }
}

pub(super) fn backup(shell: &mut Shell, words: &[String]) -> Result<()> {
    let words = Arguments::new(words).rest(1, 2, ".backup ?DB? FILE")?;
    let _running = Running::session(&shell.session);
    let bar = Bar::new("backup", Unit::Bytes);
    shell
        .session
        .backup(file(&words)?, &mut |done, total| bar.update(done, total))
}

pub(super) fn restore(shell: &mut Shell, words: &[String]) -> Result<()> {
    let mut arguments = Arguments::new(words);
    let replace = arguments.flag("replace");
    let words = arguments.rest(1, 2, ".restore ?--replace? ?DB? FILE")?;
    let path = file(&words)?;
    if !fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() > 0) {
        return Err(Failure::new(format!("{path} is no file, or is empty")));
    }
    let tables = shell.texts("SELECT count(*) FROM sqlite_schema")?.concat();
    if tables != "0" {
        let database = &shell.database;
        let explanation = format!(
            "{database} is not empty. Its {tables} tables, indexes, views and triggers will be deleted and replaced by those of \
             {path}.\nA copy of it is kept in {}.",
            copy_name(database)
        );
        confirm(&explanation, replace)?;
        return replace_with(shell, path);
    }
    load(shell, path)
}

/// A name that no file has: an earlier safety copy may be the only copy of its data.
fn copy_name(database: &str) -> String {
    let first = format!("{database}.before-restore");
    let numbered = (2..10_000).map(|number| format!("{first}.{number}"));
    let mut names = std::iter::once(first.clone()).chain(numbered);
    names
        .find(|name| fs::symlink_metadata(name).is_err())
        .unwrap_or_default()
}

/// Loads the file into a scratch database, to learn before the deletion whether it can be loaded.
fn rehearse(shell: &Shell, path: &str) -> Result<()> {
    let scratch = connect::open(&shell.connection, &format!("restore-{}.tmp", std::process::id()), true)?;
    let loaded = scratch.load_file(path, &mut |_, _| true);
    loaded.and(scratch.exec("BEGIN IMMEDIATE; PRAGMA delete_database; COMMIT"))
}

/// There is no transaction that could hold a whole restore, so a copy is what makes a failure harmless.
fn replace_with(shell: &mut Shell, path: &str) -> Result<()> {
    rehearse(shell, path)?;
    let copy = copy_name(&shell.database);
    // Nobody writes between the copy and the deletion.
    shell.session.exec("BEGIN IMMEDIATE")?;
    if let Err(failure) = backup(shell, std::slice::from_ref(&copy)) {
        let _ = shell.session.exec("ROLLBACK");
        return Err(failure);
    }
    delete(shell)?;
    load(shell, path).map_err(|failure| {
        let empty = shell.session.exec("BEGIN IMMEDIATE").and_then(|_| delete(shell));
        let restored = empty.and_then(|()| load(shell, &copy));
        let state = match restored {
            Ok(()) => "the database is as it was before".to_owned(),
            Err(again) => format!("the database is incomplete ({again}); its former content is in {copy}"),
        };
        Failure {
            message: format!("{failure}; {state}"),
            ..failure
        }
    })
}

/// Deletes the database from the whole cluster, at the end of a transaction that has changed nothing, and opens it anew.
fn delete(shell: &mut Shell) -> Result<()> {
    shell.session.exec("PRAGMA delete_database; COMMIT")?;
    shell.session = connect::open(&shell.connection, &shell.database, true)?;
    Ok(())
}

fn load(shell: &Shell, path: &str) -> Result<()> {
    let _running = Running::session(&shell.session);
    let bar = Bar::new("restore", Unit::Rows);
    shell
        .session
        .load_file(path, &mut |done, total| bar.update(done, total))
}
