//! dqlitepy: a shell for clusters of libdqlitepy and dqlite.
//!
//! | module | holds |
//! | --- | --- |
//! | `failure` | errors and exit codes |
//! | `output` | rows as text, in the modes of sqlite3 |
//! | `terminal` | signals, progress, questions, pager, files that appear when they are complete |
//! | `sql` | where a statement ends; files of text |
//! | `shell`, `prompt`, `script`, `applied`, `dot` | SQL and dot commands |
//! | `options`, `invocation` | the command line |
//! | `connect` | reaching a cluster |
//! | `backup`, `cluster`, `doctor`, `marker`, `recover`, `serve` | the subcommands |

#![forbid(unsafe_code)]

mod applied;
mod backup;
mod certs;
mod cluster;
mod connect;
mod doctor;
mod dot;
mod failure;
mod invocation;
mod manual;
mod marker;
mod options;
mod output;
mod prompt;
mod recover;
mod report;
mod script;
mod serve;
mod shell;
mod sql;
mod terminal;

use dot::Flow;
use failure::{Failure, Result};
use options::{Command, Options, Sql};
use output::{Mode, for_terminal};
use shell::{Connection, Shell};

fn main() {
    let options = invocation::parse();
    let code = run(options).unwrap_or_else(|failure| {
        if !failure.is_closed() {
            eprintln!("Error: {}", for_terminal(&failure.message));
        }
        failure.exit_code()
    });
    terminal::exit(code);
}

fn run(options: Options) -> Result<i32> {
    // A node is stopped in order; everything else can be interrupted.
    if let Some(Command::Serve(options)) = &options.command {
        return serve::serve(options);
    }
    if let Some(Command::Backup(command)) = &options.command
        && command.is_service()
    {
        return command.run();
    }
    terminal::listen().map_err(|error| Failure::new(format!("listening for signals: {error}")))?;
    match options.command {
        None => run_sql(options.sql),
        Some(Command::Status(options)) => cluster::status(options),
        Some(Command::Add {
            cluster,
            address,
            id,
            confirm,
        }) => cluster::add(&cluster, &address, id, &confirm),
        Some(Command::Remove {
            cluster,
            member,
            confirm,
        }) => cluster::remove(&cluster, &member, &confirm),
        Some(Command::Assign {
            cluster,
            member,
            role,
            confirm,
        }) => cluster::assign(&cluster, &member, role.into(), &confirm),
        Some(Command::Transfer {
            cluster,
            member,
            confirm,
        }) => cluster::transfer(&cluster, member.as_deref(), &confirm),
        Some(Command::Backup(command)) => command.run(),
        Some(Command::Doctor { directories, json }) => doctor::doctor(&directories, json),
        Some(Command::Recover(options)) => recover::recover(&options),
        Some(Command::Serve(options)) => serve::serve(&options),
        Some(Command::Certs(options)) => certs::certs(&options),
        Some(Command::Marker(options)) => marker::create(&options),
        Some(Command::Convert(options)) => marker::convert(&options),
        Some(Command::Manual) => manual::write(),
    }
}

fn run_sql(options: Sql) -> Result<i32> {
    let (Some(cluster), Some(database)) = (options.cluster, options.database) else {
        return Err(Failure::new("the cluster or the database is missing"));
    };
    invocation::check_cluster(&cluster)?;
    let connection = Connection {
        addresses: connect::prepare(&cluster, &options.connect)?,
        timeout_ms: options.connect.timeout_ms(600),
    };
    let session = connect::open(&connection, &database, options.create)?;
    let mut shell = Shell::new(connection, &database, session);
    if options.json {
        shell.format.set_mode(Mode::Json);
    }
    if options.csv {
        shell.format.set_mode(Mode::Csv);
        // As sqlite3 -csv writes it; only ".mode csv" ends rows with CR LF.
        "\n".clone_into(&mut shell.format.separators.1);
        shell.format.null.clear();
    }
    shell.readonly = options.readonly;
    let done = run_input(&mut shell, &options.statements);
    let complete = done.is_ok();
    if let Some(output) = shell.output.take() {
        output.finish(complete).map_err(|error| shell::output_failed(&error))?;
    }
    Ok(match done? {
        0 if shell.failed => 1,
        code => code,
    })
}

fn run_input(shell: &mut Shell, statements: &[String]) -> Result<i32> {
    if statements.is_empty() && terminal::is_interactive() {
        return prompt::run(shell);
    }
    let flow = match statements {
        [] => script::run(shell, sql::Source::stdin())?,
        _ => script::run_arguments(shell, statements)?,
    };
    Ok(match flow {
        Flow::Continue => 0,
        Flow::Exit(code) => code,
    })
}
