//! Applies the catalog's log to this host's files and directories.
//!
//! Paths are repaired from their present entries, so their order does not matter. Changes of directories also move ordinary
//! files, so each is applied once and in order. The file `run.position` in the data directory has the last one.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dqlitepy_base::failure::{Result, file_failed};
use rustix::fs::{CWD, RenameFlags, renameat_with};

use crate::catalog::{self, DirectoryChange};
use crate::folder::{Change, Folder};
use crate::host::lock;
use crate::machine::File;
use crate::placeholder;
use crate::protocol::PLACEHOLDER_SIZE;
use crate::record::write_durably;

const POSITION: &str = "run.position";
/// How long `is_current` waits for the node.
const CHECK_WAIT: Duration = Duration::from_millis(500);

impl Folder {
    /// Applies all changes that any host has committed. Waits for a leader.
    pub(crate) fn catch_up(&self) -> Result<()> {
        // Without the lock first, so that requests do not wait for a leader one after the other.
        let position = *lock(&self.position);
        let changes = self.catalog.changes_from(position.id)?;
        self.is_cut_off.store(false, Ordering::Release);
        match changes.last().is_some_and(|last| last.position == position) {
            true => Ok(()),
            false => self.change().catch_up(),
        }
    }

    /// Repeats the failed repairs at or below a path.
    pub(crate) fn retry(&self, path: &str) {
        let paths: BTreeSet<_> = lock(&self.troubled)
            .iter()
            .filter(|it| Path::new(it).starts_with(path))
            .cloned()
            .collect();
        if !paths.is_empty() && !self.is_cut_off() {
            let _ = self.change().repair_each(&paths);
        }
    }

    /// Returns true if all changes are known to be applied. Unlike `refresh`, this needs no round trip under the node's read lease.
    pub(crate) fn is_current(&self) -> bool {
        !self.is_cut_off() && (self.catalog.last_position(CHECK_WAIT)).is_ok_and(|last| last == *lock(&self.position))
    }

    /// Applies all changes if there is a leader. Ordinary files have to work without one.
    pub(crate) fn refresh(&self) {
        let refresh = || -> Result<()> {
            let version = self.catalog.read(|session| session.database_version())?;
            if version != self.version.load(Ordering::Acquire) {
                self.catch_up()?;
                self.version.store(version, Ordering::Release);
            }
            Ok(())
        };
        if !self.is_cut_off() && refresh().is_err() {
            self.note_cut_off();
        }
    }
}

impl Change<'_> {
    fn catch_up(&mut self) -> Result<()> {
        let (folder, position) = (self.folder, *lock(&self.folder.position));
        let changes = folder.catalog.changes_from(position.id)?;
        let is_complete = changes.first().is_some_and(|first| first.position == position);
        let paths = self.apply_directories(&changes[usize::from(is_complete)..])?;
        if is_complete {
            self.repair_each(&paths)
        } else {
            self.repair_all(paths)
        }?;
        let last = changes.last().map_or(position, |last| last.position);
        if !is_complete {
            self.notes.access_seen = None;
        }
        self.follow_access(last.id)?;
        *lock(&folder.position) = last;
        Ok(())
    }

    /// Applies the changes of directories that this host has missed while it was stopped. `repair_all` has to follow.
    pub(crate) fn resume(&mut self) -> Result<()> {
        let folder = self.folder;
        self.resume_access();
        let text = fs::read_to_string(folder.rule.directory.join(POSITION)).unwrap_or_default();
        // The directories of a new host have nothing to do with earlier changes.
        self.notes.directories_seen = text.trim().parse().unwrap_or(i64::MAX);
        let changes = folder.catalog.changes_from(self.notes.directories_seen)?;
        self.apply_directories(&changes)?;
        let position = changes.last().map(|last| last.position).unwrap_or_default();
        *lock(&folder.position) = position;
        self.save_position(position.id)
    }

    pub(crate) fn save_position(&mut self, id: i64) -> Result<()> {
        self.notes.directories_seen = id;
        let path = self.folder.rule.directory.join(POSITION);
        write_durably(&path, &id.to_string()).map_err(file_failed(&path))
    }

    /// Repairs these paths, and all that have or had a database and lack its placeholder.
    pub(crate) fn repair_all(&mut self, mut paths: BTreeSet<String>) -> Result<()> {
        let (folder, live) = (self.folder, self.folder.catalog.live()?);
        paths.extend(folder.known_paths().into_iter().chain(live.keys().cloned()));
        paths.retain(|path| !live.get(path).is_some_and(|name| folder.shows(path, name)));
        self.repair_each(&paths)
    }

    /// The order puts a file before the paths below a directory that takes its place.
    pub(crate) fn repair_each(&mut self, paths: &BTreeSet<String>) -> Result<()> {
        paths.iter().try_for_each(|path| self.repair(path))
    }

    /// Returns the paths that have to be repaired.
    fn apply_directories(&mut self, changes: &[catalog::Change]) -> Result<BTreeSet<String>> {
        let (rule, mut paths) = (&self.folder.rule, BTreeSet::new());
        let is_safe = |path: &str| rule.covers(path) && rule.is_direct(&format!("{path}/"));
        for change in changes {
            let Some(directory) = change.path.strip_suffix('/') else {
                paths.insert(change.path.clone());
                continue;
            };
            let is_new = change.position.id > self.notes.directories_seen;
            match change.directory.as_ref().filter(|_| is_new && is_safe(directory)) {
                Some(DirectoryChange::Created) => {
                    self.clear(directory, &paths)?;
                    self.prepare_directories(&change.path)?;
                }
                Some(DirectoryChange::Removed) => {
                    self.clear(directory, &paths)?;
                    remove_empty(&rule.path(directory));
                }
                Some(DirectoryChange::Moved(target)) if is_safe(target) => {
                    self.clear(target, &paths)?;
                    let placeholders = self.placeholders_below(directory);
                    self.prepare_directories(target)?;
                    merge(&rule.path(directory), &rule.path(target));
                    self.prepare_directories(&format!("{target}/"))?;
                    paths.extend(self.rewrite(&placeholders, directory, target));
                    remove_empty(&rule.path(directory));
                    if let Some(listener) = self.folder.on_move.get() {
                        listener(target);
                    }
                }
                _ => continue,
            }
            // A full disk must not keep this host from following the others.
            self.save_position(change.position.id)
                .unwrap_or_else(|error| log::warn!("{error}"));
        }
        self.notes.directories_seen = changes
            .last()
            .map_or(self.notes.directories_seen, |last| last.position.id);
        Ok(paths)
    }

    /// Removes the files of those changed paths at or below `directory` that have no database any more.
    fn clear(&mut self, directory: &str, changed: &BTreeSet<String>) -> Result<()> {
        for path in changed.iter().filter(|path| Path::new(path).starts_with(directory)) {
            if self.folder.catalog.find(path)?.is_none() {
                self.repair(path)?;
            }
        }
        Ok(())
    }

    /// Returns the placeholders in a directory, as the rests of their paths after it.
    pub(crate) fn placeholders_below(&self, directory: &str) -> Vec<String> {
        let mut rests = Vec::new();
        self.folder.rule.walk(directory, &mut |path, found| {
            if found.len() == PLACEHOLDER_SIZE && (self.folder.is_intact(path) || self.is(path, &File::Outdated)) {
                rests.push(path[directory.len()..].to_owned());
            }
        });
        rests
    }

    pub(crate) fn is(&self, path: &str, file: &File) -> bool {
        placeholder::examine(&self.folder.rule.path(path), path, &self.folder.catalog.id)
            .is_ok_and(|found| found == *file)
    }

    /// Writes the placeholders of a moved directory again, because each names its path. Returns their old and new paths.
    pub(crate) fn rewrite(&self, rests: &[String], from: &str, to: &str) -> Vec<String> {
        let Folder { rule, catalog, .. } = self.folder;
        let rewrite = |rest| {
            let [old, new] = [from, to].map(|directory| format!("{directory}{rest}"));
            self.forget(&old);
            self.folder.flocks.rename(Some(&old), Some(&new));
            if self.is(&old, &File::Outdated) {
                let _ = fs::remove_file(rule.path(&old));
            } else if self.is(&new, &File::Stray) {
                let _ =
                    placeholder::draft(&rule.root, &new, &catalog.id, None).map(|draft| draft.persist(rule.path(&new)));
                self.folder.note_access(&new);
            }
            [old, new]
        };
        rests.iter().flat_map(rewrite).collect()
    }
}

fn is_directory(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.is_dir())
}

/// Moves a directory, or its content if the target exists on this host. Replaces nothing.
fn merge(from: &Path, to: &Path) {
    let rename = |from: &Path, to: &Path| renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE).is_ok();
    if is_directory(from) && fs::rename(from, to).is_err() && is_directory(to) && !to.starts_with(from) {
        for entry in fs::read_dir(from).into_iter().flatten().flatten() {
            let target = to.join(entry.file_name());
            if !rename(&entry.path(), &target) {
                merge(&entry.path(), &target);
            }
        }
    }
}

/// Removes a directory and those below it, as far as they hold no files.
fn remove_empty(directory: &Path) {
    if is_directory(directory) {
        for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
            remove_empty(&entry.path());
        }
        let _ = fs::remove_dir(directory);
    }
}
