//! Chooses the data directory, the variables and the user for the program of `run --attach`.

use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::warn;
use dqlitepy_folder::{Record, data_directory};
use rustix::process::geteuid;

use super::as_service;
use crate::config::{Place, is_same_path};
use crate::setup::{User, service_user};
use crate::variables::is_secret;

/// These programs need root, to choose the user themselves.
const CHANGE_USER: &str = "runuser setpriv su sudo doas gosu su-exec chpst setuidgid s6-setuidgid systemd-run docker";

pub(super) fn complete(place: &Place, arguments: &mut [OsString]) -> Result<()> {
    let named = as_service::value_of(arguments, "attach");
    let record = named
        .as_ref()
        .and_then(|it| Record::read(&data_directory(it.as_ref())).ok());
    // A directory of another `run` must work beside a damaged default file.
    let read = place.read().or_else(|failure| {
        if named.is_some() && !place.is_named {
            Ok(None)
        } else {
            Err(failure)
        }
    })?;
    let mut settings = read.unwrap_or_default();
    let variables = as_service::read_variables(place, &mut settings);
    let directory = settings.directory().filter(|dir| match (&named, &record) {
        (None, _) => true,
        (_, Some(record)) => is_same_path(&record.directory, dir),
        (Some(named), None) => {
            let is_state = is_same_path(Path::new(named).join("node"), dir);
            is_state || is_same_path(named, dir) || settings.get("databases").is_some_and(|it| is_same_path(named, it))
        }
    });
    if place.is_named && directory.is_none() {
        return Err(Failure::new(
            "--attach and --config do not name the same data directory. What to do: give only one of the two paths",
        ));
    }
    let is_configured = directory.is_some() && (place.is_named || record.is_none());
    if let Some(directory) = &directory
        && !as_service::set_value(arguments, "attach", directory)
        && let Some(flag) = arguments.iter_mut().find(|word| *word == "--attach")
    {
        *flag = format!("--attach={directory}").into();
    }

    // Existing jobs name the directory, and may have `runuser` behind `flock`, `nice` or `sh -c`.
    let program = arguments.iter().skip_while(|word| *word != "--").skip(1);
    let needs_root = program
        .take(if is_configured { 1 } else { usize::MAX })
        .any(|it| changes_user(it));
    let user = match &record {
        _ if needs_root => None,
        // Where root can use the folder, existing jobs rely on staying root.
        Some(record) if shuts_root_out(record) => Some(User::find(&record.user.to_string())?),
        _ if is_configured => service_user(place)?,
        _ => None,
    };
    user.as_ref().map(as_service::become_user).transpose()?;
    match variables {
        Ok(variables) if directory.is_some() => {
            variables.warn_of_ignored(&place.path.with_extension("env"));
            as_service::export(&variables, |name, value| {
                let is_of_node = name.starts_with("DQLITEPY_TLS_") || name.starts_with("DQLITEPY_BACKUP_");
                !is_of_node
                    && !is_secret(name, value)
                    && (user.is_some() || is_configured || !as_service::is_of_login(name))
            });
        }
        Err(failure) if is_configured => warn(&format!(
            "Warning: the program lacks the service's variables: {failure}"
        )),
        _ => {}
    }
    Ok(())
}

fn changes_user(argument: &OsStr) -> bool {
    let text = argument.to_string_lossy();
    text.split(|c: char| c.is_whitespace() || ";&|(".contains(c))
        .any(|word| CHANGE_USER.split(' ').any(|name| Path::new(word).ends_with(name)))
}

/// The kernel admits only its own user to an ordinary user's mount.
fn shuts_root_out(record: &Record) -> bool {
    // The record's user is believed only if that user owns the directory.
    geteuid().is_root()
        && record.user != 0
        && record.directory.metadata().is_ok_and(|it| it.uid() == record.user)
        && record
            .folder
            .read_dir()
            .is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
}
