//! Collects the changes to a host, shows them, and makes them. It overwrites nothing.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, fchown, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_base::report;
use tempfile::NamedTempFile;

use super::user::User;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Readers {
    All,
    Service,
    Operator,
}

enum Step {
    Run(Vec<String>),
    /// A folder of the service's user.
    Folder(PathBuf),
    Write(PathBuf, String, Readers),
    Keep(PathBuf),
}

pub(super) struct Plan<'a> {
    user: &'a User,
    steps: Vec<Step>,
}

impl<'a> Plan<'a> {
    pub(super) fn new(user: &'a User) -> Self {
        Self {
            user,
            steps: Vec::new(),
        }
    }

    pub(super) fn run(&mut self, words: &[&str]) {
        self.steps
            .push(Step::Run(words.iter().map(|&word| word.to_owned()).collect()));
    }

    pub(super) fn folder(&mut self, path: &Path) {
        // Root cannot look at another user's mount.
        let is_missing = matches!(path.try_exists(), Ok(false));
        self.steps.extend(is_missing.then(|| Step::Folder(path.to_owned())));
    }

    /// An existing file stays if it `fits`, and is an error otherwise.
    pub(super) fn file(
        &mut self,
        path: &Path,
        text: String,
        readers: Readers,
        fits: impl FnOnce() -> Result<bool>,
    ) -> Result<()> {
        self.steps.push(match path.symlink_metadata() {
            Err(_) => Step::Write(path.to_owned(), text, readers),
            Ok(_) if fits()? => Step::Keep(path.to_owned()),
            Ok(_) => return Err(Failure::new(format!(
                "{} exists with another content, so nothing was changed. What to do: edit it or move it away; for a second \
                 service, name another --config", path.display()))),
        });
        Ok(())
    }

    pub(super) fn show(&self) -> Result<()> {
        self.steps.iter().try_for_each(|step| {
            report::line(&match step {
                Step::Run(words) => format!("  run    {}", words.join(" ")),
                Step::Folder(path) => format!("  create {} for the user {}", path.display(), self.user.name),
                Step::Write(path, ..) => format!("  write  {}", path.display()),
                Step::Keep(path) => format!("  keep   {}", path.display()),
            })
        })
    }

    pub(super) fn carry_out(&self) -> Result<()> {
        // The service has to pass the folders above its own.
        rustix::process::umask(0o022.into());
        for step in &self.steps {
            let owner = || User::find(&self.user.name).map(|user| user.ids.filter(|_| !user.is_current()));
            match step {
                Step::Run(words) => run(words)?,
                Step::Folder(path) => create_folder(path, owner()?).map_err(file_failed(path))?,
                Step::Write(path, text, readers) => {
                    create_file(path, text, *readers, owner()?).map_err(file_failed(path))?;
                }
                Step::Keep(_) => {}
            }
        }
        Ok(())
    }
}

fn run(words: &[String]) -> Result<()> {
    match Command::new("env").args(words).status() {
        Ok(status) if status.success() => Ok(()),
        _ => Err(Failure::new(format!(
            "`{}` has failed. What to do: correct the cause, and repeat this command",
            words.join(" ")
        ))),
    }
}

fn create_folder(path: &Path, owner: Option<(u32, u32)>) -> io::Result<()> {
    fs::create_dir_all(path.parent().unwrap_or(path))?;
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    owner.map_or(Ok(()), |(user, group)| lchown(path, Some(user), Some(group)))
}

fn create_file(path: &Path, text: &str, readers: Readers, owner: Option<(u32, u32)>) -> io::Result<()> {
    let folder = path.parent().unwrap_or(path);
    fs::create_dir_all(folder)?;
    let mut draft = NamedTempFile::new_in(folder)?;
    match (readers, owner) {
        (Readers::All, _) => draft.as_file().set_permissions(Permissions::from_mode(0o644))?,
        (Readers::Service, Some((user, group))) => fchown(&draft, Some(user), Some(group))?,
        _ => {}
    }
    draft.write_all(text.as_bytes())?;
    draft.as_file().sync_all()?;
    draft.persist_noclobber(path)?;
    File::open(folder)?.sync_all()
}
