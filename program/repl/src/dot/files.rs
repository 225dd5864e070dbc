//! Commands that read and write files.

use dqlitepy::Client;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::{Sink, warn};

use super::arguments::Arguments;
use super::cluster::ask;
use crate::shell::Shell;
use crate::sql::Source;

pub(super) fn once(shell: &mut Shell, words: &[String]) -> Result<()> {
    shell.once = Some(sink(&words.join(" "), ".once FILE")?);
    Ok(())
}

pub(super) fn output(shell: &mut Shell, words: &[String]) -> Result<()> {
    // The file before this one is complete now.
    if let Some(before) = shell.output.take() {
        let finished = before.finish(true);
        finished.map_err(|error| Failure::new(format!("the output file: {error}")))?;
    }
    if !words.is_empty() && words != ["stdout"] {
        shell.output = Some(sink(&words.join(" "), ".output ?FILE?")?);
    }
    Ok(())
}

fn sink(target: &str, usage: &str) -> Result<Sink> {
    if target.is_empty() {
        return Err(Failure::new(format!("Usage: {usage}")));
    }
    Sink::open(target).map_err(|error| Failure::new(format!("cannot write to {target}: {error}")))
}

/// Opens the script that `.read` names.
pub(super) fn source(words: &[String]) -> Result<Source> {
    let words = match words {
        [first, ..] if first.starts_with('|') => vec![words.join(" ")],
        _ => Arguments::new(words).rest(1, 1, ".read FILE")?,
    };
    Source::open(&words[0])
}

pub(super) fn open(shell: &mut Shell, words: &[String]) -> Result<()> {
    let mut arguments = Arguments::new(words);
    let create = arguments.flag("create");
    let words = arguments.rest(1, 1, ".open ?--create? DB")?;
    if create {
        shell.check_writable(".open --create")?;
    }
    // Ctrl-C cannot interrupt the opening itself, so the wait for a leader comes first.
    ask(shell, Client::leader)?;
    let was_inside = shell.session.in_transaction();
    (shell.database, shell.session) = shell
        .database
        .open_next(&shell.connection, &shell.cluster, &words[0], create)?;
    if was_inside {
        warn("The open transaction was rolled back.");
    }
    Ok(())
}
