//! Gives a command what systemd gives the host's service: the variables of its environment file, and its user.

use std::env;
use std::ffi::OsString;
use std::fs::File;
use std::path::Path;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_connect::SECRET_VARIABLE;
use rustix::fs::{Access, access};

use super::environment;
use super::values::{self, Kind, Origin};
use crate::config::{self, Place, Settings, key_of};
use crate::setup::User;
use crate::variables::Variables;

/// Every login sets these, so they are no choice of the caller.
const OF_LOGIN: [&str; 7] = ["HOME", "USER", "LOGNAME", "SHELL", "PATH", "LANG", "XDG_RUNTIME_DIR"];

/// Puts the variables that stand for options into `settings`, and returns the others.
pub(super) fn read_variables(place: &Place, settings: &mut Settings) -> Result<Variables> {
    let path = place.path.with_extension("env");
    if let Ok(found) = path.metadata() {
        config::check_writers(&path, &found)?;
    }
    let mut variables = Variables::read(&path)?;
    let meant = |name: &str, kind, value: &str| {
        values::read(kind, Origin::Variable, value)
            .map_err(|reason| Failure::new(format!("{}: {name}: {reason}", path.display())))
    };
    for option in config::options() {
        let name = option.get_env().unwrap_or_default().to_string_lossy();
        let Some(value) = variables.values.remove(&*name) else {
            continue;
        };
        match meant(&name, Kind::of(&option), &value)? {
            value if value.is_empty() => {}
            value if option.get_action().takes_values() => settings.set(key_of(&option), value),
            value => settings.set(key_of(&option), dqlitepy_common::setting::switch(&value) == Some(true)),
        }
    }
    for (name, kind) in environment::WITHOUT_OPTION {
        if let Some(value) = variables.values.get_mut(name) {
            *value = meant(name, kind, value)?;
        }
    }
    Ok(variables)
}

/// Sets the wanted variables, unless the caller has chosen a value.
pub(super) fn export(variables: &Variables, is_wanted: impl Fn(&str, &str) -> bool) {
    // The twin of a store's variable would take precedence over the caller's ordinary one.
    let is_set = |name: &str| {
        [name, name.trim_start_matches("DQLITEPY_BACKUP_")]
            .iter()
            .any(|it| env::var_os(it).is_some())
    };
    let applies = |(name, value): &(&String, &String)| is_wanted(name, value) && (is_of_login(name) || !is_set(name));
    let chosen: Vec<_> = variables.values.iter().filter(applies).collect();
    for (name, value) in chosen {
        environment::replace(name.as_ref(), Some(value));
    }
}

pub(super) fn is_of_login(name: &str) -> bool {
    OF_LOGIN.contains(&name)
}

/// Gives up root for good. Open descriptors stay, such as those of the shell's redirections.
pub(super) fn become_user(user: &User) -> Result<()> {
    user.assume()?;
    let runtime = user
        .ids
        .map(|(id, _)| format!("/run/user/{id}"))
        .filter(|it| Path::new(it).is_dir());
    let runtime = runtime.unwrap_or_default();
    for (name, value) in [
        ("HOME", &user.home),
        ("USER", &user.name),
        ("LOGNAME", &user.name),
        ("XDG_RUNTIME_DIR", &runtime),
    ] {
        environment::set(name.as_ref(), value);
    }
    Ok(())
}

/// Calls `become_user` for a command with a node. A file of keys that only root can read is replaced by its content.
pub(super) fn become_user_with_keys(user: &User, arguments: &mut [OsString]) -> Result<()> {
    let inputs = [
        ("tls-secret", SECRET_VARIABLE),
        ("restore-identity", "DQLITEPY_RESTORE_IDENTITY"),
    ];
    let contents = inputs.map(|(key, variable)| {
        let path = value_of(arguments, key).or_else(|| env::var(variable).ok())?;
        let text = config::read_text(path.as_ref())
            .ok()
            .filter(|it| !it.contains('\0') && !it.is_empty())?;
        Some((key, variable, path, text))
    });
    become_user(user)?;
    for (key, variable, path, text) in contents.into_iter().flatten() {
        if File::open(path).is_err() && !set_value(arguments, key, &text) {
            environment::set(variable.as_ref(), &text);
        }
    }
    // Many programs fail in a directory that they cannot read, such as /root. The service starts in /.
    if access(".", Access::EXEC_OK).is_err() {
        for key in config::PATHS {
            let is_relative = |it: &String| !it.starts_with('/') && !it.contains("://");
            if !inputs.iter().any(|(input, _)| *input == key)
                && value_of(arguments, key).is_some_and(|it| is_relative(&it))
            {
                return Err(Failure::new(format!(
                    "--{key} has a relative path, and the service's user {} cannot enter this directory. What to do: give the \
                     whole path of a place that this user can reach",
                    user.name
                )));
            }
        }
        env::set_current_dir("/").map_err(|error| Failure::new(format!("entering /: {error}")))?;
    }
    Ok(())
}

/// Returns the index of the argument with an option's value, and the text before the value in that argument.
fn locate(arguments: &[OsString], key: &str) -> Option<(usize, String)> {
    let (flag, own) = (format!("--{key}"), arguments.split(|word| word == "--").next()?);
    let at = own
        .iter()
        .position(|word| word.to_string_lossy().split('=').next() == Some(&flag))?;
    match own[at] == *flag {
        true => own.get(at + 1).map(|_| (at + 1, String::new())),
        false => Some((at, flag + "=")),
    }
}

pub(super) fn value_of(arguments: &[OsString], key: &str) -> Option<String> {
    let (at, prefix) = locate(arguments, key)?;
    Some(arguments[at].to_str()?.strip_prefix(&prefix)?.to_owned())
}

/// Returns false if the arguments have no value for the option.
pub(super) fn set_value(arguments: &mut [OsString], key: &str, value: &str) -> bool {
    let Some((at, prefix)) = locate(arguments, key) else {
        return false;
    };
    arguments[at] = (prefix + value).into();
    true
}
