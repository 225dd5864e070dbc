//! Writes changes as lines of JSON, as single statements, and as a script.

pub(super) mod json;
pub(super) mod script;
pub(crate) mod sql;

use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};

use dqlitepy_base::failure::{Result, output_failed};
use dqlitepy_base::output::for_terminal;

/// Receives a line without its end.
pub(super) type Lines<'a> = &'a mut dyn FnMut(&str) -> Result<()>;

/// Prints the lines that `write` produces. On a terminal, control characters are made visible.
pub(super) fn print(write: impl FnOnce(Lines<'_>) -> Result<()>) -> Result<()> {
    let is_terminal = io::stdout().is_terminal();
    let mut out: BufWriter<StdoutLock<'_>> = BufWriter::with_capacity(64 << 10, io::stdout().lock());
    write(&mut |line| {
        let line = if is_terminal { for_terminal(line) } else { line.into() };
        writeln!(out, "{line}").map_err(|error| output_failed(&error))
    })?;
    out.flush().map_err(|error| output_failed(&error))
}
