//! Dot commands: those of sqlite3 that make sense for a database that lives in a cluster, and those of go-dqlite and rqlite.

mod arguments;
mod changes;
mod cluster;
mod dump;
mod files;
mod import;
mod restore;
mod schema;
mod settings;

use dqlitepy_base::failure::{Failure, Result};

use crate::shell::Shell;
use crate::sql::Source;

/// What the caller has to do after a dot command.
pub enum Next {
    Continue,
    Exit(i32),
    /// Run this script (`.read`).
    Read(Source),
}

type Run = fn(&mut Shell, &[String]) -> Result<()>;

struct Command {
    name: &'static str,
    arguments: &'static str,
    help: &'static str,
    run: Run,
}

/// Declares the commands, so that each stands on one line.
macro_rules! commands {
    ($($name:literal $arguments:literal $help:literal $run:expr;)*) => {
        &[$(Command { name: $name, arguments: $arguments, help: $help, run: $run }),*]
    };
}

const COMMANDS: &[Command] = commands! {
    "await" "?SECONDS?" "Wait until the database changes; fail if it does not within SECONDS" changes::await_change;
    "backup" "?DB? FILE" "Write the database to FILE, which any SQLite can open" restore::backup;
    "bail" "on|off" "Stop a script at its first error. Default: on" settings::bail;
    "changes" "on|off" "Show the number of rows changed by SQL" settings::changes;
    "cluster" "" "List the members of the cluster" cluster::members;
    "databases" "" "Show the open database" schema::databases;
    "describe" "ADDRESS" "Show the failure domain and weight of a node" cluster::describe;
    "dump" "?OBJECTS?" "Write the database as SQL" dump::dump;
    "echo" "on|off" "Repeat each statement before its result" settings::echo;
    "exit" "?CODE?" "Exit this program with return-code CODE" never;
    "headers" "on|off" "Turn display of headers on or off" settings::headers;
    "help" "?PATTERN?" "Show this list" help;
    "import" "FILE TABLE" "Load rows from a CSV file: --csv, --separator X, --quote none, --encoding NAME, --skip N, --header, --columns A,B" import::import;
    "indexes" "?TABLE?" "Show names of indexes" schema::indexes;
    "leader" "" "Show the address of the leader" cluster::leader;
    "mode" "MODE ?OPTIONS?" "Set the output mode: box column csv insert json line list markdown quote table tabs" settings::mode;
    "nodes" "" "List the members of the cluster, as .cluster" cluster::members;
    "nullvalue" "STRING" "Use STRING in place of NULL values" settings::null_value;
    "once" "FILE" "Write the output of the next command to FILE, or to a command after |" files::once;
    "open" "DB" "Open another database of the cluster; --create creates it" files::open;
    "output" "?FILE?" "Send output to FILE, or back to stdout if FILE is omitted" files::output;
    "print" "STRING..." "Print literal STRING" settings::print;
    "quit" "" "Exit this program" never;
    "read" "FILE" "Run the SQL and the dot commands in FILE" never;
    "restore" "?DB? FILE" "Make the database a copy of a SQLite file; --replace if it has tables" restore::restore;
    "schema" "?PATTERN?" "Show the CREATE statements matching PATTERN" schema::schema;
    "separator" "COL ?ROW?" "Change the column and row separators" settings::separator;
    "show" "" "Show the current settings" settings::show;
    "tables" "?PATTERN?" "List names of tables matching LIKE pattern PATTERN" schema::tables;
    "timeout" "MS" "Wait MS milliseconds for the transactions of others" settings::timeout;
    "timer" "on|off" "Show how long each statement takes" settings::timer;
    "width" "NUM1 NUM2 ..." "Set column widths of columnar output; negative ones align right" settings::width;
};

/// Names for completion.
pub fn names() -> impl Iterator<Item = String> {
    COMMANDS.iter().map(|command| format!(".{}", command.name))
}

/// Each command with its arguments, and what it does.
pub fn list() -> impl Iterator<Item = (String, &'static str)> {
    COMMANDS
        .iter()
        .map(|command| (format!(".{} {}", command.name, command.arguments), command.help))
}

/// Returns true if completion may need new names after the command on this line: the command can create tables, open
/// another database, or reveal another session's changes.
pub fn uses_schema(line: &str) -> bool {
    const NAMES: [&str; 7] = ["await", "import", "open", "read", "restore", "schema", "tables"];
    let name = without_semicolon(line.trim_start_matches('.').trim_end())
        .split_whitespace()
        .next();
    name.is_some_and(|name| find(name).is_ok_and(|command| NAMES.contains(&command.name)))
}

/// Runs a line that begins with a dot.
pub fn run(shell: &mut Shell, line: &str) -> Result<Next> {
    let words = arguments::split(without_semicolon(line.trim_start_matches('.').trim_end()))?;
    let Some((name, arguments)) = words.split_first() else {
        return Ok(Next::Continue);
    };
    let command = find(name)?;
    if ["import", "restore"].contains(&command.name) {
        shell.check_writable(&format!(".{}", command.name))?;
    }
    match command.name {
        "read" => return files::source(arguments).map(Next::Read),
        "quit" => return Ok(Next::Exit(0)),
        "exit" => {
            let code = arguments.first().map_or(Ok(0), |code| code.parse());
            return code.map(Next::Exit).map_err(|_| Failure::new("Usage: .exit ?CODE?"));
        }
        _ => (command.run)(shell, arguments)?,
    }
    Ok(Next::Continue)
}

/// Removes the semicolon that people type out of habit, unless it is the separator that they name.
fn without_semicolon(line: &str) -> &str {
    let rest = line.trim_end_matches(';');
    let word = rest.split_whitespace().next_back().unwrap_or_default();
    let names_separator = word.ends_with("-separator")
        || (word == rest.trim() && find(word).is_ok_and(|command| command.name == "separator"));
    if names_separator && rest.ends_with(char::is_whitespace) {
        line
    } else {
        rest
    }
}

/// The command of this name, or the first one that begins so, as in sqlite3.
fn find(name: &str) -> Result<&'static Command> {
    let exact = COMMANDS.iter().find(|command| command.name == name);
    let begins = || COMMANDS.iter().find(|command| command.name.starts_with(name));
    exact
        .or_else(begins)
        .ok_or_else(|| Failure::new(format!("unknown command \".{name}\". Enter \".help\" for a list")))
}

fn never(_: &mut Shell, _: &[String]) -> Result<()> {
    Ok(())
}

fn help(shell: &mut Shell, words: &[String]) -> Result<()> {
    let wanted = words.first().map_or("", |word| word.trim_start_matches('.'));
    let mut text = String::new();
    for (usage, help) in list().filter(|(usage, _)| usage.contains(wanted)) {
        text.push_str(&format!("{usage:<24} {help}\n"));
    }
    if text.is_empty() {
        return Err(Failure::new(format!("nothing matches \"{wanted}\"")));
    }
    shell.write_text(&text)
}
