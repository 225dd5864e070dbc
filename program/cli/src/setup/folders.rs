//! Checks that the service's folders can keep its data, and that its user can work in them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result, quoted};

use super::trial;
use super::user::User;
use crate::config::{Settings, real_path};

/// Returns the folders that the service writes, with their keys.
pub(super) fn written(settings: &Settings) -> impl Iterator<Item = (&'static str, String)> {
    let folders = ["databases", "dir", "backup"]
        .into_iter()
        .filter_map(|key| Some((key, settings.get(key)?)));
    folders.filter(|(_, folder)| !folder.contains("://"))
}

pub(super) fn existing_part(path: &Path) -> &Path {
    // Root cannot look at another user's mount.
    path.ancestors()
        .find(|it| it.try_exists().unwrap_or(true))
        .unwrap_or(path)
}

/// `home` is that of a user who has to be created. `patterns` are the options `--files` and `--except`.
pub(super) fn usable(user: &User, home: &str, folder: &str, patterns: Option<Vec<String>>) -> Result<()> {
    let (name, existing) = (&user.name, existing_part(folder.as_ref()));
    let exists = existing == Path::new(folder);
    // After a kill, the next `run` clears the dead mount and unlocks the folder.
    let is_locked =
        |found: fs::Metadata| found.mode() & 0o777 == 0 && user.ids.is_some_and(|(id, _)| id == found.uid());
    if exists && (dqlitepy_mount::is_mounted(&real_path(folder)) || existing.metadata().is_ok_and(is_locked)) {
        return Ok(());
    }
    let script = match exists || user.is_current() {
        true => r#"test -d "$1" -a -x "$1" -a -w "$1""#,
        false => r#"test -d "$1" -a -x "$1""#,
    };
    let tried = match patterns.filter(|_| exists) {
        _ if existing.is_file() => Err(Failure::new(format!(
            "the folder {}, which is a file",
            existing.display()
        ))),
        _ if !user.passes(script, existing) => Err(Failure::new(format!("the folder {}", existing.display()))),
        Some(patterns) => trial::attempt(user, "files", &[patterns, vec![folder.to_owned()]].concat()),
        None => Ok(()),
    };
    tried.map_err(|what| {
        let mut advice = "name another --user or folder".to_owned();
        if exists && user.passes(r#"test -d "$1""#, folder) {
            let create = user
                .creation(home)
                .map(|it| format!("`{}` and ", it.join(" ")))
                .unwrap_or_default();
            advice += &format!(
                "; or if the folder is only for this service, run {create}`chown -R {name}: {}`",
                quoted(real_path(folder))
            );
        }
        Failure::new(format!("the user {name} cannot use {what}. What to do: {advice}"))
    })
}

/// Refuses a place that a boot or systemd-tmpfiles empties.
pub(super) fn lasting(key: &str, folder: &str) -> Result<()> {
    match ["/tmp", "/var/tmp", "/run", "/dev/shm"]
        .into_iter()
        .find(|it| real_path(folder).starts_with(it))
    {
        // A disk may be mounted there, as below /run/media.
        Some(top) if device(top.as_ref()) == device(existing_part(folder.as_ref())) => Err(Failure::new(format!(
            "--{key} {folder}: the system deletes the files in {top}. What to do: name a lasting folder, as below /var/lib"
        ))),
        _ => Ok(()),
    }
}

fn device(path: &Path) -> Option<u64> {
    Some(path.metadata().ok()?.dev())
}

/// Refuses a folder of another service, or one in which the program still works as it did before.
pub(super) fn unused(user: &User, folder: &str) -> Result<()> {
    let folder = real_path(folder);
    let is_dead = || user.passes(r#"LC_ALL=C stat -f "$1" 2>&1 | grep -q 'not connected$'"#, &folder);
    if dqlitepy_mount::is_mounted(&folder) && !is_dead() {
        return Err(Failure::new(format!(
            "another service has mounted {}. What to do: give each service its own --databases",
            folder.display()
        )));
    }
    let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten();
    for process in entries("/proc".into()) {
        let Ok(pid) = process.file_name().to_string_lossy().parse::<u32>() else {
            continue;
        };
        for descriptor in entries(process.path().join("fd")).map(|it| it.path()) {
            // In a container, the same path is another file.
            let identity = |path: &Path| path.metadata().ok().map(|it| (it.dev(), it.ino()));
            if let Ok(file) = descriptor.read_link()
                && file.starts_with(&folder)
                && identity(&file) == identity(&descriptor)
                && trial::is_database(&file)
            {
                let name = fs::read_to_string(process.path().join("comm")).unwrap_or_default();
                return Err(Failure::new(format!(
                    "the process {pid} ({}) has {} open, and its writes would not be replicated. What to do: stop and \
                     disable its service, or else run `kill {pid}`",
                    name.trim(),
                    file.display()
                )));
            }
        }
    }
    Ok(())
}
