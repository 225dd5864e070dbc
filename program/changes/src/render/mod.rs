//! Writes changes as lines of JSON and as statements.

pub(super) mod json;
pub(crate) mod sql;

use std::borrow::Cow;
use std::io::{self, BufWriter, IsTerminal, StdoutLock, Write};

use dqlitepy_base::failure::{Result, output_failed};
use dqlitepy_base::output::for_terminal;
use dqlitepy_rows::schema_text;

/// Receives a line without its end.
pub(super) type Lines<'a> = &'a mut dyn FnMut(&str) -> Result<()>;

/// Prints the lines that `write` produces. On a terminal, control characters are made visible.
pub(super) fn print(write: impl FnOnce(Lines<'_>) -> Result<()>) -> Result<()> {
    print_as(|line| line.as_bytes().into(), write)
}

/// Like `print`, but the schema's names and statements get their original bytes.
pub(super) fn print_sql(write: impl FnOnce(Lines<'_>) -> Result<()>) -> Result<()> {
    print_as(schema_text::to_bytes, write)
}

fn print_as(encode: fn(&str) -> Cow<'_, [u8]>, write: impl FnOnce(Lines<'_>) -> Result<()>) -> Result<()> {
    let is_terminal = io::stdout().is_terminal();
    let mut out: BufWriter<StdoutLock<'_>> = BufWriter::with_capacity(64 << 10, io::stdout().lock());
    write(&mut |line| {
        let bytes = encode(line);
        match is_terminal {
            true => writeln!(out, "{}", for_terminal(&String::from_utf8_lossy(&bytes))),
            false => out.write_all(&bytes).and_then(|()| out.write_all(b"\n")),
        }
        .map_err(|error| output_failed(&error))
    })?;
    out.flush().map_err(|error| output_failed(&error))
}
