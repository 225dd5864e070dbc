//! Chooses the inode for a name, and describes inodes and directories.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dqlitepy_folder::protocol::{PLACEHOLDER_SIZE, TEMPORARY_PREFIX};
use dqlitepy_view::{INDEX_SIZE, PAGE_SIZE, WAL_HEADER};
use fuser::{FileAttr, FileType, INodeNo};

use crate::beneath::{self, Place, fail, has_pages};
use crate::caching::SIDE_SUFFIXES;
use crate::connection::{INDEX, WAL};
use crate::handle::Listing;
use crate::limits;
use crate::nodes::{Node, Origin, ROOT, is_private};
use crate::processes::{Call, process_of};
use crate::replica::Shared;
use crate::tree::Tree;

/// How long the kernel may keep attributes. Each lookup renews them.
const VALID: Duration = Duration::from_secs(1);

pub(crate) struct Description {
    pub(crate) attributes: FileAttr,
    pub(crate) valid: Duration,
    pub(crate) name_valid: Duration,
    pub(crate) generation: u64,
}

impl Description {
    fn new(id: u64, found: &Metadata) -> io::Result<Self> {
        Ok(Self {
            attributes: FileAttr {
                ino: INodeNo(id),
                ..FileAttr::try_from(found)?
            },
            // Such a file can change through another inode.
            valid: if is_private(id) || found.len() == 0 {
                Duration::ZERO
            } else {
                VALID
            },
            name_valid: Duration::ZERO,
            generation: 0,
        })
    }

    fn show_database(&mut self, (pages, size): (u32, u64), modified: SystemTime) {
        let it = &mut self.attributes;
        (it.size, it.blocks, it.mtime, it.nlink) = (size, size / 512, modified, 1);
        it.perm &= 0o777;
        // The size of a new database depends on SQLite's locks.
        self.valid = if pages == 0 { Duration::ZERO } else { VALID };
    }

    fn show_pages(&mut self, pages: u32, modified: SystemTime) {
        self.show_database((pages, u64::from(pages) * PAGE_SIZE as u64), modified);
    }
}

/// Returns the place of the database and the suffix, if this is the place of one of SQLite's side files.
pub(crate) fn side_file(place: &Place) -> Option<(Place, &'static str)> {
    SIDE_SUFFIXES.into_iter().find_map(|suffix| {
        let name = place.name.to_str()?.strip_suffix(suffix)?.into();
        Some((
            Place {
                parent: place.parent,
                name,
            },
            suffix,
        ))
    })
}

/// Returns whether the folder has put a placeholder in place of this empty file.
pub(crate) fn is_superseded(found: &Metadata) -> bool {
    found.is_file() && found.nlink() == 0 && found.mode() & libc::S_ISVTX != 0
}

impl Tree {
    pub(crate) fn look_up(&self, place: &Place, thread: u32) -> io::Result<Description> {
        if let Some(side) = self.private_side_file(place, thread) {
            return self.describe_side_file(side?);
        }
        let caching_since = self.nodes.lock().caching_since;
        let first_path = self.path_at(place)?;
        let (mut path, mut examined) = (self.covered(&first_path), self.examine(place));
        let is_ordinary = |it: &Metadata| !(it.is_dir() || has_pages(it) || [0, PLACEHOLDER_SIZE].contains(&it.len()));
        let mut database = None;
        if let Some(asked) = path
            .as_ref()
            .filter(|_| !examined.as_ref().is_ok_and(|it| is_ordinary(&it.1)))
        {
            self.context.folder.refresh(asked);
            // That may have moved the directory.
            path = self.covered(&self.path_at(place)?);
            database = path.as_ref().and_then(|path| self.current_database(path));
            examined = self.examine(place);
        }
        let (file, found) = examined?;
        // Only the lookup tells by which of its names a hard link is used.
        let has_one_name = found.is_dir() || found.nlink() == 1;
        let caching_since = caching_since.filter(|_| has_one_name && self.is_cacheable(&first_path, &file, &found));
        let cache = |it: Description| Description {
            name_valid: caching_since.map_or(Duration::ZERO, |since| {
                self.cache_name(it.attributes.ino.0, place, since)
            }),
            ..it
        };
        if found.is_dir() {
            return self.enter_directory(place, file, &found).map(cache);
        }
        // An ordinary file needs its shared inode, whatever the first attempt to open it has found.
        let is_reserved = self
            .nodes
            .lock()
            .reservations
            .get(&thread)
            .is_some_and(|it| it.place == *place);
        let is_known = || path.as_ref().is_some_and(|path| self.context.folder.knows(path));
        if is_reserved && found.len() > 0 && !is_known() && beneath::announced_size(&file).is_none() {
            return self.enter(place, &file, &found);
        }
        let origin = self.origin(&file, &found);
        let measured = &self.context.measured;
        let pages = database.as_ref().map(|database| {
            let own = (!is_reserved).then(|| self.measure(place, database, thread));
            own.flatten().unwrap_or_else(|| database.seen().0.pages)
        });
        let private = (found.is_file() && path.is_some())
            .then(|| self.choose(place, thread, origin, database.as_deref().zip(pages)));
        let (id, node) = private.flatten().unwrap_or((origin.number, Node::default()));
        let mut description = Description::new(id, &found)?;
        match (&node.connection, database.as_ref().zip(pages)) {
            (Some(connection), Some((database, _))) if connection.is_sqlite => {
                description.show_database(connection.shown(), database.seen().1);
            }
            (Some(connection), _) => description.show_database(connection.shown(), connection.modified),
            (None, Some((database, pages))) => description.show_pages(pages, database.seen().1),
            (None, None) => {}
        }
        let mut description = self.count(description, place, origin);
        if let Some((database, pages)) = database.zip(pages) {
            if measured.forbid_caching(&database, pages) {
                description.valid = Duration::ZERO;
            }
            let mut nodes = self.nodes.lock();
            let node = nodes.get(id)?;
            node.database = Some(database.name.clone());
            if found.len() == PLACEHOLDER_SIZE && limits::can_spare(&file) {
                node.database_file = Some(Arc::new(file));
            }
        }
        if node.alias.is_some() {
            description.valid = Duration::ZERO;
            self.nodes.lock().get(id)?.alias = node.alias;
        }
        Ok(cache(description))
    }

    /// Returns the pages of the snapshot that is kept for this thread's next open, if any.
    fn measure(&self, place: &Place, database: &Arc<Shared>, thread: u32) -> Option<u32> {
        let context = &self.context;
        let is_connected = || {
            let process = process_of(thread);
            self.nodes.lock().connections_at(place).any(|it| it.0 == process)
        };
        context.measured.take(&context.cluster, database, thread, |call| {
            // SQLite calls `stat` for its open connections.
            !context.folder.is_cut_off() && (call != Some(Call::Stat) || !is_connected())
        })
    }

    /// Describes a file by its shared inode.
    pub(crate) fn enter(&self, place: &Place, file: &File, found: &Metadata) -> io::Result<Description> {
        let origin = self.origin(file, found);
        Ok(self.count(Description::new(origin.number, found)?, place, origin))
    }

    fn enter_directory(&self, place: &Place, directory: File, found: &Metadata) -> io::Result<Description> {
        let description = self.enter(place, &directory, found)?;
        if limits::can_spare(&directory) {
            self.nodes
                .lock()
                .get(description.attributes.ino.0)?
                .directory
                .get_or_insert_with(|| Arc::new(directory));
        }
        Ok(description)
    }

    fn count(&self, description: Description, place: &Place, origin: Origin) -> Description {
        let FileAttr {
            ino: INodeNo(id), size, ..
        } = description.attributes;
        self.nodes.lock().found(id, place, origin, size);
        Description {
            generation: if is_private(id) { 0 } else { origin.generation },
            ..description
        }
    }

    /// Returns whether SQLite would take a file at this place for a part of another one that exists.
    pub(crate) fn is_side_file(&self, place: &Place) -> bool {
        side_file(place).is_some_and(|(main, _)| self.examine(&main).is_ok_and(|it| it.1.is_file()))
    }

    /// Returns whether a removal is meant for a view's private `-shm` file, and not for a real file of that name.
    pub(crate) fn deletes_private_index(&self, place: &Place, thread: u32) -> bool {
        let Some((database, "-shm")) = side_file(place) else {
            return false;
        };
        let all: Vec<_> = self
            .nodes
            .lock()
            .opened()
            .filter_map(|(_, it)| it.connection.clone())
            .collect();
        all.iter()
            .any(|it| it.target.place == database && it.may_delete_index(thread))
    }

    /// Returns the inode of a view's side file. SQLite uses a WAL whenever it finds one, and fails if it cannot, as with `nolock=1`.
    pub(crate) fn private_side_file(&self, place: &Place, thread: u32) -> Option<io::Result<u64>> {
        let (database, suffix) = side_file(place)?;
        let (gate, process) = (&self.context.gate, process_of(thread));
        if suffix == "-journal" {
            gate.expect_read(process, &database, thread);
        }
        match (gate.find(process, &database)?, suffix) {
            ((_, node), "-wal") => Some(Ok(node | WAL)),
            ((true, node), "-shm") => Some(Ok(node | INDEX)),
            ((true, _), _) => Some(fail(libc::ENOENT)),
            _ => None,
        }
    }

    /// Returns the private inode that this thread finds at a place, if any. A database comes with the pages to show.
    fn choose(
        &self,
        place: &Place,
        thread: u32,
        origin: Origin,
        database: Option<(&Shared, u32)>,
    ) -> Option<(u64, Node)> {
        // The connection that has created a database keeps the inode of the empty file, which the placeholder has replaced.
        let is_former = |number: u64| database.is_some() && !is_private(number) && number != origin.number;
        {
            let nodes = self.nodes.lock();
            if let Some(reserved) = nodes.reservations.get(&thread).filter(|it| it.place == *place) {
                return Some((reserved.node, Node::default()));
            }
            if !nodes.recent.keys().any(|(_, it)| it == place)
                && nodes.connections_at(place).count() < 2
                && !nodes.connections_at(place).any(|it| is_former(it.1))
            {
                return None;
            }
        }
        let process = process_of(thread);
        let id = {
            let mut nodes = self.nodes.lock();
            let own: Vec<_> = nodes.connections_at(place).filter(|it| it.0 == process).collect();
            // While it opens a file, SQLite holds a global mutex and waits for the connection that has this number. That one
            // may be waiting at the gate for another, which needs the mutex.
            if own.len() > 1 {
                return own
                    .contains(&(process, origin.number))
                    .then(|| (nodes.new_private(), Node::default()));
            }
            match own.first() {
                Some(&(_, number)) if is_former(number) => number,
                _ => *nodes.recent.get(&(process, place.clone()))?,
            }
        };
        let node = self.node(id).ok()?;
        // The answer sets the size of the kernel's inode, which must stay that of its view.
        let fits = match (&node.connection, database) {
            (Some(it), Some((database, _))) if it.database.name != database.name => false,
            (Some(it), Some((_, pages))) if is_former(id) || it.shown().0 != pages => {
                let mut double = Node::default();
                double.alias = Some(id);
                return Some((self.nodes.lock().new_private(), double));
            }
            (Some(_), Some(_)) => true,
            (None, Some(_)) => is_private(id) && node.file.is_none(),
            (None, None) => node.file.is_some() && node.origin == origin,
            (Some(_), None) => false,
        };
        fits.then_some((id, node))
    }

    /// Returns the database that is shown at a path, with its present size if there is a leader.
    fn current_database(&self, path: &str) -> Option<Arc<Shared>> {
        let folder = &self.context.folder;
        let database = self.context.cluster.shared(&folder.shown_database(path)?).ok()?;
        if !folder.is_cut_off() {
            database.probe();
        }
        Some(database)
    }

    fn describe_side_file(&self, id: u64) -> io::Result<Description> {
        let mut side = Description::new(id, &self.locate(ROOT)?.metadata()?)?;
        side.show_database(
            (1, if id & WAL != 0 { WAL_HEADER } else { INDEX_SIZE }),
            SystemTime::UNIX_EPOCH,
        );
        // Only the view's own process finds it.
        (side.attributes.kind, side.attributes.perm) = (FileType::RegularFile, 0o606);
        side.attributes.gid = u32::from(u16::MAX);
        if self.connection(id & !WAL).is_some_and(|it| it.hides_wal()) {
            (side.attributes.size, side.valid) = (0, Duration::ZERO);
        }
        Ok(side)
    }

    pub(crate) fn describe(&self, id: u64, thread: u32) -> io::Result<Description> {
        if id & (WAL | INDEX) != 0 {
            let side = self.describe_side_file(id)?;
            // This is the last request of SQLite's search, and it opens no empty WAL.
            if side.attributes.size == 0 {
                self.context.gate.leave(id & !WAL);
            }
            return Ok(side);
        }
        let (file, node) = (self.locate(id), self.node(id).unwrap_or_default());
        if let Some(connection) = &node.connection {
            connection.note_stat(thread)?;
        }
        if let Some(database) = &node.database {
            self.context.measured.confirm(database, thread);
        }
        let Ok(file) = file else {
            return self.describe_held(id, node.size);
        };
        let found = file.metadata()?;
        let mut description = Description::new(id, &found)?;
        if let Some(connection) = &node.connection {
            description.show_database(connection.shown(), connection.modified);
        } else if let Some(size) = self.replacement_size(id, &node) {
            description.show_database((0, size), SystemTime::now());
        } else if (is_superseded(&found) || (found.is_file() && node.file.is_none()))
            && let Some(database) = self.covered_node(id).and_then(|path| self.current_database(&path))
        {
            let (measured, (seen, modified)) = (&self.context.measured, database.seen());
            let own = measured.pages(&database, thread).filter(|_| node.file.is_none());
            description.show_pages(own.unwrap_or(seen.pages), modified);
            if measured.forbid_caching(&database, seen.pages) {
                description.valid = Duration::ZERO;
            }
        } else if is_superseded(&found)
            && !self
                .covered_node(id)
                .is_some_and(|path| self.context.folder.knows(&path))
        {
            // Another host has removed the database that the file became. It must not seem empty.
            return fail(libc::ESTALE);
        }
        // An open of this inode must not find the number of another connection.
        if node.alias.is_some() && node.file.is_none() {
            description.valid = Duration::ZERO;
        }
        description.attributes.ino = INodeNo(node.alias.unwrap_or(id));
        Ok(description)
    }

    /// Describes a database that has lost the file by which it was found.
    fn describe_held(&self, id: u64, last_size: u64) -> io::Result<Description> {
        let mut held = Description::new(id, &self.locate_held(id)?.metadata()?)?;
        match self
            .held_path(id)
            .and_then(|path| self.current_database(&path))
            .map(|it| it.seen())
        {
            Some((seen, modified)) => held.show_pages(seen.pages, modified),
            None => (held.attributes.size, held.attributes.blocks) = (last_size, last_size / 512),
        }
        held.valid = Duration::ZERO;
        Ok(held)
    }

    fn replacement_size(&self, id: u64, node: &Node) -> Option<u64> {
        node.file.as_ref().filter(|_| is_private(id))?;
        let handle = self.handle_of(id)?;
        let writing = handle.file()?.writing.lock();
        writing.replacement.as_ref()?.size()
    }

    pub(crate) fn list(&self, id: u64) -> io::Result<Listing> {
        if let Some(path) = self.path(id).ok().as_ref().and_then(|it| it.to_str()) {
            self.context.folder.refresh(path);
        }
        let parent = self.node(id).ok().and_then(|it| it.place).map_or(ROOT, |it| it.parent);
        let mut listing = vec![
            (id, FileType::Directory, ".".into()),
            (parent, FileType::Directory, "..".into()),
        ];
        let directory = self.locate(id)?;
        for entry in fs::read_dir(beneath::path_of(&directory))? {
            let entry = entry?;
            let kind = entry.file_type().ok().and_then(FileType::from_std);
            let kind = kind.filter(|_| !entry.file_name().as_bytes().starts_with(TEMPORARY_PREFIX.as_bytes()));
            // A program that copies or cleans its folder must not meet the files that are set aside.
            let kind = kind.filter(|_| entry.file_name() != dqlitepy_files::ASIDE);
            listing.extend(kind.map(|kind| (entry.ino(), kind, entry.file_name())));
        }
        Ok(listing)
    }
}
