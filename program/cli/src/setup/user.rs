//! Looks up the service's user, and tries out what it may do.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use dqlitepy_base::failure::{Failure, Result};
use rustix::process::{getegid, geteuid};

/// Stands for a user that does not exist yet.
const NOBODY: u32 = 65_534;
const CAP_SYS_ADMIN: u64 = 1 << 21;

pub(super) struct User {
    pub(super) name: String,
    /// Its id and its group's, if it exists.
    pub(super) ids: Option<(u32, u32)>,
}

impl User {
    /// Takes a name or an id.
    pub(super) fn find(name: &str) -> Result<Self> {
        if name.is_empty()
            || name.starts_with('-')
            || !name.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c))
        {
            return Err(Failure::new(format!("{name:?} is no name of a user")));
        }
        let entry = Command::new("getent").args(["passwd", name]).output();
        let entry = entry.map_err(|error| Failure::new(format!("getent: {error}")))?.stdout;
        match (
            &String::from_utf8_lossy(&entry).split(':').collect::<Vec<_>>()[..],
            name.parse::<u32>().ok(),
        ) {
            ([name, _, user, group, ..], _) => Ok(Self {
                name: (*name).to_owned(),
                ids: user.parse().ok().zip(group.parse().ok()),
            }),
            (_, Some(id)) if id != geteuid().as_raw() => Err(Failure::new(format!(
                "no user has the id {id}. What to do: name one with --user"
            ))),
            (_, id) => Ok(Self {
                name: name.to_owned(),
                ids: id.map(|id| (id, getegid().as_raw())),
            }),
        }
    }

    pub(super) fn is_current(&self) -> bool {
        self.ids.is_some_and(|(id, _)| id == geteuid().as_raw())
    }

    /// Returns whether a shell command succeeds for this user. `path` is its `$1`.
    pub(super) fn passes(&self, script: &'static str, path: impl AsRef<Path>) -> bool {
        let mut command = Command::new("env");
        match self.ids {
            _ if self.is_current() => &mut command,
            Some((user, group)) => command.args([
                "setpriv",
                "--init-groups",
                &format!("--reuid={user}"),
                &format!("--regid={group}"),
            ]),
            None => command.uid(NOBODY).gid(NOBODY),
        };
        command
            .args(["sh", "-c", script, "sh"])
            .arg(path.as_ref())
            .current_dir("/");
        command.output().is_ok_and(|output| output.status.success())
    }

    /// Says what this user lacks for a mount.
    pub(super) fn lack_of_fuse(&self) -> Option<&'static str> {
        let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let bound = status
            .lines()
            .find_map(|line| u64::from_str_radix(line.strip_prefix("CapBnd:")?.trim(), 16).ok());
        if !self.passes(r#"test -c "$1" && : <> "$1""#, "/dev/fuse") {
            Some("/dev/fuse with the mode 666")
        } else if !self.passes(r#"test "$(id -u)" = 0 || test -u "$(command -v "$1")""#, "fusermount3") {
            Some("the package fuse3")
        } else {
            bound
                .is_some_and(|bound| bound & CAP_SYS_ADMIN == 0)
                .then_some("the capability SYS_ADMIN")
        }
    }
}
