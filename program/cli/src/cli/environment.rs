//! Prepares the environment variables for clap, the library and child processes, and warns of unknown ones.
//!
//! These functions change the environment, so they run before the program starts a thread.

use std::collections::BTreeSet;
use std::env;
use std::ffi::{OsStr, OsString};
use std::path::Path;

use clap::Command;
use dqlitepy_base::terminal::warn;
use dqlitepy_connect::SECRET_VARIABLE;

use super::values::{Kind, SECONDS};

const PREFIX: &str = "DQLITEPY_";
const PIPELINED: &str = "DQLITEPY_PIPELINED_COMMITS";

/// The variables that no option stands for.
pub(super) const WITHOUT_OPTION: [(&str, Kind); 18] = [
    (crate::config::VARIABLE, Kind::File),
    ("DQLITEPY_ASSERT", Kind::Word),
    ("DQLITEPY_METADATA_SERVICE", Kind::Word),
    ("DQLITEPY_PACKED_LOG", Kind::Word),
    (PIPELINED, Kind::Word),
    ("DQLITEPY_READ_MODE", Kind::Word),
    ("DQLITEPY_REPLAY", Kind::Word),
    ("DQLITEPY_RUN_PARTS", Kind::Folder),
    ("DQLITEPY_SCRUB_SECONDS", SECONDS),
    ("DQLITEPY_SHARED", Kind::Word),
    ("DQLITEPY_STORAGE", Kind::Word),
    ("DQLITEPY_TLS_ADMIN_CA", Kind::File),
    ("DQLITEPY_TLS_CA", Kind::File),
    ("DQLITEPY_TLS_CERT", Kind::File),
    ("DQLITEPY_TLS_CLIENT_CA", Kind::File),
    ("DQLITEPY_TLS_KEY", Kind::File),
    ("DQLITEPY_TLS_PLAIN", Kind::Word),
    ("DQLITEPY_TLS_READER_CA", Kind::File),
];

/// Further variables, without the prefix: of the pager, of extensions, of `run`'s program, of the bindings, of builds and of tests.
const OTHERS: &str = "PAGER RUN_FOLDER RUN_SOCKET RUN_EXTENSION RUN_ATTACHED RUN_MOUNT LIBRARY STATIC_LIBRARY NO_PKG_CONFIG PREBUILT \
    PREBUILT_SHELL PREBUILT_STATIC RUSTC WITHOUT PROGRAM EARLIER_PROGRAM SANITIZED UNSHARED DJANGO_SUITE STORE_SEEDS \
    BACKUP_SEED BACKUP_SEEDS BACKUP_ROUNDS RUN_LEASE NODE_EXTENSIONS READER_EXTENSIONS OPTIMIZE RUN_PIPELINED";

/// Sets a variable, or removes it if the value is empty, because templates write empty values for missing ones.
pub(super) fn set(name: &OsStr, value: &str) {
    replace(name, Some(value).filter(|it| !it.is_empty()));
}

#[expect(unsafe_code, reason = "the library and clap read the environment themselves")]
pub(super) fn replace(name: &OsStr, value: Option<&str>) {
    // SAFETY: only `invocation::parse` leads here, which `main` calls first. No other thread exists that could read the environment.
    unsafe {
        match value {
            None => env::remove_var(name),
            Some(value) => env::set_var(name, value),
        }
    }
}

/// Hides the variable from this program's own sessions, and gives it back to the program of `run`.
pub(super) fn pass_on_pipelining(is_users_program: bool) {
    const HIDDEN: &str = "DQLITEPY_RUN_PIPELINED";
    let (from, to) = if is_users_program {
        (HIDDEN, PIPELINED)
    } else {
        (PIPELINED, HIDDEN)
    };
    if let Ok(value) = env::var(from) {
        set(to.as_ref(), &value);
        set(from.as_ref(), "");
    }
}

/// Removes the variables that the program of `run` must not inherit.
pub(super) fn remove_keys() {
    let keys = [
        SECRET_VARIABLE,
        "DQLITEPY_RESTORE_IDENTITY",
        "WATCHDOG_USEC",
        "WATCHDOG_PID",
    ];
    let stores = ["AWS", "GOOGLE", "AZURE"].map(|store| format!("DQLITEPY_BACKUP_{store}"));
    for (name, _) in env::vars_os() {
        let text = name.to_string_lossy();
        if keys.contains(&&*text) || stores.iter().any(|prefix| text.starts_with(prefix)) {
            set(&name, "");
        }
    }
}

/// Warns of each variable that looks like one of ours and is none, because a typo would silently turn off a backup or TLS.
pub(super) fn warn_of_unknown(
    command: &Command,
    variables: impl Iterator<Item = (OsString, OsString)>,
    file: Option<&Path>,
) {
    let mut known: BTreeSet<String> = WITHOUT_OPTION.iter().map(|(name, _)| (*name).to_owned()).collect();
    known.extend(dqlitepy_backup::store::own_variables());
    add_variables(command, &mut known);
    let place = file.map(|file| format!(" in {}", file.display())).unwrap_or_default();
    for (name, value) in variables {
        let name = name.to_string_lossy();
        let capitals = name.to_ascii_uppercase();
        let has_similar_prefix = capitals
            .split('_')
            .next()
            .is_some_and(|word| strsim::osa_distance(word, "DQLITEPY") <= 2);
        let has_prefix = capitals
            .split(|c: char| !c.is_ascii_graphic())
            .any(|word| word.starts_with(PREFIX));
        if !(has_prefix || has_similar_prefix)
            || value.is_empty()
            || known.contains(&*name)
            || is_of_others(&name, &value)
        {
            continue;
        }
        let distances = known
            .iter()
            .map(|known| (strsim::osa_distance(&capitals, known), known));
        if let Some((distance, nearest)) = distances.min()
            && (has_prefix || distance <= 2)
        {
            // DQLITEPY_BACKUP_URL is closer to DQLITEPY_BACKUP than its letters suggest.
            let shorter = known.iter().rfind(|known| distance > 2 && capitals.contains(*known));
            let (name, nearest) = (name.escape_debug(), shorter.unwrap_or(nearest));
            warn(&format!(
                "Warning: the variable \"{name}\"{place} is unknown and has no effect. The nearest one is {nearest}."
            ));
        }
    }
}

fn add_variables(command: &Command, known: &mut BTreeSet<String>) {
    let variables = command.get_arguments().filter_map(clap::Arg::get_env);
    known.extend(variables.map(|name| name.to_string_lossy().into_owned()));
    command
        .get_subcommands()
        .for_each(|command| add_variables(command, known));
}

fn is_of_others(name: &str, value: &OsStr) -> bool {
    // Kubernetes sets these for a Service whose name begins with dqlitepy.
    let is_service_link = ["_SERVICE_HOST", "_SERVICE_PORT", "_TCP"]
        .iter()
        .any(|part| name.contains(part))
        || (name.ends_with("_PORT") && value.as_encoded_bytes().starts_with(b"tcp://"));
    let is_listed = |rest: &str| rest.starts_with("TEST_") || OTHERS.split_whitespace().any(|other| other == rest);
    is_service_link || name.strip_prefix(PREFIX).is_some_and(is_listed)
}
