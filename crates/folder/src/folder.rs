//! Keeps this host's placeholders in step with the catalog, and replaces plain SQLite files with them.
//!
//! The catalog changes first and the files afterwards, so a crash in between leaves only work for the next `sync`.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use crate::alarms::Alarms;
use crate::catalog::Catalog;
use crate::error::{Error, Result, file_failed};
use crate::host::{Host, lock};
use crate::placeholder::{self, Found};
use crate::plain::{self, PlainFile};
use crate::protocol::PLACEHOLDER_SIZE;
use crate::readers::Readers;
use crate::rule::{Rule, is_relative};

pub(crate) struct Folder {
    pub(crate) rule: Rule,
    pub(crate) catalog: Catalog,
    pub(crate) alarms: Alarms,
    pub(crate) readers: Readers,
    pub(crate) host: Arc<dyn Host>,
    /// The address of this host's node.
    pub(crate) address: String,
    placed: Mutex<BTreeMap<String, Placed>>,
    /// The paths whose trouble has been logged. Its lock is that of `Change`.
    troubled: Mutex<BTreeSet<String>>,
}

/// A placeholder that this process has written or checked.
struct Placed {
    database: String,
    inode: u64,
    watch: Option<i32>,
}

/// The exclusive right, on this host, to change the catalog and the placeholders.
pub(crate) struct Change<'a> {
    folder: &'a Folder,
    troubled: MutexGuard<'a, BTreeSet<String>>,
}

impl Folder {
    pub(crate) fn new(
        rule: Rule,
        catalog: Catalog,
        alarms: Alarms,
        host: Arc<dyn Host>,
        address: &str,
    ) -> Result<Self> {
        Ok(Self {
            rule,
            catalog,
            alarms,
            readers: Readers::new()?,
            host,
            address: address.to_owned(),
            placed: Mutex::default(),
            troubled: Mutex::default(),
        })
    }

    pub(crate) fn change(&self) -> Change<'_> {
        Change {
            folder: self,
            troubled: lock(&self.troubled),
        }
    }

    /// Returns the database that the path had when its placeholder was placed.
    pub(crate) fn placed(&self, relative: &str) -> Option<String> {
        lock(&self.placed).get(relative).map(|placed| placed.database.clone())
    }

    /// Returns whether a database at this path is replicated. Another host may have given one to a path that is excepted here.
    pub(crate) fn covers(&self, relative: &str) -> bool {
        self.rule.covers(relative) || self.placed(relative).is_some()
    }

    /// Returns whether the placed file is still there. Does not read it.
    pub(crate) fn is_intact(&self, relative: &str) -> bool {
        let inode = lock(&self.placed).get(relative).map(|placed| placed.inode);
        fs::symlink_metadata(self.rule.path(relative))
            .is_ok_and(|it| Some(it.ino()) == inode && it.len() == PLACEHOLDER_SIZE)
    }

    pub(crate) fn display(&self, relative: &str) -> String {
        self.rule.path(relative).display().to_string()
    }

    /// Returns the reason why a plain file cannot be imported at a path that has a database.
    pub(crate) fn conflict(&self, relative: &str) -> String {
        format!(
            "{} is a local SQLite file, and the cluster has another database for that path. Both are unchanged. What to do: to \
             use the cluster's, start once with --keep-cluster. To use the file, move it out of the folder, start again, and move \
             it back with `dqlitepy run --attach {} -- mv`",
            self.display(relative),
            self.rule.directory.display()
        )
    }
}

impl Change<'_> {
    /// Makes the placeholders match the catalog. Of the files that were placed, it looks only at `suspects`. Returns the
    /// paths of all databases.
    pub(crate) fn sync(&mut self, suspects: &BTreeSet<String>) -> Result<BTreeSet<String>> {
        let folder = self.folder;
        let live = folder.catalog.live()?;
        let placed: BTreeSet<String> = lock(&folder.placed).keys().chain(suspects).cloned().collect();
        self.troubled
            .retain(|path| live.contains_key(path) || placed.contains(path));
        // Removals first, because a directory may take the place of a file.
        let gone = placed
            .iter()
            .filter(|path| !live.contains_key(*path))
            .map(|path| (path, None));
        let changed = live
            .iter()
            .filter(|(path, name)| suspects.contains(*path) || folder.placed(path).as_ref() != Some(name));
        for (path, database) in gone.chain(changed.map(|(path, name)| (path, Some(name.as_str())))) {
            let trouble = match self.sync_path(path, database) {
                Ok(Found::Other) if database.is_some() => format!("{} is another file", folder.display(path)),
                Ok(_) => {
                    self.troubled.remove(path);
                    continue;
                }
                Err(error) => error.message,
            };
            if self.troubled.insert(path.clone()) {
                folder.alarms.warn(format!(
                    "the replicated database {path} cannot be shown on this host: {trouble}"
                ));
            }
        }
        Ok(live.into_keys().collect())
    }

    /// Places or removes one placeholder, and never replaces a file with content. Returns what is at the path afterwards.
    pub(crate) fn sync_path(&self, relative: &str, database: Option<&str>) -> Result<Found> {
        let folder = self.folder;
        if !is_relative(relative) {
            return Err(Error::new(format!("{relative:?} is no path below the folder")));
        }
        let (path, before) = (folder.rule.path(relative), folder.placed(relative));
        let is_intact = folder.is_intact(relative);
        if is_intact && before.as_deref() == database {
            return Ok(Found::Own);
        }
        self.forget(relative);
        let found = placeholder::examine(&path, relative, &folder.catalog.id).map_err(file_failed(&path))?;
        match (database, found) {
            (None, Found::Own) => {
                return fs::remove_file(&path)
                    .map(|()| Found::Missing)
                    .map_err(file_failed(&path));
            }
            (None, _) | (_, Found::Sqlite | Found::Other) => return Ok(found),
            (Some(database), Found::Own) if before.is_none() => self.remember(relative, database, &path)?,
            (Some(database), _) => self.place(relative, database, found != Found::Missing, &path)?,
        }
        if !is_intact && found != Found::Own && before.as_deref() == database {
            folder.alarms.warn(format!(
                "{} was deleted, moved or overwritten without `dqlitepy run`. It is only a placeholder, so it was written again, \
                 and its database is unchanged. What to do: to delete a database, use `dqlitepy run --attach {} -- rm`",
                path.display(),
                folder.rule.directory.display()
            ));
        }
        if !folder.rule.covers(relative) {
            folder.alarms.warn(format!(
                "{} is replicated despite --except, because another host lacks it",
                path.display()
            ));
        }
        Ok(Found::Own)
    }

    /// Writes a placeholder, with the owner and the permissions of `model`.
    pub(crate) fn place(&self, relative: &str, database: &str, replaces: bool, model: &Path) -> Result<()> {
        let (folder, path) = (self.folder, self.folder.rule.path(relative));
        let draft =
            placeholder::draft(&folder.rule.root, relative, &folder.catalog.id, model).map_err(file_failed(&path))?;
        self.remember(relative, database, draft.path())?;
        let placed = if replaces {
            draft.persist(&path)
        } else {
            draft.persist_noclobber(&path)
        };
        placed.map(drop).map_err(|error| {
            self.forget(relative);
            file_failed(&path)(error.error)
        })
    }

    fn remember(&self, relative: &str, database: &str, file: &Path) -> Result<()> {
        self.forget(relative);
        let placed = Placed {
            database: database.to_owned(),
            inode: fs::metadata(file).map_err(file_failed(file))?.ino(),
            watch: self.folder.readers.watch(file, relative),
        };
        if placed.watch.is_none() {
            self.folder.host.warn(&format!(
                "copies of {relative} go unnoticed. What to do: raise fs.inotify.max_user_watches"
            ));
        }
        lock(&self.folder.placed).insert(relative.to_owned(), placed);
        Ok(())
    }

    pub(crate) fn forget(&self, relative: &str) {
        if let Some(watch) = lock(&self.folder.placed)
            .remove(relative)
            .and_then(|placed| placed.watch)
        {
            self.folder.readers.unwatch(watch);
        }
    }

    /// Fills a new database from the SQLite file `source`, and calls `finish` with its name. Frees it unless that returns true.
    pub(crate) fn import(
        &self,
        relative: &str,
        source: &Path,
        finish: impl FnOnce(&str) -> Result<bool>,
    ) -> Result<bool> {
        let Folder {
            catalog, address, host, ..
        } = self.folder;
        let name = catalog.begin_import(relative, address)?;
        let finished = plain::fill(catalog, &name, source, &|| !host.is_stopping()).and_then(|()| finish(&name));
        if !matches!(finished, Ok(true)) && !host.is_stopping() {
            // Otherwise the next start does it.
            let _ = catalog.abandon_imports(address);
        }
        finished
    }

    /// Imports a plain file unless its path has a database. Returns whether the file may now be set aside.
    pub(crate) fn import_plain(&self, file: &PlainFile) -> Result<bool> {
        let (folder, relative) = (self.folder, file.relative.as_str());
        if folder.catalog.find(relative)?.is_none() {
            self.folder
                .host
                .info(&format!("importing {} ({})", file.path.display(), file.description()));
            let scratch = plain::scratch(&folder.rule.directory)?;
            let finish = |name: &str| {
                file.check_unchanged()?;
                folder.catalog.finish_import(name, relative, Some(&file.hash), false)
            };
            let imported = self.import(relative, &file.copy_into(scratch.path())?, finish);
            imported.map_err(|error| Error {
                message: format!(
                    "{} was not imported, and is unchanged: {error}. What to do: check it with `sqlite3 FILE 'PRAGMA quick_check'`, \
                     which also ends an interrupted transaction, or keep it local with --except",
                    file.path.display()
                ),
                ..error
            })?;
        }
        Ok(folder
            .catalog
            .import_of(relative, &file.hash)?
            .is_some_and(|(_, is_settled)| is_settled))
    }

    /// Keeps a plain file as an original, and puts the placeholder of the path's database in its place.
    pub(crate) fn set_aside(&self, file: &PlainFile) -> Result<()> {
        let database = self.folder.catalog.find(&file.relative)?;
        let database =
            database.ok_or_else(|| Error::new(format!("another host has just deleted {}", file.relative)))?;
        let original = file.keep()?;
        self.place(&file.relative, &database, true, &file.path)?;
        plain::remove_parts(&file.path, true)?;
        self.folder.host.info(&format!(
            "{} is replicated, and the local file is kept as {}",
            file.path.display(),
            original.display()
        ));
        Ok(())
    }

    /// Imports a SQLite file that was copied into the folder while the program runs. Stops the program if its path is taken.
    pub(crate) fn adopt(&self, relative: &str) -> Result<()> {
        let file = PlainFile::examine(relative, self.folder.rule.path(relative))?;
        if self.import_plain(&file)? {
            return self.set_aside(&file);
        }
        let conflict = self.folder.conflict(relative);
        self.folder.alarms.stop(conflict.clone());
        Err(Error::new(conflict))
    }
}
