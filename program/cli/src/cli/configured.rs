//! Adds to a command line what it leaves to the configuration file.

use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::{Arg, Command};
use dqlitepy_backup::store::has_other_keys;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::warn;
use dqlitepy_connect::Marker;

use super::settings::Given;
use super::values::{self, Kind, Origin};
use super::{as_service, attached, environment};
use crate::config::{Place, Settings, is_same_path, key_of, refuse_sql};
use crate::setup::service_user;
use crate::variables::{Variables, is_of_store};

/// Removes `--config FILE`, which may stand anywhere before the program, and returns the file.
pub(super) fn take_option(arguments: &mut Vec<OsString>) -> Option<PathBuf> {
    let mut words = arguments.iter().take_while(|word| *word != "--");
    let at = words.position(|word| word.to_string_lossy().split('=').next() == Some("--config"))?;
    let (path, last) = match arguments[at].to_str()?.split_once('=') {
        Some((_, path)) => (dqlitepy_common::setting::with_home(path).into(), at),
        None => (arguments.get(at + 1)?.into(), at + 1),
    };
    arguments.drain(at..=last);
    take_option(arguments).or(Some(path))
}

/// Returns whether the file was used.
pub(super) fn complete(
    root: &Command,
    place: &Place,
    given: &Given<'_>,
    arguments: &mut Vec<OsString>,
) -> Result<bool> {
    let name = given.command.get_name();
    // These read or write the file themselves.
    if ["init", "join", "invite", "uninit", "secret"].contains(&name) || given.has("help") || given.has("version") {
        return Ok(false);
    }
    if given.has("attach") {
        return attached::complete(place, arguments).map(|()| false);
    }
    if name == "run" {
        let has_value =
            |name: &str| env::var(name).is_ok_and(|it| !dqlitepy_common::setting::unwrapped(&it).is_empty());
        refuse_sql(&Settings::default(), has_value)?;
    }
    let has_no_use = ["marker", "convert"].contains(&name);
    if has_no_use && place.is_named {
        return Err(Failure::new("this command takes no --config"));
    }
    let missing = missing_operands(place, given);
    let is_needed = match name {
        "run" | "serve" => !["databases", "dir", "directory", "cluster"]
            .iter()
            .any(|key| given.has(key)),
        "token" => !given.has("tls-secret") && !given.has("certs"),
        "certs" if given.has("tls-secret") => false,
        // Without members and an authority, only a secret can sign.
        "certs" => matches!(&given.operands[..], [dir] if !Path::new(dir).join("ca.crt").exists()),
        _ => !missing.is_empty(),
    };
    // The unit has chosen the user and the variables then.
    let is_unit = env::var_os("NOTIFY_SOCKET").is_some() && given.has("service");
    if has_no_use || !(is_needed || place.is_named) {
        if name == "run" && !is_unit && names_the_folder(place, arguments) {
            take_user(place, arguments)?;
        }
        return Ok(false);
    }
    let Some(mut settings) = place.read()? else {
        return Ok(false);
    };
    let has_node = ["run", "serve"].contains(&name) || arguments.get(1).is_some_and(|it| it == "folder");
    let variables = match is_unit {
        true => Variables::default(),
        false => read_variables(place, &mut settings, given, missing.contains(&"backup"))?,
    };
    let file = place.path.with_extension("env");
    variables.warn_of_ignored(&file);
    let assigned = variables.values.iter().map(|(name, value)| (name.into(), value.into()));
    environment::warn_of_unknown(root, assigned, Some(&file));
    if name == "run" {
        refuse_sql(&settings, |_| false).map_err(|it| Failure::new(format!("{}: {it}", place.path.display())))?;
    }
    let checked_store = as_service::value_of(arguments, "backup").filter(|_| ["status", "recover"].contains(&name));
    let is_named = |store: String| {
        given
            .operands
            .iter()
            .chain(&checked_store)
            .any(|it| is_same_path(it, &store))
    };
    // The store may have writes that only the lost members had. Named directories may belong to another cluster.
    let recovers_host = name == "recover" && missing.contains(&"dir") && !given.has("backup");
    let uses_store = missing.contains(&"backup") || recovers_host || settings.get("backup").is_some_and(is_named);
    let mut added = Vec::new();
    if let Some(store) = settings.get("backup").filter(|_| recovers_host) {
        added.push(format!(
            "--configured-backup={}",
            checked(place, "backup", Kind::Store, &store)?
        ));
    }
    for key in missing {
        let value = match key {
            "cluster" => settings.cluster(),
            "dir" => settings.directory(),
            _ => settings.get(key),
        };
        let value = value.ok_or_else(|| {
            Failure::new(format!(
                "neither the command nor {} names the {key}",
                place.path.display()
            ))
        })?;
        let kind = if key == "cluster" { Kind::Cluster } else { Kind::Store };
        added.push(checked(place, key, kind, &value)?);
    }
    added.extend(options(place, &settings, given)?);
    if uses_store {
        added.extend(keys_of_store(&settings, given));
    }
    if name == "run" && !arguments.iter().any(|word| word == "--") {
        arguments.push("--".into());
        arguments.extend(settings.all("program").into_iter().map(Into::into));
    }
    let at = given.depth + 1;
    arguments.splice(at..at, added.into_iter().map(Into::into));
    if has_node && !is_unit {
        take_user(place, arguments)?;
    }
    // Another store has other keys, and perhaps another endpoint. The caller's own keys may have more rights than the service's.
    as_service::export(&variables, |name, _| {
        has_node
            || if is_of_store(name) {
                uses_store && !has_other_keys(name)
            } else {
                name.starts_with("DQLITEPY_")
            }
    });
    Ok(true)
}

fn read_variables(place: &Place, settings: &mut Settings, given: &Given<'_>, needs_store: bool) -> Result<Variables> {
    as_service::read_variables(place, settings).or_else(|failure| {
        let name = given.command.get_name();
        // Without them, the program may use another database. A service manager may have set them itself.
        if name == "run" && !given.has("service") && env::var_os("INVOCATION_ID").is_none() {
            return Err(Failure::new(format!(
                "the program needs the service's variables, which root can pass on to it: {failure}"
            )));
        }
        if needs_store || ["run", "serve"].contains(&name) {
            warn(&format!("Warning: the service's variables are not read: {failure}"));
        }
        Ok(Variables::default())
    })
}

fn names_the_folder(place: &Place, arguments: &[OsString]) -> bool {
    let configured = place.read().ok().flatten().and_then(|it| it.get("databases"));
    (configured.zip(as_service::value_of(arguments, "databases"))).is_some_and(|(one, other)| is_same_path(one, other))
}

/// Files of root in the folder or the data directory would break the service.
fn take_user(place: &Place, arguments: &mut [OsString]) -> Result<()> {
    service_user(place)?.map_or(Ok(()), |user| as_service::become_user_with_keys(&user, arguments))
}

/// Returns the options with which a command encrypts and decrypts the service's store as the service does.
fn keys_of_store(settings: &Settings, given: &Given<'_>) -> Vec<String> {
    if given.has("create") {
        return Vec::new();
    }
    let writes = given.command.get_name() == "backup" && !given.has("list") && !given.has("verify");
    let (option, mut keys) = match writes {
        true => (
            "recipient",
            settings
                .all("backup-recipient")
                .iter()
                .flat_map(|it| it.split(','))
                .map(str::to_owned)
                .collect(),
        ),
        false => ("identity", settings.all("restore-identity")),
    };
    // The file may have been taken away after the first start.
    keys.retain(|key| !key.starts_with('/') || std::fs::File::open(key).is_ok());
    let applies = !given.has(option) && given.command.get_arguments().any(|it| key_of(it) == option);
    keys.iter()
        .filter(|_| applies)
        .map(|key| format!("--{option}={key}"))
        .collect()
}

/// Returns the keys for the leading operands that are left out.
fn missing_operands(place: &Place, given: &Given<'_>) -> Vec<&'static str> {
    let (command, count) = (given.command, given.operands.len());
    let required = command.get_positionals().filter(|it| it.is_required_set()).count();
    let names_cluster = || given.operands.first().is_some_and(|first| is_cluster(first));
    let takes_only_store = ["list", "verify", "create", "output"].iter().any(|key| given.has(key));
    let (is_missing, keys): (bool, &[&str]) = match command.get_name() {
        "dqlitepy" => (
            given.operands.first().is_some_and(|first| is_database(first)),
            &["cluster"],
        ),
        "certs" | "run" => (false, &[]),
        "serve" => (!given.has("directory"), &["dir"]),
        "diff" => (count == 0, &["backup"]),
        "backup" | "restore" if takes_only_store => (count == 0, &["backup"]),
        "undo" if given.has("saved") => (count == 0, &["cluster"]),
        "restore" | "undo" if count == 0 => (true, &["cluster", "backup"]),
        "backup" | "restore" | "undo" => (count == 1 && !names_cluster(), &["cluster"]),
        "transfer" if count == 1 && !given.has("to") => (is_member(place, &given.operands[0]), &["cluster"]),
        "add" | "remove" | "assign" | "activate" => (count < required, &["cluster"]),
        _ => match command.get_positionals().next().map(Kind::of) {
            Some(Kind::Cluster) => (count < required && !names_cluster(), &["cluster"]),
            Some(Kind::Folder) => (count < required && !names_cluster(), &["dir"]),
            _ => (false, &[]),
        },
    };
    if is_missing { keys.to_vec() } else { Vec::new() }
}

/// Without `--config`, the address in `transfer ADDRESS` is the cluster, as it is on a host without a file.
fn is_member(place: &Place, word: &str) -> bool {
    !Path::new(word).exists() && (word.parse::<u64>().is_ok() || place.is_named && !word.contains(','))
}

/// Whatever may be a mistyped cluster stays one, so that its error says so.
fn is_database(word: &str) -> bool {
    let is_file_of_members = || Path::new(word).is_file() && dqlitepy::directory_addresses(word).is_ok();
    !(word.contains(':')
        || word.starts_with(['/', '.'])
        || Path::new(word).is_dir()
        || is_cluster(word)
        || is_file_of_members())
}

fn is_cluster(word: &str) -> bool {
    let has_port = |part: &str| {
        part.trim()
            .rsplit_once(':')
            .is_some_and(|(_, port)| port.parse::<u16>().is_ok())
    };
    let directory = dqlitepy_folder::data_directory(Path::new(word));
    word.split(',').any(has_port)
        || word.ends_with(".yaml")
        || Marker::read(word).is_some()
        || directory.is_dir()
            && ["info.yaml", "cluster.yaml"]
                .iter()
                .any(|it| directory.join(it).try_exists().unwrap_or(true))
}

/// Returns the options of the file that neither an argument nor a variable overrides.
fn options(place: &Place, settings: &Settings, given: &Given<'_>) -> Result<Vec<String>> {
    let (command, name) = (given.command, given.command.get_name());
    let applies = |key: &str| match (name, key) {
        (_, "program") | ("serve" | "export", "dir") => false,
        ("run" | "serve" | "export", _) | ("token", "tls-secret") => true,
        (_, "tls-secret") => !given.has("cert") && env::var_os("DQLITEPY_TLS_CERT").is_none(),
        _ => false,
    };
    let excludes = |one: &Arg, other: &Arg| command.get_arg_conflicts_with(one).contains(&other);
    let mut added = Vec::new();
    for key in settings.0.keys().filter(|key| applies(key) && !given.has(key)) {
        let Some(option) = command.get_arguments().find(|option| key_of(option) == key) else {
            if name == "serve" && !settings.has("program") {
                return Err(Failure::new(format!(
                    "{}: the key {key} needs a program and `dqlitepy run`",
                    place.path.display()
                )));
            }
            continue;
        };
        if given
            .options
            .iter()
            .any(|other| excludes(option, other) || excludes(other, option))
        {
            continue;
        }
        for value in settings.all(key) {
            added.push(match option.get_action().takes_values() {
                true => format!("--{key}={}", checked(place, key, Kind::of(option), &value)?),
                false => format!("--{key}"),
            });
        }
    }
    if name == "run" && settings.mount() == Some(false) && !given.has("mount") && !given.has("no-mount") {
        added.push("--no-mount".to_owned());
    }
    if name == "serve" && settings.has("program") {
        warn("Note: `serve` runs only the node of the configuration. `dqlitepy run` also starts its program.");
    }
    Ok(added)
}

fn checked(place: &Place, key: &str, kind: Kind, value: &str) -> Result<String> {
    values::read(kind, Origin::Argument, value)
        .map_err(|reason| Failure::new(format!("{}: {key}: {reason}", place.path.display())))
}
