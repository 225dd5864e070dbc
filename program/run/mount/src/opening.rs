//! Opens files, and gives each open of a database a private inode with a view.
//!
//! A lookup does not tell whether an open follows. So an open that needs another inode fails with `ESTALE`, and the kernel repeats
//! it with the one that was reserved for its thread.

use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use dqlitepy_c_library::O_ACCMODE;
use dqlitepy_files::Edit;
use dqlitepy_folder::protocol::PLACEHOLDER_SIZE;
use fuser::FopenFlags;
use libc::{O_EXCL, O_RDONLY, O_RDWR, O_TRUNC, O_WRONLY};
use parking_lot::Mutex;
use rustix::fs::{Mode, OFlags};

use crate::attributes::Birth;
use crate::beneath::{self, Place, announced_size, fail};
use crate::connection::{Connection, FAILED, INDEX, Target, WAL};
use crate::gate::Stage;
use crate::handle::{Handle, OpenFile, Writing, is_like_sqlite, is_like_writing_sqlite, is_writable};
use crate::held::UNCACHED;
use crate::lookup::{Description, is_superseded, side_file};
use crate::nodes::{Nodes, ROOT, is_private};
use crate::processes::{process_of, with_forkers};
use crate::tree::Tree;

/// How long an open waits to learn whether a `close` just before it was the last one of the inode.
const CLOSING: Duration = Duration::from_millis(100);

/// A handle, and how the kernel treats it.
pub(crate) type Opened = (u64, FopenFlags);

impl Tree {
    pub(crate) fn open(&self, id: u64, flags: i32, thread: u32) -> io::Result<Opened> {
        if id & (WAL | INDEX) != 0 {
            return self.open_side_file(id, flags, thread);
        }
        self.admit_open()?;
        let reserved = self.nodes.lock().reservations.remove(&thread);
        let is_repeated = reserved.as_ref().is_some_and(|it| it.tried == id);
        let tried = reserved.as_ref().filter(|it| it.node == id).map(|it| it.tried);
        let opened = self.open_file(id, flags, thread, tried.unwrap_or(id));
        if opened.as_ref().err().and_then(io::Error::raw_os_error) != Some(libc::ESTALE) {
            return opened;
        }
        if self.nodes.lock().get(id)?.refused.replace(thread) == Some(thread) {
            return self.open_again(id, flags, thread);
        }
        let (place, path) = (self.node(id)?.place, self.covered_node(id));
        let is_known = path.as_ref().is_some_and(|path| self.context.folder.knows(path));
        let is_leftover = |place: &Place| {
            let (file, found) = self.examine(place)?;
            io::Result::Ok(!is_known && beneath::is_placeholder(&file, &found))
        };
        if is_repeated && !place.as_ref().is_some_and(|it| is_leftover(it).unwrap_or(false)) {
            return self.open_again(id, flags, thread);
        }
        // The kernel repeats an open only once, so the program would see `ESTALE` for a database that has just gone.
        if let Some(first) = reserved.filter(|it| it.node == id || Some(&it.place) == place.as_ref())
            && is_leftover(&first.place)
                .unwrap_or_else(|it| matches!(it.raw_os_error(), Some(libc::ENOENT | libc::ESTALE)))
        {
            return fail(libc::ENOENT);
        }
        if let Some(place) = place.filter(|_| tried.is_none() && path.is_some())
            && (is_like_sqlite(flags) || is_known || is_leftover(&place).unwrap_or(false))
        {
            self.nodes.lock().reserve(thread, place, id);
        }
        opened
    }

    /// Opens an inode for which the kernel has repeated the open without a lookup, as it does for `/dev/fd/N`.
    fn open_again(&self, id: u64, flags: i32, thread: u32) -> io::Result<Opened> {
        let (handle, connection) = (self.handle_of(id), self.connection(id));
        let can_share = |first: &&OpenFile| {
            first.twin.is_some() && connection.is_none()
                || (flags & (O_ACCMODE | O_TRUNC) == O_RDONLY && connection.as_ref().is_none_or(|it| !it.is_sqlite))
        };
        let first = handle.as_deref().and_then(Handle::file).filter(can_share);
        let Some(first) = first.filter(|it| it.writing.lock().replacement.is_none()) else {
            return self.open_held(id, flags, thread);
        };
        let file = match connection {
            Some(_) => Arc::clone(&first.file),
            None => Arc::new(beneath::reopen(&first.file, flags & !O_TRUNC)?),
        };
        self.nodes.lock().hold(id, &file)?;
        let open = OpenFile {
            node: id,
            file,
            flags,
            may_connect: false,
            twin: first.twin,
            writing: Mutex::default(),
        };
        let opened = self.add_file(open, connection.is_none(), thread);
        if flags & O_TRUNC != 0 {
            self.truncate(id, Some(opened.0), 0, thread)
                .inspect_err(|_| self.release(id, opened.0))?;
        }
        Ok(opened)
    }

    /// Opens the database of such an inode, wherever it is now.
    fn open_held(&self, id: u64, flags: i32, thread: u32) -> io::Result<Opened> {
        let writes = flags & (O_ACCMODE | O_TRUNC) != O_RDONLY;
        // SQLite needs an inode of its own, and a writer would change the size that the kernel shows to this one's view.
        if is_like_sqlite(flags) || (writes && self.connection(id).is_some()) {
            return fail(libc::ESTALE);
        }
        self.context.folder.refresh("");
        let handle = match self.held_path(id) {
            Some(path) => {
                self.with_hidden_inode(&path, |hidden| self.open_file(hidden, flags, thread, hidden))?
                    .0
            }
            None if writes => return fail(libc::ESTALE),
            None => self.open_removed(id, flags, thread)?,
        };
        let _ = self.context.drop_attributes(id);
        Ok((handle, UNCACHED))
    }

    fn open_side_file(&self, id: u64, flags: i32, thread: u32) -> io::Result<Opened> {
        let node = id & !(WAL | INDEX);
        // Another thread that merely reads or copies this name would take the file from SQLite, which would then overwrite a real
        // one. But Go may move SQLite itself to another thread.
        let is_sqlite = is_like_sqlite(flags) || self.context.gate.has_entered(node, thread);
        let Some(connection) = self.connection(node).filter(|_| is_sqlite) else {
            return fail(libc::ENOENT);
        };
        connection.open_side(id & (WAL | INDEX), thread)?;
        Ok(match id & WAL {
            0 => (self.add_handle(Handle::Index(connection)), FopenFlags::FOPEN_NOFLUSH),
            // The kernel's cache would split writes.
            _ => (self.add_handle(Handle::Wal(connection)), FopenFlags::FOPEN_DIRECT_IO),
        })
    }

    fn open_file(&self, id: u64, flags: i32, thread: u32, tried: u64) -> io::Result<Opened> {
        let (file, node) = (self.locate(id)?, self.node(id)?);
        if flags & (O_ACCMODE | O_TRUNC) != 0 {
            // `run --attach` opens this empty file to lock it.
            self.path(id)
                .ok()
                .filter(|it| !it.ends_with("run.lock"))
                .map_or(Ok(()), |it| self.protect(&it))?;
        }
        let (found, path) = (file.metadata()?, self.covered_node(id));
        let folder = &self.context.folder;
        let mut is_known = path.as_ref().is_some_and(|path| folder.knows(path));
        // The database may be losing its path right now. A reader must not get the placeholder's text as its content.
        if !is_known && beneath::is_placeholder(&file, &found) {
            is_known = path
                .as_ref()
                .map_or(Ok(false), |path| folder.knows_after_change(path))?;
            // A hard link outside the mount may keep a placeholder that has lost its path.
            let is_at = |path: &String| {
                let present = self
                    .walk(path.as_ref())
                    .and_then(|it| Ok(self.origin(&it, &it.metadata()?)));
                present.is_ok_and(|it| it == self.origin(&file, &found))
            };
            if !is_known && (file.metadata()?.nlink() == 0 || !path.as_ref().is_none_or(is_at)) {
                return fail(libc::ESTALE);
            }
        }
        let may_connect = is_known
            || (path.is_some()
                && is_like_sqlite(flags)
                && !node.place.as_ref().is_some_and(|it| self.is_side_file(it))
                && (found.len() == 0 || announced_size(&file).is_some()));
        // It could not become a database any more.
        if node.removed.is_some() && found.nlink() == 0 && found.len() == 0 && is_like_writing_sqlite(flags) {
            return fail(libc::ESTALE);
        }
        // An empty file may be anything, and mappings agree only on one inode. A database gets another file beneath.
        let is_suitable = is_private(id) || (!is_known && found.len() == 0 && found.nlink() == 1);
        {
            let mut nodes = self.nodes.lock();
            if may_connect && is_suitable && !is_private(id) {
                let is_closing = |nodes: &mut Nodes| nodes.get(id).is_ok_and(|it| it.is_closing);
                self.released.wait_while_for(&mut nodes, is_closing, CLOSING);
                nodes.get(id)?.is_closing = false;
            }
            let node = nodes.get(id)?;
            if node.connection.is_some() || ((may_connect || is_private(id)) && (node.file.is_some() || !is_suitable)) {
                if let Some(place) = node.place.clone().filter(|_| !may_connect) {
                    nodes.recent.remove(&(process_of(thread), place));
                }
                return fail(libc::ESTALE);
            }
            nodes.hold(id, &file)?;
        }
        let open = || {
            if may_connect {
                self.assign(id, flags, thread, tried)?;
            }
            let mut replacement = None;
            match &path {
                Some(path) if flags & O_TRUNC != 0 || (flags & O_WRONLY != 0 && is_known) => {
                    replacement = self.replacement(path, flags & O_TRUNC != 0, thread)?;
                }
                Some(path) if is_known => {
                    // The folder logs a refusal, and the database is then as before.
                    let _ = self.end_restore(path, thread);
                    let is_placeholder = found.len() == PLACEHOLDER_SIZE;
                    match self.connect(id, path, flags, thread, is_placeholder && is_like_writing_sqlite(flags))? {
                        Some(connection) if connection.shown().1 != node.size => self.context.drop_attributes(id)?,
                        None if is_placeholder => return fail(libc::ENOENT),
                        _ => {}
                    }
                }
                _ => {}
            }
            let is_plain = replacement.is_none() && self.connection(id).is_none();
            // A host that was cut off learns only now that the database is deleted. Reads would be outdated, and writes lost.
            if let Some(place) = node.place.as_ref().filter(|_| is_plain && is_known) {
                let present = self.examine(place)?;
                let is_replaced = self.origin(&present.0, &present.1) != self.origin(&file, &found);
                if is_replaced && is_writable(flags) && !is_like_sqlite(flags) {
                    return fail(libc::ESTALE);
                }
            }
            let is_new = self.begin_upload(id, &file, &found, flags & O_TRUNC != 0)?;
            let file = if is_plain && flags & O_TRUNC != 0 {
                self.edit(id, &file, Edit::Resize(0), || beneath::reopen(&file, flags))
            } else if is_plain {
                beneath::reopen(&file, flags)
            } else {
                file.try_clone()
            }?;
            // A writer without locks gets a message at its first write to an empty file.
            let may_read = may_connect && is_like_sqlite(flags) && (found.len() > 0 || !is_writable(flags));
            if let Some(place) = node.place.as_ref().filter(|_| may_read) {
                self.context.gate.approach(id, process_of(thread), place, Stage::Opened);
            }
            let is_twin = is_plain && is_private(id) && announced_size(&file).is_none();
            let writing = Writing {
                is_changed: is_plain && flags & O_TRUNC != 0,
                is_new,
                replacement,
                ..Writing::default()
            };
            let (handle, mut treatment) = self.add_file(
                OpenFile {
                    node: id,
                    file: Arc::new(file),
                    flags,
                    may_connect,
                    twin: is_twin.then(|| self.number(&found)),
                    writing: Mutex::new(writing),
                },
                is_plain,
                thread,
            );
            let is_ordinary = path.is_some() && !may_connect && flags & O_TRUNC == 0;
            treatment.set(
                FopenFlags::FOPEN_KEEP_CACHE,
                is_ordinary && self.keeps_content(id, handle, &found),
            );
            Ok((handle, treatment))
        };
        open().inspect_err(|_| self.release_node(id))
    }

    /// Gives an inode to the caller's process. `cp` needs `fstat` to show the number that `stat` did, and SQLite needs another
    /// number for each connection.
    fn assign(&self, id: u64, flags: i32, thread: u32, tried: u64) -> io::Result<()> {
        let process = process_of(thread);
        let family =
            (tried != id && !is_private(tried) && !is_like_writing_sqlite(flags)).then(|| with_forkers(process));
        let mut nodes = self.nodes.lock();
        let is_taken = |family: &Vec<u32>| {
            nodes
                .opened()
                .any(|(id, it)| it.alias.unwrap_or(id) == tried && family.contains(&it.process))
        };
        let alias = family.filter(|family| !is_taken(family)).map(|_| tried);
        let node = nodes.get(id)?;
        (node.process, node.alias) = (process, alias);
        if let Some(place) = node.place.clone().filter(|_| is_private(id) && alias.is_none()) {
            nodes.recent.insert((process, place), id);
        }
        drop(nodes);
        alias.map_or(Ok(()), |_| self.context.drop_attributes(id))
    }

    fn add_file(&self, mut open: OpenFile, is_plain: bool, thread: u32) -> Opened {
        if is_plain && is_writable(open.flags) && !(open.may_connect && is_like_sqlite(open.flags)) {
            open.set_busy(true);
            open.writing.get_mut().writer = Some(thread);
        }
        self.nodes.lock().borrow_file(open.node, &open.file);
        let mut treatment = FopenFlags::empty();
        treatment.set(
            FopenFlags::FOPEN_DIRECT_IO,
            open.twin.is_some() || open.writing.get_mut().replacement.is_some(),
        );
        treatment.set(
            FopenFlags::FOPEN_NOFLUSH,
            !is_plain && is_like_writing_sqlite(open.flags),
        );
        (self.add_handle(Handle::File(open)), treatment)
    }

    /// Gives an open inode a view, if its path has a database. For SQLite, the folder creates or imports that.
    pub(crate) fn connect(
        &self,
        id: u64,
        path: &str,
        flags: i32,
        thread: u32,
        is_sqlite: bool,
    ) -> io::Result<Option<Arc<Connection>>> {
        if is_sqlite && !self.context.folder.knows(path) {
            self.await_cut()?;
        }
        let database = match is_sqlite {
            true => self
                .context
                .folder
                .open(path)?
                .map(|[name, fences]| (name, Some(fences))),
            false => self.context.folder.database(path)?.map(|name| (name, None)),
        };
        let Some(((name, fences), place)) = database.zip(self.node(id)?.place) else {
            return Ok(None);
        };
        let target = Target {
            node: id,
            place,
            path: path.to_owned(),
            is_writable: is_writable(flags),
        };
        let connection = Connection::open(&self.context, target, &name, fences.as_deref(), thread)?;
        let mut nodes = self.nodes.lock();
        let slot = &mut nodes.get(id)?.connection;
        Ok(Some(Arc::clone(if is_sqlite {
            slot.insert(connection)
        } else {
            slot.get_or_insert(connection)
        })))
    }

    /// Returns the view through which a handle reads. A program may create an empty file, let SQLite fill it, and read it through its
    /// own descriptor.
    pub(crate) fn connect_reader(&self, open: &OpenFile, thread: u32) -> io::Result<Option<Arc<Connection>>> {
        let connection = self.connection(open.node);
        if connection.is_some() || !is_superseded(&open.file.metadata()?) {
            return Ok(connection);
        }
        let connect = |path: String| self.connect(open.node, &path, open.flags, thread, false).ok()?;
        self.covered_node(open.node)
            .and_then(connect)
            .map_or_else(|| fail(FAILED), |it| Ok(Some(it)))
    }

    /// Gives such descriptors their snapshots before the database loses its path. After a failure, their reads fail.
    pub(crate) fn connect_readers(&self, place: &Place, thread: u32) {
        let nodes: Vec<u64> = (self.nodes.lock().opened())
            .filter(|(_, it)| it.connection.is_none() && it.place.as_ref() == Some(place))
            .map(|it| it.0)
            .collect();
        for id in nodes {
            if let Some(open) = self.handle_of(id).as_deref().and_then(Handle::file) {
                // Its last descriptor may be closed meanwhile.
                let is_held = self
                    .locate(id)
                    .and_then(|file| self.nodes.lock().hold(id, &file))
                    .is_ok();
                if is_held {
                    let _ = self.connect_reader(open, thread);
                    self.release_node(id);
                }
            }
        }
    }

    pub(crate) fn create(
        &self,
        place: &Place,
        birth: Birth,
        flags: i32,
        thread: u32,
    ) -> io::Result<(Description, Opened)> {
        let path = self.path_at(place)?;
        self.protect(&path)?;
        self.admit_open()?;
        if let Some((database, _)) = side_file(place).filter(|_| flags & (O_ACCMODE | O_TRUNC | O_EXCL) == O_RDWR)
            && let Some(database) = self.covered(&self.path_at(&database)?)
            && self.context.folder.shown_database(&database).is_some()
        {
            let text = "a program opens its journal without SQLite's locks, so its commits would stay local. What to do: keep \
                the file local with --except";
            return self.context.refuse(&database, text);
        }
        let directory = self.locate(place.parent)?;
        let _turn = self.turn(true)?;
        let made = birth.create(&directory, |mode| {
            let flags = beneath::passed_flags(flags) | OFlags::CREATE | OFlags::EXCL;
            Ok(rustix::fs::openat(&*directory, &place.name, flags, Mode::from_raw_mode(mode))?.into())
        });
        if flags & O_EXCL == 0
            && made
                .as_ref()
                .is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists)
        {
            // Another host has created a database since the lookup.
            self.nodes.lock().reserve(thread, place.clone(), ROOT);
            return fail(libc::ESTALE);
        }
        let path = self.covered(&path);
        if let Some(path) = path
            .as_ref()
            .filter(|_| made.is_ok() && flags & (O_WRONLY | O_TRUNC | O_EXCL) != 0)
        {
            self.context.folder.expect_copy(path);
        }
        let may_connect = is_like_sqlite(flags) && path.is_some() && !self.is_side_file(place);
        self.adopt(place, made?, flags, may_connect, thread)
    }

    /// Creates a file without a name.
    pub(crate) fn create_unnamed(
        &self,
        parent: u64,
        birth: Birth,
        flags: i32,
        thread: u32,
    ) -> io::Result<(Description, Opened)> {
        self.admit_open()?;
        let directory = self.changeable(parent)?;
        let file = birth.create(&directory, |mode| {
            let flags = beneath::passed_flags(flags) | OFlags::TMPFILE;
            Ok(rustix::fs::openat(&*directory, ".", flags, Mode::from_raw_mode(mode))?.into())
        })?;
        let (description, opened) = self.adopt(
            &Place {
                parent,
                name: "".into(),
            },
            file,
            flags,
            false,
            thread,
        )?;
        self.nodes.lock().get(description.attributes.ino.0)?.place = None;
        Ok((description, opened))
    }

    fn adopt(
        &self,
        place: &Place,
        file: File,
        flags: i32,
        may_connect: bool,
        thread: u32,
    ) -> io::Result<(Description, Opened)> {
        let file = Arc::new(file);
        let description = self.enter(place, &file, &file.metadata()?)?;
        let node = description.attributes.ino.0;
        self.nodes.lock().hold(node, &file)?;
        if may_connect {
            self.assign(node, flags, thread, node)?;
        }
        let moments = self.moments();
        self.nodes.lock().get(node)?.moments = moments;
        let writing = Mutex::new(Writing {
            is_new: true,
            is_changed: flags & O_ACCMODE != O_RDONLY,
            ..Writing::default()
        });
        Ok((
            description,
            self.add_file(
                OpenFile {
                    node,
                    file,
                    flags,
                    may_connect,
                    twin: None,
                    writing,
                },
                true,
                thread,
            ),
        ))
    }

    pub(crate) fn open_directory(&self, id: u64) -> io::Result<Opened> {
        if id != ROOT {
            self.admit_open()?;
            let directory = self.locate(id)?;
            self.nodes.lock().hold(id, &directory)?;
        }
        Ok((
            self.add_handle(Handle::Directory(Mutex::default())),
            FopenFlags::empty(),
        ))
    }
}
