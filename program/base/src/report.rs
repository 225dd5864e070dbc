//! Tables and JSON of the commands that are not SQL.

use std::io::{self, IsTerminal, Write};

use dqlitepy::ValueRef;

use crate::failure::{Result, output_failed};
use crate::output::{Format, Mode, Printer, for_terminal};

/// Writes rows below their names: in a box on a terminal, else in columns that awk can take apart.
pub fn table(names: &[&str], rows: &[Vec<String>]) -> Result<()> {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut format = Format::for_pipe();
    format.terminal = io::stdout().is_terminal();
    format.set_mode(if format.terminal { Mode::Box } else { Mode::Column });
    let write = || {
        let mut out = io::stdout().lock();
        let mut printer = Printer::new(&format, &mut out, &names);
        for row in rows {
            let values: Vec<ValueRef<'_>> = row.iter().map(|cell| ValueRef::Text(cell.as_bytes())).collect();
            printer.row(&values)?;
        }
        printer.finish()
    };
    write().map_err(|error: io::Error| output_failed(&error))
}

pub fn json(value: &serde_json::Value) -> Result<()> {
    let mut value = value.clone();
    add_id_texts(&mut value);
    let json = format!("{value:#}\n");
    match io::stdout().is_terminal() {
        true => text(&for_terminal(&json)),
        false => text(&json),
    }
}

/// Repeats every node id as text, because jq and JavaScript round numbers above 2^53.
fn add_id_texts(value: &mut serde_json::Value) {
    if let Some(items) = value.as_array_mut() {
        items.iter_mut().for_each(add_id_texts);
    } else if let Some(object) = value.as_object_mut() {
        object.values_mut().for_each(add_id_texts);
        for name in ["id", "voted_for"] {
            if let Some(id) = object.get(name).and_then(serde_json::Value::as_u64) {
                object.insert(format!("{name}_text"), id.to_string().into());
            }
        }
    }
}

pub fn text(text: &str) -> Result<()> {
    let written = io::stdout()
        .write_all(text.as_bytes())
        .and_then(|()| io::stdout().flush());
    written.map_err(|error| output_failed(&error))
}

/// Writes a line that may contain names from a cluster or a store.
pub fn line(line: &str) -> Result<()> {
    text(&format!("{}\n", for_terminal(line)))
}

/// A size for people: "1.2 MiB".
pub fn size(bytes: u64) -> String {
    indicatif::BinaryBytes(bytes).to_string()
}
