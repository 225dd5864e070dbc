//! Renames directories, and tells the other hosts of those that have or had databases.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use crate::catalog::DirectoryChange;
use crate::folder::Folder;
use crate::machine::{self, DirectoryState, Reason, Target};
use crate::plain::is_sqlite;
use crate::refusal::{Answer, Refusal};
use crate::requests::{Caller, Reply, import};
use crate::steps::ROUNDS;

/// Logs that a program has created or removed a directory.
pub(crate) fn announce(folder: &Folder, path: &str, exists: bool) -> Answer<()> {
    if folder.rule.covers(path) && !folder.is_cut_off() && folder.catalog.is_logged(path)? {
        let change = if exists {
            DirectoryChange::Created
        } else {
            DirectoryChange::Removed
        };
        for _ in 0..ROUNDS {
            folder.catch_up()?;
            let mut right = folder.change();
            if exists {
                right.share_directories(&format!("{path}/"))?;
            }
            if let Some(id) = folder
                .catalog
                .change_directory(path, &change, right.notes.directories_seen)?
            {
                return Ok(right.save_position(id)?);
            }
        }
    }
    Ok(())
}

/// Renames a directory. Its paths are None outside the folder.
pub(crate) fn rename(
    folder: &Folder,
    [from, to]: [Option<&str>; 2],
    replaces: bool,
    caller: &mut dyn Caller,
) -> Answer<Reply> {
    let to = to.filter(|to| folder.rule.covers(to));
    let is_ordinary =
        |from: &&str| folder.is_cut_off() && !folder.known_paths().iter().any(|it| Path::new(it).starts_with(from));
    match from.filter(|from| !is_ordinary(from)) {
        Some(from) => rename_inside(folder, from, to, replaces, caller)?,
        None => caller.call()?,
    }
    if let Some(to) = to.filter(|_| !from.is_some_and(|from| folder.rule.covers(from)) && !folder.is_cut_off()) {
        let mut files = Vec::new();
        folder.rule.walk(to, &mut |path, _| {
            files.extend(is_sqlite(&folder.rule.path(path)).then(|| path.to_owned()));
        });
        // The guard tries again.
        let _ = files.iter().try_for_each(|path| import(folder, path));
    }
    Ok(Reply::Done)
}

fn rename_inside(folder: &Folder, from: &str, to: Option<&str>, replaces: bool, caller: &mut dyn Caller) -> Answer<()> {
    let catalog = &folder.catalog;
    for _ in 0..ROUNDS {
        folder.catch_up()?;
        let mut right = folder.change();
        let databases = catalog.below(from)?;
        let to = to.filter(|to| {
            databases
                .iter()
                .all(|path| folder.rule.covers(&format!("{to}{}", &path[from.len()..])))
        });
        let state = DirectoryState {
            exists: folder.rule.path(from).is_dir(),
            has_databases: !databases.is_empty(),
            is_shared: !databases.is_empty() || catalog.is_logged(from)?,
            target: to.map_or(Target::Outside, |to| examine_target(folder, from, to, replaces)),
        };
        if !machine::rename_directory(&state).map_err(|reason| Refusal::of(reason, from))? {
            return caller.call();
        }
        right.share_directories(to.unwrap_or_default())?;
        let (change, reverse) = match to {
            Some(to) => (
                DirectoryChange::Moved(to.to_owned()),
                DirectoryChange::Moved(from.to_owned()),
            ),
            None => (DirectoryChange::Removed, DirectoryChange::Created),
        };
        let Some(id) = catalog.change_directory(from, &change, right.notes.directories_seen)? else {
            continue;
        };
        // After a crash from here on, this host applies the change as the others do.
        let placeholders = right.placeholders_below(from);
        return match caller.call() {
            Ok(()) => {
                let paths = right.rewrite(&placeholders, from, to.unwrap_or(from));
                let _ = right.save_position(id);
                let _ = right.repair_each(&paths.into_iter().collect());
                Ok(())
            }
            Err(refusal) if refusal.error.is_transient() => Err(refusal),
            Err(refusal) => {
                let reverted = catalog
                    .change_directory(to.unwrap_or(from), &reverse, id)
                    .ok()
                    .flatten();
                right.save_position(reverted.ok_or_else(|| Refusal::unreverted(refusal.errno))?)?;
                Err(refusal)
            }
        };
    }
    Err(Refusal::restless())
}

fn examine_target(folder: &Folder, from: &str, to: &str, replaces: bool) -> Target {
    let path = folder.rule.path(to);
    Target::Refused(match fs::read_dir(&path).map(|mut entries| entries.next().is_none()) {
        _ if !path.parent().is_some_and(Path::is_dir) => Reason::Missing,
        _ if Path::new(to).starts_with(from) => Reason::Inside,
        Ok(_) if !replaces => Reason::Exists,
        Ok(false) => Reason::NotEmpty,
        Err(error) if error.kind() == ErrorKind::NotADirectory => Reason::NotDirectory,
        _ => return Target::Free,
    })
}
