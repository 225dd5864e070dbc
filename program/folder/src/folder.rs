//! The state of the folder on this host, and its placeholders.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};

use dqlitepy_base::failure::{Result, file_failed};
use tempfile::NamedTempFile;

use crate::alarms::Alarms;
use crate::catalog::{Access, Catalog, Database, Position};
use crate::flocks::{Flocks, open_regular};
use crate::host::{Host, lock};
use crate::machine::File;
use crate::placeholder;
use crate::protocol::PLACEHOLDER_SIZE;
use crate::pruned::Pruned;
use crate::readers::Readers;
use crate::rule::{Patterns, Rule};

type MoveListener = Box<dyn Fn(&str) + Send + Sync>;

pub(crate) struct Folder {
    pub(crate) rule: Rule,
    /// Selects the paths that are replicated as ordinary files unless they are databases.
    pub(crate) files: Patterns,
    pub(crate) catalog: Catalog,
    pub(crate) alarms: Alarms,
    pub(crate) readers: Readers,
    pub(crate) flocks: Flocks,
    pub(crate) host: Arc<dyn Host>,
    /// The address of this host's node.
    pub(crate) address: String,
    /// The fence of the imports and deletions that no program has requested.
    pub(crate) fence: Mutex<String>,
    /// No program runs yet.
    pub(crate) is_starting: AtomicBool,
    /// The last attempt to reach a leader has failed.
    pub(crate) is_cut_off: AtomicBool,
    /// The version of the catalog, and the row of its log, up to which the files agree with it.
    pub(crate) version: AtomicU64,
    pub(crate) position: Mutex<Position>,
    /// Is held during an import, and taken before `change`.
    pub(crate) importing: Mutex<()>,
    /// The paths that have a database, and another file than its placeholder.
    pub(crate) unplaced: Mutex<BTreeSet<String>>,
    /// For each path, the inode of the last file that had to give way to a database.
    pub(crate) displaced: Mutex<BTreeMap<String, u64>>,
    /// The paths whose import is repeated under the next fence.
    pub(crate) postponed: Mutex<BTreeSet<String>>,
    /// The paths whose repair has failed.
    pub(crate) troubled: Mutex<BTreeSet<String>>,
    /// The inode and the access with which each replicated path was last seen.
    pub(crate) access: Mutex<Pruned<(u64, Access)>>,
    pub(crate) on_move: OnceLock<MoveListener>,
    placed: Mutex<BTreeMap<String, Placed>>,
    notes: Mutex<Notes>,
}

/// A placeholder that this process has written or checked.
struct Placed {
    database: String,
    inode: u64,
    watch: Option<i32>,
}

#[derive(Default)]
pub(crate) struct Notes {
    /// The id in the log up to which the changes of directories have been applied.
    pub(crate) directories_seen: i64,
    /// The same for modes and owners, unless this host has never applied any.
    pub(crate) access_seen: Option<i64>,
    /// The version at which each unused database was last found unchanged.
    pub(crate) verified: Pruned<u64>,
    has_warned_of_watches: bool,
}

/// The exclusive right, on this host, to change the catalog and the placeholders.
pub(crate) struct Change<'a> {
    pub(crate) folder: &'a Folder,
    pub(crate) notes: MutexGuard<'a, Notes>,
}

impl Folder {
    pub(crate) fn new(
        rule: Rule,
        catalog: Catalog,
        alarms: Alarms,
        host: Arc<dyn Host>,
        address: &str,
        files: Patterns,
    ) -> Result<Self> {
        Ok(Self {
            flocks: Flocks::new(&rule.root),
            rule,
            files,
            catalog,
            alarms,
            readers: Readers::new()?,
            host,
            address: address.to_owned(),
            fence: Mutex::default(),
            is_starting: AtomicBool::new(true),
            is_cut_off: AtomicBool::new(false),
            version: AtomicU64::new(0),
            position: Mutex::default(),
            importing: Mutex::default(),
            unplaced: Mutex::default(),
            displaced: Mutex::default(),
            access: Mutex::default(),
            on_move: OnceLock::new(),
            placed: Mutex::default(),
            postponed: Mutex::default(),
            troubled: Mutex::default(),
            notes: Mutex::default(),
        })
    }

    pub(crate) fn change(&self) -> Change<'_> {
        Change {
            folder: self,
            notes: lock(&self.notes),
        }
    }

    pub(crate) fn is_starting(&self) -> bool {
        self.is_starting.load(Ordering::Acquire)
    }

    pub(crate) fn is_waiting(&self) -> bool {
        *lock(&self.fence) == crate::fence::WAITING
    }

    pub(crate) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Acquire)
    }

    /// Keeps further calls from waiting for a leader, until the background work has reached one.
    pub(crate) fn note_cut_off(&self) {
        self.is_cut_off.store(true, Ordering::Release);
    }

    /// Returns whether a placeholder is at or below this path.
    pub(crate) fn leads_to_database(&self, path: &str) -> bool {
        let (placed, prefix) = (lock(&self.placed), format!("{path}/"));
        placed.contains_key(path)
            || (placed.range(prefix.clone()..).next()).is_some_and(|(it, _)| it.starts_with(&prefix))
    }

    /// Returns the database that the path had when its placeholder was placed.
    pub(crate) fn placed(&self, relative: &str) -> Option<String> {
        lock(&self.placed).get(relative).map(|placed| placed.database.clone())
    }

    pub(crate) fn path_of(&self, database: &str) -> Option<String> {
        lock(&self.placed)
            .iter()
            .find(|(_, it)| it.database == database)
            .map(|(path, _)| path.clone())
    }

    /// Returns whether the path had a database when it was last observed.
    pub(crate) fn knows(&self, relative: &str) -> bool {
        self.placed(relative).is_some() || lock(&self.unplaced).contains(relative)
    }

    pub(crate) fn known_paths(&self) -> BTreeSet<String> {
        let mut paths = lock(&self.unplaced).clone();
        paths.extend(lock(&self.placed).keys().cloned());
        paths
    }

    /// Returns whether a database at this path is replicated. Another host may have given one to a path that is excepted here.
    pub(crate) fn covers(&self, relative: &str) -> bool {
        self.rule.covers(relative) || self.placed(relative).is_some()
    }

    /// Returns whether the placed file is still there. Does not read it.
    pub(crate) fn is_intact(&self, relative: &str) -> bool {
        let inode = lock(&self.placed).get(relative).map(|placed| placed.inode);
        inode.is_some()
            && fs::symlink_metadata(self.rule.path(relative))
                .is_ok_and(|it| Some(it.ino()) == inode && it.len() == PLACEHOLDER_SIZE)
    }

    /// Returns whether the path has the placeholder of this database.
    pub(crate) fn shows(&self, relative: &str, database: &str) -> bool {
        self.placed(relative).as_deref() == Some(database) && self.is_intact(relative)
    }

    fn is_mounted(&self) -> bool {
        self.rule.root != self.rule.shown
    }

    pub(crate) fn display(&self, relative: &str) -> String {
        self.rule.shown.join(relative).display().to_string()
    }
}

impl Change<'_> {
    /// Puts a placeholder in place of `file`.
    pub(crate) fn place(&mut self, relative: &str, database: &Database, file: &File) -> Result<()> {
        let (folder, path) = (self.folder, self.folder.rule.path(relative));
        let before = folder.placed(relative);
        if *file == File::Outdated && before.is_none() {
            return self.remember(relative, &database.name, &path);
        }
        self.prepare_directories(relative)?;
        let draft = placeholder::draft(&folder.rule.root, relative, &folder.catalog.id, database.mode)
            .map_err(file_failed(&path))?;
        // The permissions of an outdated placeholder are those of another database.
        if !matches!(file, File::Source | File::Sqlite) {
            self.protect(relative, database, &draft, file)?;
        }
        self.remember(relative, &database.name, draft.path())?;
        // The sticky bit tells the library that descriptors of this file no longer reach the path.
        let superseded = (*file == File::Empty).then(|| open_regular(&path).ok()).flatten();
        if let Some(former) = &superseded
            && let Ok(found) = former.metadata()
        {
            let _ = former.set_permissions(Permissions::from_mode(found.mode() | libc::S_ISVTX));
        }
        let placed = if *file == File::Missing {
            draft.persist_noclobber(&path)
        } else {
            folder.flocks.preserve(relative, || draft.persist(&path))
        };
        placed.map_err(|error| {
            self.forget(relative);
            file_failed(&path)(error.error)
        })?;
        folder.note_access(relative);
        // Its writer may have finished since the file was examined.
        if let Some(found) = superseded.and_then(|it| it.metadata().ok()).filter(|it| it.len() > 0) {
            lock(&folder.displaced).insert(relative.to_owned(), found.ino());
        }
        if *file != File::Outdated && before.as_ref() == Some(&database.name) {
            folder.alarms.warn(format!(
                "{} was deleted, moved or overwritten without `dqlitepy run`. It is only a placeholder, so it was written again, \
                 and its database is unchanged. What to do: to delete or replace a database, use `dqlitepy run --attach {} --` with rm or cp",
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
        Ok(())
    }

    /// Gives a new placeholder the mode and the owner of its database.
    fn protect(&self, relative: &str, database: &Database, draft: &NamedTempFile, former: &File) -> Result<()> {
        let folder = self.folder;
        if let Some(row) = folder.catalog.access(&database.name)? {
            let path = Path::new(relative).with_file_name(draft.path().file_name().unwrap_or_default());
            self.impose(&path.to_string_lossy(), &row);
            return Ok(());
        }
        // A release before 0.5 has created the outdated file.
        if let Some(mode) = database.mode.filter(|_| *former == File::Outdated) {
            draft
                .as_file()
                .set_permissions(Permissions::from_mode(mode & 0o777))
                .map_err(file_failed(draft.path()))?;
        }
        if folder.is_mounted()
            && matches!(former, File::Missing | File::Outdated)
            && draft.as_file().metadata().is_ok_and(|it| it.uid() == 0)
            && let Some((user, group)) = folder.catalog.owner(&database.name)?
        {
            let _ = fchown(draft.as_file(), Some(user), Some(group));
        }
        Ok(())
    }

    pub(crate) fn remember(&mut self, relative: &str, database: &str, file: &Path) -> Result<()> {
        self.forget(relative);
        let placed = Placed {
            database: database.to_owned(),
            inode: fs::metadata(file).map_err(file_failed(file))?.ino(),
            watch: self.folder.readers.watch(file, relative),
        };
        if placed.watch.is_none() && !std::mem::replace(&mut self.notes.has_warned_of_watches, true) {
            log::warn!(
                "copies of {relative} and further placeholders go unnoticed. What to do: raise fs.inotify.max_user_watches"
            );
        }
        lock(&self.folder.placed).insert(relative.to_owned(), placed);
        Ok(())
    }

    pub(crate) fn note_verified(&mut self, database: &str, version: u64) {
        let catalog = &self.folder.catalog;
        let live = LazyCell::new(|| catalog.live().map(|it| it.into_values().collect::<BTreeSet<_>>()).ok());
        let exists = |name: &str| live.as_ref().is_none_or(|names| names.contains(name));
        self.notes.verified.insert(database, version, exists);
    }

    pub(crate) fn forget(&self, relative: &str) {
        if let Some(watch) = lock(&self.folder.placed)
            .remove(relative)
            .and_then(|placed| placed.watch)
        {
            self.folder.readers.unwatch(watch);
        }
    }

    /// Ends the watch for readers, so that this process can read the file.
    pub(crate) fn unwatch(&self, relative: &str) {
        if let Some(watch) = lock(&self.folder.placed)
            .get_mut(relative)
            .and_then(|placed| placed.watch.take())
        {
            self.folder.readers.unwatch(watch);
        }
    }
}
