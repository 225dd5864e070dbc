//! Applies the rules of `values` to every argument and variable of a command.

use std::env;
use std::ffi::{OsStr, OsString};

use clap::{Arg, Command};

use super::environment;
use super::values::{self, Kind, Origin};

pub(super) struct Refusal {
    pub(super) kind: Kind,
    pub(super) message: String,
}

/// The command that the arguments select, and what they give it.
pub(super) struct Given<'a> {
    pub(super) command: &'a Command,
    /// The number of words that name the command.
    pub(super) depth: usize,
    pub(super) options: Vec<&'a Arg>,
    pub(super) operands: Vec<String>,
}

impl Given<'_> {
    /// Returns whether an argument or a variable sets the option.
    pub(super) fn has(&self, key: &str) -> bool {
        let mut named = self
            .command
            .get_arguments()
            .filter(|option| crate::config::key_of(option) == key);
        named.any(|option| self.options.contains(&option) || option.get_env().and_then(env::var_os).is_some())
    }
}

/// Rewrites the arguments and the environment. `root` has been built.
pub(super) fn normalize<'a>(root: &'a Command, arguments: &mut [OsString]) -> Result<Given<'a>, Refusal> {
    let given = normalize_arguments(root, arguments)?;
    if given.has("help") || given.has("version") {
        return Ok(given);
    }
    // A variable that an argument overrides may have any value.
    let options = given
        .command
        .get_arguments()
        .filter(|option| !given.options.contains(option));
    let of_options = options.filter_map(|option| Some((option.get_env()?, Kind::of(option))));
    let others = environment::WITHOUT_OPTION.map(|(name, kind)| (OsStr::new(name), kind));
    for (name, kind) in of_options.chain(others) {
        if let Ok(written) = env::var(name) {
            environment::set(name, &read(&name.to_string_lossy(), kind, Origin::Variable, &written)?);
        }
    }
    Ok(given)
}

/// Wrong arguments are left to clap.
fn normalize_arguments<'a>(mut command: &'a Command, arguments: &mut [OsString]) -> Result<Given<'a>, Refusal> {
    let (mut given, mut operands, mut awaited, mut depth) = (Vec::new(), Vec::new(), None, 0);
    for argument in arguments.iter_mut().skip(1).take_while(|word| *word != "--") {
        let word = argument.to_string_lossy().into_owned();
        let (option, value) = if word.starts_with('-') && word != "-" {
            let (flag, value) = word
                .split_once('=')
                .map_or((&*word, None), |(flag, value)| (flag, Some(value)));
            let long = if flag == "-h" {
                "help"
            } else {
                flag.trim_start_matches('-')
            };
            let option = command.get_arguments().find(|option| option.get_long() == Some(long));
            awaited = option.filter(|option| value.is_none() && option.get_action().takes_values());
            (option, value)
        } else if let Some(option) = awaited.take() {
            (Some(option), Some(&*word))
        } else if let Some(subcommand) = command.find_subcommand(&word).filter(|_| given.is_empty()) {
            command = subcommand;
            depth += 1;
            continue;
        } else {
            operands.push(dqlitepy_common::setting::unwrapped(&word).to_owned());
            (command.get_positionals().take(operands.len()).last(), Some(&*word))
        };
        given.extend(option);
        if let (Some(option), Some(value), Some(_)) = (option, value, argument.to_str()) {
            let name = option
                .get_long()
                .map_or_else(|| option.to_string(), |long| format!("--{long}"));
            let meant = read(
                name.trim_matches(['<', '>', '[', ']', '.']),
                Kind::of(option),
                Origin::Argument,
                value,
            )?;
            *argument = format!("{}{meant}", &word[..word.len() - value.len()]).into();
        }
    }
    Ok(Given {
        command,
        depth,
        options: given,
        operands,
    })
}

fn read(name: &str, kind: Kind, origin: Origin, written: &str) -> Result<String, Refusal> {
    values::read(kind, origin, written).map_err(|reason| Refusal {
        kind,
        message: format!("{name}: {reason}"),
    })
}
