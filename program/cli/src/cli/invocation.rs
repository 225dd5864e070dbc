//! Decides whether the first argument is a command or a cluster, before the command line is parsed.

use std::borrow::Cow;
use std::env;
use std::ffi::{OsStr, OsString};
use std::path::Path;
use std::process;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory, FromArgMatches};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::{notify_status, report_error};
use dqlitepy_common::secret;
use dqlitepy_connect::SECRET_VARIABLE;
use dqlitepy_serve::NEEDS_OPERATOR;

use crate::cli::options::Options;
use crate::cli::{configured, environment, settings};
use crate::config::{Place, SQL_NEEDS_SERVE};

/// These names are commands even where a data directory has the same name. Any other command yields to such a directory, so that a
/// new command does not change what an existing script does.
const RESERVED: [&str; 11] = [
    "add", "assign", "certs", "doctor", "help", "manual", "recover", "remove", "serve", "status", "transfer",
];

pub(crate) struct Invocation {
    pub(crate) options: Options,
    /// The command has the option `--timeout`.
    pub(crate) has_timeout: bool,
    pub(crate) config: Place,
    /// The configuration file has completed the command line.
    pub(crate) is_configured: bool,
}

/// Parses the command line, in which options may precede the command. Wrong arguments end the program with 2.
///
/// It changes the environment and the user, so no other thread may exist yet.
pub(crate) fn parse() -> Invocation {
    let mut arguments: Vec<OsString> = env::args_os().collect();
    let named = configured::take_option(&mut arguments);
    let mut command = Options::command();
    command.build();
    if let Some(at) = first_operand(&command, &arguments)
        && let Some(word) = arguments[at].to_str()
    {
        let is_command = command.find_subcommand(word).is_some();
        if is_command && (at > 1 || !RESERVED.contains(&word)) && is_cluster(word) {
            arguments[at] = format!("./{word}").into();
        } else if is_command {
            arguments[1..=at].rotate_right(1);
        } else if is_bare_word(word) && !word.contains('.') {
            exit_if_mistyped(&command, word);
        }
    }
    let name = arguments.get(1).cloned().unwrap_or_default();
    let given = if name == "run-program" {
        environment::remove_keys();
        None
    } else if name == "host-trial" {
        None
    } else {
        environment::warn_of_unknown(&command, env::vars_os(), None);
        Some(settings::normalize(&command, &mut arguments).unwrap_or_else(|refusal| refuse(&refusal, &name)))
    };
    let (config, is_service) = (Place::new(named), name == "run" || name == "serve");
    let completed = given.map_or(Ok(false), |given| {
        configured::complete(&command, &config, &given, &mut arguments)
    });
    let is_configured = completed.unwrap_or_else(|failure| {
        report_error(&failure.message);
        process::exit(if is_service { NEEDS_OPERATOR } else { 1 })
    });
    let matches = hide_variables(Options::command()).try_get_matches_from(&arguments);
    environment::pass_on_pipelining(name == "run-program");
    // The library refuses the variable, because it cannot use it. Markers cannot either.
    if name != "marker" && name != "convert" {
        environment::set(SECRET_VARIABLE.as_ref(), "");
    }
    let options = matches.and_then(|matches| Options::from_arg_matches(&matches));
    let options = options.unwrap_or_else(|error| {
        let error = single_dash(&error, &arguments).unwrap_or_else(|| with_advice(error, &name));
        if is_configured && is_service && error.use_stderr() {
            eprint!(
                "With the settings of {}:\n{}",
                config.path.display(),
                secret::redact(&error.to_string())
            );
            notify_status(&format!(
                "failed: the log names a wrong setting of {}",
                config.path.display()
            ));
            process::exit(NEEDS_OPERATOR);
        }
        exit_with(&error)
    });
    let mut known = command.find_subcommand(&name).unwrap_or(&command).get_arguments();
    Invocation {
        options,
        has_timeout: known.any(|option| option.get_long() == Some("timeout")),
        config,
        is_configured,
    }
}

/// Refuses an option in the style of sqlite3. clap reads only its first letter, and so would take `-header` for `-h`.
fn single_dash(error: &clap::Error, arguments: &[OsString]) -> Option<clap::Error> {
    let letter = match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::DisplayHelp, _) => "-h",
        (ErrorKind::DisplayVersion, _) => "-V",
        (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) if word.len() == 2 && word.starts_with('-') => {
            word.as_str()
        }
        (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) if word.starts_with("--header") => word.as_str(),
        _ => return None,
    };
    let words = arguments
        .iter()
        .filter_map(|it| it.to_str())
        .take_while(|it| *it != "--");
    let word = words
        .filter_map(|it| it.split('=').next())
        .find(|it| it.starts_with(letter))?;
    let advice = match word {
        "--header" | "--headers" => "give '.headers on' as the first statement",
        _ if word == letter || word == "-help" => return None,
        "-header" | "-headers" => {
            "give '.headers on' as the first statement, and write options with two dashes, as in --csv"
        }
        _ => "write options with two dashes; --help lists them",
    };
    let text = format!("unexpected argument {word:?}. What to do: {advice}\n");
    Some(clap::Error::raw(ErrorKind::UnknownArgument, text))
}

/// Replaces clap's tip for likely mistakes with `run` and `serve`. It would suggest passing `--join` to the program.
fn with_advice(mut error: clap::Error, command: &OsStr) -> clap::Error {
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(word))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return error;
    };
    let advice = match (command.to_str(), word.as_str()) {
        (Some("run" | "serve"), "--join") => "to join a cluster, list its members: --cluster HOST:PORT,HOST:PORT",
        (Some("run"), word) if word.starts_with("--sql") => SQL_NEEDS_SERVE,
        (Some("run"), word) if !word.starts_with('-') => "write -- before the program: dqlitepy run OPTIONS -- PROGRAM",
        _ => return error,
    };
    error.remove(ContextKind::SuggestedArg);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![advice.into()]));
    error
}

/// Keeps the values of environment variables out of `--help`, because some hold keys.
pub(super) fn hide_variables(command: Command) -> Command {
    command
        .mut_args(|argument| {
            let has_value = argument.get_action().takes_values();
            argument.hide_env_values(has_value)
        })
        .mut_subcommands(hide_variables)
}

/// Ends the program with the code of a wrong argument or, for a path, with that of a wrong setting.
fn refuse(refusal: &settings::Refusal, command: &OsStr) -> ! {
    report_error(&secret::redact(&refusal.message));
    process::exit(match refusal.kind.is_path() {
        true if command == "run" => NEEDS_OPERATOR,
        true => 1,
        false => 2,
    })
}

/// Prints clap's error or help, and ends the program. An error quotes the wrong argument, which may be a key.
fn exit_with(error: &clap::Error) -> ! {
    if error.use_stderr()
        && let Cow::Owned(redacted) = secret::redact(&error.to_string())
    {
        eprint!("{redacted}");
        process::exit(error.exit_code());
    }
    error.exit()
}

/// Refuses a first argument that is neither a command nor a cluster.
pub(crate) fn check_cluster(cluster: &str) -> Result<()> {
    if !is_bare_word(cluster) {
        return Ok(());
    }
    Err(Failure::new(format!(
        "\"{cluster}\" is not a command, an address with a port, a data directory or a file. \
         What to do: write an address as host:port; dqlitepy --help lists the commands"
    )))
}

fn is_bare_word(word: &str) -> bool {
    !word.contains([':', '/']) && !Path::new(word).exists()
}

fn is_cluster(path: &str) -> bool {
    Path::new(path).exists() && dqlitepy::directory_addresses(path).is_ok()
}

/// The index of the first argument that is neither an option nor the value of one.
fn first_operand(command: &Command, arguments: &[OsString]) -> Option<usize> {
    let mut rest = arguments.iter().map(|word| word.to_string_lossy()).enumerate().skip(1);
    while let Some((at, word)) = rest.next() {
        let Some(option) = word.strip_prefix('-') else {
            return Some(at);
        };
        let name = option.trim_start_matches('-');
        if name.is_empty() {
            return None;
        }
        // The program's own option comes first, if a command has one of the same name.
        let commands = std::iter::once(command).chain(command.get_subcommands());
        let known = commands
            .flat_map(Command::get_arguments)
            .find(|known| known.get_long() == Some(name));
        if known
            .and_then(clap::Arg::get_num_args)
            .is_some_and(|values| values.min_values() > 0)
        {
            rest.next();
        }
    }
    None
}

/// Lets clap name the commands that are similar to the word, if there are any.
fn exit_if_mistyped(command: &Command, word: &str) {
    let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
    let commands = Command::new("dqlitepy")
        .disable_help_subcommand(true)
        .subcommands(visible.cloned());
    if let Err(error) = commands.try_get_matches_from(["dqlitepy", word])
        && error.get(ContextKind::SuggestedSubcommand).is_some()
    {
        error.exit();
    }
}
