//! Writes the systemd unit, and finds an installed one.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result};

use super::folders::existing_part;
use super::user::User;
use crate::config::{Place, is_same_path};

/// Returns the name of a configuration's unit, without its ending.
pub(super) fn name(config: &Place) -> Result<String> {
    Ok(match plain(config.path.file_stem().unwrap_or_default().as_ref())? {
        stem if stem.starts_with("dqlitepy") => stem.to_owned(),
        stem => format!("dqlitepy-{stem}"),
    })
}

pub(super) fn path(name: &str) -> PathBuf {
    format!("/etc/systemd/system/{name}.service").into()
}

/// Returns the unit's text if the unit runs this very configuration. One in another folder may have the same name.
pub(super) fn installed(config: &Place) -> Option<String> {
    let text = fs::read_to_string(path(&name(config).ok()?)).ok()?;
    let command = text.lines().find(|line| line.starts_with("ExecStart="))?;
    let file = command
        .split_whitespace()
        .skip_while(|word| *word != "--config")
        .nth(1)?;
    is_same_path(file, &config.path).then_some(text)
}

/// Returns the user that `init` or `join` has chosen, if this process is root and that user is not.
pub(crate) fn service_user(config: &Place) -> Result<Option<User>> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let user = match installed(config) {
        Some(text) => text
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("User="))
            .map(|it| User::find(it.trim()))
            .transpose()?,
        // In a container, the secret may belong to an id without a user.
        None => fs::metadata(config.path.with_extension("secret"))
            .ok()
            .and_then(|it| User::find(&it.uid().to_string()).ok()),
    };
    Ok(user.filter(|user| !user.is_current() && can_have_data(user, config)))
}

/// The service may have another user after all: a drop-in can override the unit, and root can use anybody's secret.
fn can_have_data(user: &User, config: &Place) -> bool {
    let Some(directory) = config.read().ok().flatten().and_then(|it| it.directory()) else {
        return true;
    };
    let existing = existing_part(directory.as_ref());
    // Root cannot look at another user's mount, and a killed `run` leaves its folder locked.
    let is_of_other = |found: fs::Metadata| user.ids.is_some_and(|(id, _)| id != found.uid());
    !existing.metadata().is_ok_and(is_of_other) || user.passes(r#"test -w "$1""#, existing)
}

/// Refuses a path that would need quotes in a unit or a shell.
pub(super) fn plain(path: &Path) -> Result<&str> {
    let is_plain = |text: &&str| text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-+".contains(c));
    path.to_str().filter(is_plain).ok_or_else(|| {
        Failure::new(format!(
            "{} cannot stand in a service's command. What to do: use a path of letters, digits and /._-",
            path.display()
        ))
    })
}

/// It has neither `StateDirectory`, which fails on a dead mount, nor `NoNewPrivileges`, under which `fusermount3` fails.
pub(super) fn text(command: &str, variables: &str, user: &User, has_program: bool) -> String {
    let name = &user.name;
    // Rootless Podman needs the user's runtime directory.
    let lingering = user
        .ids
        .filter(|_| Path::new("/var/lib/systemd/linger").join(name).exists());
    let manager = lingering
        .map(|(id, _)| format!(" user@{id}.service"))
        .unwrap_or_default();
    // `run` raises its own limit, and leaves that of its program.
    let limit = if has_program { "" } else { "LimitNOFILE=8192\n" };
    format!(
        "\
[Unit]
Description=dqlitepy, replicated SQLite
Documentation=man:dqlitepy(1)
Wants=network-online.target{manager}
After=network-online.target remote-fs.target{manager}
# A fault at boot may pass, so the restarts never end.
StartLimitIntervalSec=0

[Service]
Type=notify
User={name}
EnvironmentFile=-{variables}
ExecStart={command}
# No ExecReload: settings need a restart, and HUP ends a program that has no handler for it.
# Only dqlitepy gets TERM, so the node outlasts the program.
KillMode=mixed
# A waiting host stays for the active one, and then hands over. `run` extends this by its --stop-timeout.
TimeoutStopSec=150
WatchdogSec=120
Restart=on-failure
RestartSec=2
RestartPreventExitStatus=78
SuccessExitStatus=143
{limit}
[Install]
WantedBy=multi-user.target
"
    )
}
