//! The dot commands about the cluster, as go-dqlite's and rqlite's shells have them.

use dqlitepy::{Client, ValueRef};
use dqlitepy_base::failure::{Result, output_failed};
use dqlitepy_base::output::{Format, Printer};
use dqlitepy_base::terminal::Running;
use dqlitepy_connect::LeaderWatch;

use super::arguments::Arguments;
use crate::shell::Shell;

/// Asks the cluster a question. Ctrl-C ends the wait for the answer.
pub(super) fn ask<T>(shell: &Shell, question: impl FnOnce(&Client) -> dqlitepy::Result<T>) -> Result<T> {
    let client = shell.connection.client()?;
    let _running = Running::client(&client);
    let _watch = LeaderWatch::start(&shell.connection.addresses);
    Ok(question(&client)?)
}

pub(super) fn leader(shell: &mut Shell, _: &[String]) -> Result<()> {
    let leader = ask(shell, Client::leader)?;
    shell.write_text(&format!("{leader}\n"))
}

pub(super) fn members(shell: &mut Shell, _: &[String]) -> Result<()> {
    let members = ask(shell, Client::members)?;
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
    let node = ask(shell, |client| client.describe(address))?;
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
