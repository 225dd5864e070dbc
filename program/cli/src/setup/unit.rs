//! Writes the systemd unit.

use std::path::Path;

use dqlitepy_base::failure::{Failure, Result};

use super::user::User;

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
ExecReload=/bin/sh -c 'kill -HUP $MAINPID'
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
