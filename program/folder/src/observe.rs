//! Describes a path for the state machine, from the catalog and from this host's file.

use std::path::Path;

use dqlitepy_base::failure::{Failure, Result, file_failed};

use crate::catalog::{Database, Source};
use crate::folder::Change;
use crate::host::lock;
use crate::machine::{Entry, File, Place};
use crate::protocol::is_same_file;
use crate::rule::is_relative;
use crate::users::is_written;
use crate::{placeholder, plain};

impl Change<'_> {
    /// Returns the place with its database. Corrects the catalog if a source has moved, or an unused database has changed.
    /// `needs_file` is false if nothing will be done with an unchanged source.
    pub(crate) fn observe(&mut self, relative: &str, needs_file: bool) -> Result<(Place, Option<Database>)> {
        let (folder, path) = (self.folder, self.folder.rule.path(relative));
        if !is_relative(relative) {
            return Err(Failure::new(format!("{relative:?} is no path below the folder")));
        }
        let mut database = folder.catalog.entry(relative)?;
        let mut file = self.examine(relative, database.as_ref())?;
        let stamp = plain::stamp(&path);
        // This process may lack the right to read a file that the program has sent.
        let source = database.as_ref().and_then(|it| it.source.as_ref());
        if file == File::Sqlite || (file != File::Obstacle && source.is_some_and(|it| it.stamp == stamp)) {
            file = self.recognize(relative, &stamp, database.as_ref())?;
        }
        let is_plain = matches!(
            file,
            File::Empty | File::Source | File::FormerSource { .. } | File::Sqlite | File::Other { .. }
        );
        if let Some(database) = database.as_mut().filter(|_| is_plain) {
            self.check_unused(database)?;
        }
        let entry = database.as_ref().map(|database| {
            // A file that a start finds in place of the source may be anything, such as the seed of a container's image.
            let is_own = |source: &Source| {
                source.host == folder.address
                    && source.path == relative
                    && (!folder.is_starting() || !is_plain || is_same_file(&source.stamp, &stamp))
            };
            let source = database.source.as_ref();
            Entry {
                name: database.name.clone(),
                is_used: database.digest.is_none(),
                follows_file: database.digest.is_some()
                    && (file == File::Source || (source.is_some_and(is_own) && !folder.is_waiting())),
                is_installed: source.is_some_and(|source| source.is_installed),
            }
        });
        match entry.is_some() && file != File::Placeholder {
            true => lock(&folder.unplaced).insert(relative.to_owned()),
            false => lock(&folder.unplaced).remove(relative),
        };
        if entry.is_none() && file != File::Outdated {
            self.forget(relative);
        }
        // Finding a file's writers means searching all processes.
        let matters = match (&file, &entry) {
            (File::Source, Some(Entry { is_used: false, .. })) | (File::Sqlite, None) => needs_file,
            (File::Empty | File::Other { .. }, None) => false,
            _ => is_plain,
        };
        let (has_parent, is_busy) = (path.parent().is_some_and(Path::is_dir), matters && is_written(&path));
        Ok((
            Place {
                path: relative.to_owned(),
                entry,
                file,
                has_parent,
                is_busy,
            },
            database,
        ))
    }

    fn examine(&self, relative: &str, database: Option<&Database>) -> Result<File> {
        let (folder, path) = (self.folder, self.folder.rule.path(relative));
        if database.is_some_and(|it| folder.shows(relative, &it.name)) {
            return Ok(File::Placeholder);
        }
        if !folder.rule.is_direct(relative) {
            return Ok(File::Obstacle);
        }
        self.unwatch(relative);
        let file = placeholder::examine(&path, relative, &folder.catalog.id).map_err(file_failed(&path))?;
        let is_local = matches!(file, File::Sqlite | File::Other { .. }) && !folder.rule.covers(relative);
        Ok(if is_local { File::Obstacle } else { file })
    }

    /// Finds out whether a SQLite file is the unchanged source of a database.
    fn recognize(&self, relative: &str, stamp: &str, database: Option<&Database>) -> Result<File> {
        let folder = self.folder;
        // Programs set a copy's time after they have closed it.
        let has_content =
            |source: &Source| plain::hash(&folder.rule.path(relative)).is_ok_and(|hash| hash == source.hash);
        if let Some(Database {
            name,
            source: Some(source),
            ..
        }) = database
        {
            let is_own = source.host == folder.address;
            if source.stamp == stamp || ((is_own || is_same_file(&source.stamp, stamp)) && has_content(source)) {
                if source.stamp != stamp || source.path != relative || (!is_own && folder.is_starting()) {
                    folder.catalog.update_source(name, &folder.address, relative, stamp)?;
                }
                return Ok(File::Source);
            }
        }
        for Database { name, source, .. } in folder.catalog.imported_from(relative)? {
            match source.filter(|it| is_same_file(&it.stamp, stamp) && database.is_none_or(|live| live.name != name)) {
                Some(source) if source.stamp == stamp || (database.is_none() && has_content(&source)) => {
                    return Ok(File::FormerSource {
                        name,
                        is_installed: source.is_installed,
                    });
                }
                // The file has been overwritten, and may get that content again.
                Some(_) => folder.catalog.forget_source(&name)?,
                None => {}
            }
        }
        Ok(File::Sqlite)
    }

    /// Sessions change a database without marking it as used.
    fn check_unused(&mut self, database: &mut Database) -> Result<()> {
        let Some(digest) = &database.digest else {
            self.notes.verified.remove(&database.name);
            return Ok(());
        };
        let session = self.folder.catalog.session(&database.name)?;
        let version = session.database_version()?;
        if self.notes.verified.get(&database.name) == Some(&version) || plain::digest(&session)? == *digest {
            self.note_verified(&database.name, version);
            return Ok(());
        }
        database.digest = None;
        self.folder.catalog.mark_used(&database.name)
    }
}
