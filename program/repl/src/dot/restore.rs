//! `.backup` and `.restore`: the open database to a SQLite file, and back.

use std::io::{self, IsTerminal};
use std::path::Path;

use dqlitepy::RestoreMode;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::output::for_terminal;
use dqlitepy_base::terminal::{Bar, Running, Unit, confirm, is_interactive};
use dqlitepy_connect::{copy_name, replace};

use super::arguments::Arguments;
use super::schema::check_main;
use crate::shell::Shell;

/// Returns the file name, which may follow the word "main".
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
    let progress = |done, total| bar.update(done, total);
    Ok(shell.session.dump_with(file(&words)?, progress)?)
}

pub(super) fn restore(shell: &mut Shell, words: &[String]) -> Result<()> {
    let mut arguments = Arguments::new(words);
    let is_confirmed = arguments.flag("replace");
    let words = arguments.rest(1, 2, ".restore ?--replace? ?DB? FILE")?;
    let path = file(&words)?;
    if !Path::new(path).is_file() {
        return Err(Failure::new(format!("{path} is no file")));
    }
    if shell.session.in_transaction() {
        return Err(Failure::new(
            "a restore cannot be part of a transaction: COMMIT or ROLLBACK first",
        ));
    }
    let database = &shell.database.label;
    if !is_confirmed {
        // A schema that cannot be read counts as content.
        if shell
            .texts("SELECT 1 FROM sqlite_schema LIMIT 1")
            .is_ok_and(|rows| rows.is_empty())
        {
            let _running = Running::session(&shell.session);
            let bar = Bar::new("restore", Unit::Bytes);
            let progress = |done, total| bar.update(done, total);
            return Ok(shell.session.restore_with(path, RestoreMode::IntoEmpty, progress)?);
        }
        if !io::stdin().is_terminal() {
            return Err(Failure::new(format!(
                "{database} is not empty, and nothing was changed. What to do: say .restore --replace, which keeps a copy of it"
            )));
        }
        let copy = copy_name(&shell.database.name);
        let question =
            format!("{database} is not empty, and will be replaced by {path}.\nA copy of it is kept in {copy}.");
        confirm(&question, false)?;
    }
    let copy = replace(&shell.connection, &shell.database.name, path)?;
    if let Some(copy) = copy.filter(|_| is_interactive()) {
        eprintln!("{}", for_terminal(&format!("The former content is in {copy}.")));
    }
    Ok(())
}
