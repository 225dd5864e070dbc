//! The dot commands about the cluster, as go-dqlite's and rqlite's shells have them.

use dqlitepy::ValueRef;

use super::arguments::Arguments;
use crate::connect;
use crate::failure::{Result, output_failed};
use crate::output::{Format, Printer};
use crate::repl::shell::Shell;

/// How long one of these commands may take.
const TIMEOUT_MS: u32 = 10_000;

pub(super) fn leader(shell: &mut Shell, _: &[String]) -> Result<()> {
    let leader = connect::client(&shell.connection.addresses, TIMEOUT_MS)?.leader()?;
    shell.write_text(&format!("{leader}\n"))
}

pub(super) fn members(shell: &mut Shell, _: &[String]) -> Result<()> {
    let members = connect::client(&shell.connection.addresses, TIMEOUT_MS)?.members()?;
    let rows = members.iter().map(|member| {
        [
            member.id.to_string(),
            member.address.clone(),
            member.role.name().to_owned(),
        ]
    });
    table(shell, ["id", "address", "role"], &rows.collect::<Vec<_>>())
}

pub(super) fn describe(shell: &mut Shell, words: &[String]) -> Result<()> {
    let words = Arguments::new(words).rest(1, 1, ".describe ADDRESS")?;
    let address = &words[0];
    let node = connect::client(&shell.connection.addresses, TIMEOUT_MS)?.describe(address)?;
    let row = [
        address.clone(),
        node.failure_domain.to_string(),
        node.weight.to_string(),
    ];
    table(shell, ["address", "failure domain", "weight"], &[row])
}

fn table(shell: &mut Shell, names: [&str; 3], rows: &[[String; 3]]) -> Result<()> {
    let names = names.map(str::to_owned);
    shell.write(|_, format: &Format, sink| {
        let mut printer = Printer::new(format, sink, &names);
        for row in rows {
            let values = row.each_ref().map(|cell| ValueRef::Text(cell.as_bytes()));
            printer.row(&values).map_err(|error| output_failed(&error))?;
        }
        printer.finish().map_err(|error| output_failed(&error))
    })
}
