//! dqlitepy: a shell for clusters of libdqlitepy and dqlite.
//!
//! `cli` defines the command line and the manual page. This file passes each command to its place.
//!
//! | commands | place |
//! | --- | --- |
//! | SQL and dot commands | program/repl |
//! | `status`, `sessions`, `statements`, `end`, `add`, `remove`, `assign`, `transfer`, `activate` | program/cluster |
//! | `serve`, `status --http` | program/serve |
//! | `token`, and `--sql` of `serve` | program/hrana |
//! | `run`, `folder` | program/run/supervisor |
//! | `diff`, `undo`, `changes` | program/changes |
//! | `backup`, `restore`, `databases`, `delete` | `commands::backup`, on top of program/backup |
//! | `init`, `join`, `invite`, `uninit` | `setup` |
//! | `completions` | `cli::manual` |
//! | `move` | `commands::relocate` |
//! | all others | `commands` |

#![deny(unsafe_code)]

mod cli;
mod commands;
mod config;
mod setup;
mod variables;

use dqlitepy_base::failure::{Failure, Result, output_failed};
use dqlitepy_base::output::Mode;
use dqlitepy_base::terminal;
use dqlitepy_cluster as cluster;
use dqlitepy_repl::script::{self, Flow};
use dqlitepy_repl::shell::Shell;
use dqlitepy_repl::{Source, database, prompt};

use cli::options::{Command, Sql};
use cli::{invocation, manual};
use commands::{certs, doctor, marker, recover};
use variables::Variables;

fn main() {
    terminal::start_log();
    let invocation = invocation::parse();
    let has_timeout = invocation.has_timeout;
    let runs_node = matches!(invocation.options.command, Some(Command::Serve(_) | Command::Run(_)));
    let code = dispatch(invocation).unwrap_or_else(|failure| {
        if !failure.is_closed() {
            let advice = if has_timeout { failure.timeout_advice() } else { "" };
            let may_be_stopped = failure.lacks_other_nodes() && !runs_node;
            terminal::report_error(&match may_be_stopped.then(dqlitepy_connect::stopped_node).flatten() {
                Some(stopped) => format!("{stopped}. The command's error: {failure}{advice}"),
                None => format!("{failure}{advice}"),
            });
        }
        failure.exit_code()
    });
    terminal::exit(code);
}

fn dispatch(invocation: invocation::Invocation) -> Result<i32> {
    let (options, config) = (invocation.options, &invocation.config);
    // A node is stopped in order; everything else can be interrupted.
    let handles_signals = match &options.command {
        Some(Command::Serve(_) | Command::Run(_) | Command::RunProgram(_)) => true,
        Some(Command::Backup(command)) => command.is_service(),
        Some(Command::Folder(command)) => command.is_service(),
        _ => false,
    };
    if !handles_signals {
        terminal::listen().map_err(|error| Failure::new(format!("listening for signals: {error}")))?;
    } else {
        terminal::never_block().map_err(|error| Failure::new(format!("starting a thread: {error}")))?;
    }
    match options.command {
        None => run_sql(options.sql),
        Some(Command::Status(options)) => {
            if let Some(place) = &options.http {
                return dqlitepy_serve::serve_status(&options.cluster, place);
            }
            // The service's user cannot read this file, so no member reports its faults.
            let path = config.path.with_extension("env");
            let read = invocation
                .is_configured
                .then(|| Variables::read(&path).unwrap_or_default());
            let mut local = read.unwrap_or_default().findings(&path);
            if let Some(store) = &options.backup {
                local.extend(commands::backup::check_store(&options.cluster, store)?);
            }
            cluster::status(options, &local)
        }
        Some(Command::Sessions(options)) => cluster::sessions::list(&options),
        Some(Command::Statements(options)) => cluster::statements::list(&options),
        Some(Command::End(options)) => cluster::sessions::end(&options),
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
            to,
            confirm,
        }) => cluster::transfer(&cluster, member.or(to).as_deref(), &confirm),
        Some(Command::Backup(command)) => command.run(),
        Some(Command::Rows(command)) => command.run(),
        Some(Command::Extract(options)) => commands::extract::extract(&options),
        Some(Command::Doctor { directories, json }) => doctor::doctor(&directories, json),
        Some(Command::Recover(options)) => recover::recover(&options, invocation.is_configured.then_some(config)),
        Some(Command::Serve(options)) => dqlitepy_serve::serve(&options),
        Some(Command::Run(options)) => Ok(dqlitepy_supervisor::run(*options)),
        Some(Command::Activate(options)) => cluster::activate(&options),
        Some(Command::RunProgram(options)) => Ok(dqlitepy_supervisor::launch(&options)),
        Some(Command::Folder(command)) => command.run(),
        Some(Command::Secret(options)) => commands::secret::secret(&options, config),
        Some(Command::Move(options)) => {
            commands::relocate::relocate(&options, invocation.is_configured.then_some(config))
        }
        Some(Command::Init(options)) => setup::init(options, config),
        Some(Command::Join(options)) => setup::join(&options, config),
        Some(Command::Invite) => setup::invite(config),
        Some(Command::Uninit(options)) => setup::uninit(&options, config),
        Some(Command::HostTrial(trial)) => Ok(trial.run()),
        Some(Command::Completions { shell }) => manual::completions(shell),
        Some(Command::Certs(options)) => certs::certs(&options),
        Some(Command::Token(options)) => dqlitepy_hrana::print_token(&options),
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
    let connection = dqlitepy_connect::connection(&cluster, &options.connect, 600)?;
    let (database, session) = database::open(&connection, &cluster, &database, options.create)?;
    let mut shell = Shell::new(connection, cluster, database, session);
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
        output.finish(complete).map_err(|error| output_failed(&error))?;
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
        [] => script::run(shell, Source::stdin())?,
        _ => script::run_arguments(shell, statements)?,
    };
    Ok(match flow {
        Flow::Continue => 0,
        Flow::Exit(code) => code,
    })
}
