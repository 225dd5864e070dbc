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

/// Rewrites the arguments and the environment. `root` has been built.
pub(super) fn normalize(root: &Command, arguments: &mut [OsString]) -> Result<(), Refusal> {
    let (command, given) = normalize_arguments(root, arguments)?;
    if given
        .iter()
        .any(|option| ["help", "version"].contains(&option.get_id().as_str()))
    {
        return Ok(());
    }
    // A variable that an argument overrides may have any value.
    let options = command.get_arguments().filter(|option| !given.contains(option));
    let of_options = options.filter_map(|option| Some((option.get_env()?, Kind::of(option))));
    let others = environment::WITHOUT_OPTION.map(|(name, kind)| (OsStr::new(name), kind));
    for (name, kind) in of_options.chain(others) {
        if let Ok(written) = env::var(name) {
            environment::set(name, &read(&name.to_string_lossy(), kind, Origin::Variable, &written)?);
        }
    }
    Ok(())
}

/// Returns the command that the arguments select, and the options that they give. Wrong arguments are left to clap.
fn normalize_arguments<'a>(
    mut command: &'a Command,
    arguments: &mut [OsString],
) -> Result<(&'a Command, Vec<&'a Arg>), Refusal> {
    let (mut given, mut operands, mut awaited) = (Vec::new(), 0, None);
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
            continue;
        } else {
            operands += 1;
            (command.get_positionals().take(operands).last(), Some(&*word))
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
    Ok((command, given))
}

fn read(name: &str, kind: Kind, origin: Origin, written: &str) -> Result<String, Refusal> {
    values::read(kind, origin, written).map_err(|reason| Refusal {
        kind,
        message: format!("{name}: {reason}"),
    })
}
