//! Looks up the service's user, and acts as that user.

use std::ffi::CString;
use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use dqlitepy_base::failure::{Failure, Result};
use rustix::process::{getegid, geteuid};

/// Stands for a user that does not exist yet.
pub(super) const NOBODY: u32 = 65_534;

pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) home: String,
    /// Its id and its group's, if it exists.
    pub(crate) ids: Option<(u32, u32)>,
}

impl User {
    /// Takes a name or an id.
    pub(crate) fn find(name: &str) -> Result<Self> {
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
            ([name, _, user, group, _, home, ..], _) => Ok(Self {
                home: (*home).to_owned(),
                name: (*name).to_owned(),
                ids: user.parse().ok().zip(group.parse().ok()),
            }),
            (_, Some(id)) if id != geteuid().as_raw() => Err(Failure::new(format!(
                "no user has the id {id}. What to do: name one with --user"
            ))),
            (_, id) => Ok(Self {
                name: name.to_owned(),
                home: String::new(),
                ids: id.map(|id| (id, getegid().as_raw())),
            }),
        }
    }

    pub(super) fn is_current(&self) -> bool {
        self.ids.is_some_and(|(id, _)| id == geteuid().as_raw())
    }

    /// Returns whether a shell command succeeds for this user. `path` is its `$1`.
    pub(crate) fn passes(&self, script: &'static str, path: impl AsRef<Path>) -> bool {
        let output = self
            .command()
            .args(["sh", "-c", script, "sh"])
            .arg(path.as_ref())
            .output();
        output.is_ok_and(|output| output.status.success())
    }

    /// Returns a command that runs its arguments as this user, in the service's working directory.
    pub(super) fn command(&self) -> Command {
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
        command.current_dir("/");
        command
    }

    /// Makes this process of root one of this user, with the user's groups and no way back.
    #[expect(unsafe_code, reason = "only the C library knows a user's groups")]
    pub(crate) fn assume(&self) -> Result<()> {
        let (Some((user, group)), Ok(name)) = (self.ids, CString::new(&*self.name)) else {
            return Err(Failure::new(format!("the service's user {} does not exist", self.name)));
        };
        // SAFETY: the name is a string that outlives the call, and the other arguments are numbers.
        match unsafe {
            libc::initgroups(name.as_ptr(), group) == 0 && libc::setgid(group) == 0 && libc::setuid(user) == 0
        } {
            true => Ok(()),
            false => Err(Failure::new(format!(
                "becoming the user {}: {}",
                self.name,
                io::Error::last_os_error()
            ))),
        }
    }

    /// Returns the command that creates this user, unless the user exists.
    pub(super) fn creation<'a>(&'a self, home: &'a str) -> Option<[&'a str; 7]> {
        let words = [
            "useradd",
            "--system",
            "--user-group",
            "--shell=/usr/sbin/nologin",
            "--home-dir",
            home,
            &self.name,
        ];
        self.ids.is_none().then_some(words)
    }
}
