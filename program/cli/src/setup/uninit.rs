//! Implements `uninit`, which undoes `init` or `join`. The files move into a folder beside the configuration, and only the
//! service's record in the data directory is deleted.

use std::path::{Path, PathBuf};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::report;
use dqlitepy_base::terminal::confirm;
use dqlitepy_common::directory::{SERVICE_RECORD, is_owned_by_service};
use dqlitepy_folder::utf8;
use rustix::process::geteuid;

use super::options::Uninit;
use super::plan::Plan;
use super::unit;
use super::user::User;
use crate::config::Place;

fn folder(config: &Place, number: usize) -> PathBuf {
    config.path.with_extension(format!("undone-{number}"))
}

/// Returns the secrets of the set-ups that were undone, the oldest first.
pub(super) fn former_secrets(config: &Place) -> Vec<PathBuf> {
    let name = config.path.file_name().unwrap_or_default();
    let folders = (1..).map(|number| folder(config, number)).take_while(|it| it.exists());
    folders.map(|it| it.join(name).with_extension("secret")).collect()
}

pub(crate) fn uninit(options: &Uninit, config: &Place) -> Result<i32> {
    let (name, has_unit) = (unit::name(config)?, unit::installed(config).is_some());
    // The configuration goes last, so that a repetition after a failure still finds the data directory.
    let mut files = Vec::from_iter(has_unit.then(|| unit::path(&name)));
    files.extend(["invitation", "secret"].map(|it| config.path.with_extension(it)));
    files.push(config.path.clone());
    files.retain(|it| it.is_file());
    if files.is_empty() {
        return report::line(&format!("This host has no set-up in {}.", config.path.display())).map(|()| 0);
    }
    if !geteuid().is_root() && (has_unit || config.path.starts_with("/etc")) {
        return Err(Failure::new("this needs root. What to do: use sudo"));
    }
    // A damaged file is one of the reasons to begin again.
    let settings = config.read().ok().flatten().unwrap_or_default();
    let (dir, user) = (settings.directory(), User::find(&geteuid().as_raw().to_string())?);
    let (mut stop, mut moves) = (Plan::new(&user), Plan::new(&user));
    let target = folder(config, former_secrets(config).len() + 1);
    if let Some(dir) = dir.as_deref().map(Path::new).filter(|dir| is_owned_by_service(dir)) {
        moves.run(&["rm", "-f", utf8(&dir.join(SERVICE_RECORD))?]);
    }
    moves.folder(&target);
    for file in &files {
        moves.run(&["mv", utf8(file)?, utf8(&target)?]);
    }
    if has_unit && Path::new("/run/systemd/system").is_dir() {
        stop.run(&["systemctl", "disable", "--now", &format!("{name}.service")]);
        moves.run(&["systemctl", "daemon-reload"]);
    }
    report::line("The plan:")?;
    stop.show().and_then(|()| moves.show())?;
    let variables = Some(config.path.with_extension("env")).filter(|it| it.exists());
    let kept = [
        dir.clone(),
        settings.get("databases"),
        variables.map(|it| it.display().to_string()),
    ];
    kept.iter()
        .flatten()
        .try_for_each(|path| report::line(&format!("  keep   {path}")))?;
    if options.dry_run {
        return report::line("Nothing was changed (--dry-run).").map(|()| 0);
    }
    confirm(
        "This host stops serving, and a cluster needs a majority of its members. No data is deleted.",
        options.confirm.yes,
    )?;
    stop.carry_out()?;
    if let Some(dir) = dir.filter(|dir| dqlitepy::inspect_directory(dir).is_ok_and(|report| report["running"] == true))
    {
        return Err(Failure::new(format!(
            "a node runs on {dir}. What to do: stop it, and repeat this command"
        )));
    }
    moves.carry_out()?;
    report::line("The set-up is undone. `dqlitepy init` or `dqlitepy join` continues with this host's data.")?;
    // A node that waits to found its cluster has not locked its directory yet.
    if !has_unit {
        report::line("This set-up had no unit. Stop its command if that still waits for other hosts.")?;
    }
    if let Some(address) = settings.get("address").filter(|_| settings.members().len() > 1) {
        report::line(&format!(
            "If this host is a member and leaves for good, run `dqlitepy remove {address}` on another one."
        ))?;
    }
    Ok(0)
}
