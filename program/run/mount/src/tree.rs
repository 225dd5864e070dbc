//! The state of the file system, and the way from an inode to its file beneath.

use std::collections::HashMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Once};

use parking_lot::{Condvar, Mutex, RwLock};

use crate::beneath::{self, Place, fail};
use crate::connection::{Connection, Context};
use crate::handle::Handle;
use crate::limits;
use crate::locks::Locks;
use crate::nodes::{Node, Nodes, Origin, ROOT, is_private};
use crate::replacement::Replacement;

pub(crate) struct Tree {
    pub(crate) context: Arc<Context>,
    /// The restores in pieces that lack some, by their paths.
    pub(crate) restores: Mutex<HashMap<String, Arc<Replacement>>>,
    pub(crate) ending_restore: Mutex<()>,
    pub(crate) nodes: Mutex<Nodes>,
    /// Is signalled when an open of an inode has ended.
    pub(crate) released: Condvar,
    pub(crate) locks: Locks,
    /// Is held exclusively while a file and its inode get another place.
    pub(crate) moving: RwLock<()>,
    pub(crate) handles: Mutex<HashMap<u64, Arc<Handle>>>,
    serial: AtomicU64,
    root: Arc<File>,
    device: u64,
    /// The data directory, if it is in the folder.
    inner_directory: Option<PathBuf>,
}

impl Tree {
    pub(crate) fn new(context: Context) -> io::Result<Self> {
        let rule = context.folder.rule();
        let root = File::open(&rule.root)?;
        Ok(Self {
            inner_directory: rule.directory.strip_prefix(&rule.root).ok().map(Path::to_owned),
            device: root.metadata()?.dev(),
            root: Arc::new(root),
            context: Arc::new(context),
            restores: Mutex::default(),
            ending_restore: Mutex::default(),
            nodes: Mutex::default(),
            released: Condvar::new(),
            locks: Locks::default(),
            moving: RwLock::default(),
            handles: Mutex::default(),
            serial: AtomicU64::new(1),
        })
    }

    pub(crate) fn origin(&self, file: &File, found: &Metadata) -> Origin {
        Origin::of(file, found, self.device)
    }

    pub(crate) fn number(&self, found: &Metadata) -> u64 {
        Origin::number_of(found, self.device)
    }

    pub(crate) fn node(&self, id: u64) -> io::Result<Node> {
        self.nodes.lock().get(id).cloned()
    }

    pub(crate) fn connection(&self, id: u64) -> Option<Arc<Connection>> {
        self.nodes.lock().get(id).ok()?.connection.clone()
    }

    pub(crate) fn path(&self, id: u64) -> io::Result<PathBuf> {
        let anchor = self.nodes.lock().anchor(id);
        let real = anchor.and_then(|(directory, name)| {
            let path = std::fs::read_link(beneath::path_of(&directory)).ok()?;
            let mut path = path.strip_prefix(&self.context.folder.rule().shown).ok()?.to_owned();
            path.extend(name);
            (directory.metadata().ok()?.nlink() > 0).then_some(path)
        });
        real.map_or_else(|| self.nodes.lock().path(id), Ok)
    }

    pub(crate) fn path_at(&self, place: &Place) -> io::Result<PathBuf> {
        Ok(self.path(place.parent)?.join(&place.name))
    }

    /// Returns the path as text if a database there is replicated.
    pub(crate) fn covered(&self, path: &Path) -> Option<String> {
        path.to_str()
            .filter(|path| self.context.folder.covers(path))
            .map(str::to_owned)
    }

    pub(crate) fn covered_node(&self, id: u64) -> Option<String> {
        self.covered(&self.path(id).ok()?)
    }

    /// Returns the file beneath. After `ESTALE`, the kernel looks its path up again.
    pub(crate) fn locate(&self, id: u64) -> io::Result<Arc<File>> {
        if id == ROOT {
            return Ok(Arc::clone(&self.root));
        }
        let _moving = self.moving.read();
        let node = self.node(id)?;
        if let Some(file) = node.file.or(node.directory).or(node.removed) {
            return Ok(file);
        }
        let anchor = self.nodes.lock().anchor(id);
        if let Some((directory, Some(name))) = anchor
            && let Ok(file) = beneath::child(&directory, &name)
            && self.origin(&file, &file.metadata()?) == node.origin
        {
            return Ok(Arc::new(file));
        }
        let path = self.path(id)?;
        let file = self.walk(&path)?;
        let found = file.metadata()?;
        // The folder replaces the file of a database whenever it likes, and the kernel repeats an open only once.
        let is_database =
            || is_private(id) && found.is_file() && path.to_str().is_some_and(|it| self.context.folder.knows(it));
        if self.origin(&file, &found) == node.origin || is_database() {
            Ok(file)
        } else {
            fail(libc::ESTALE)
        }
    }

    /// Returns the file at a path relative to the folder.
    pub(crate) fn walk(&self, path: &Path) -> io::Result<Arc<File>> {
        let step = |file: Arc<File>, name| beneath::child(&file, name).map(Arc::new);
        match path.iter().try_fold(Arc::clone(&self.root), step) {
            Err(error) if matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR)) => fail(libc::ESTALE),
            file => file,
        }
    }

    pub(crate) fn examine(&self, place: &Place) -> io::Result<(File, Metadata)> {
        let file = beneath::child(&*self.locate(place.parent)?, &place.name)?;
        file.metadata().map(|found| (file, found))
    }

    pub(crate) fn is_nodes(&self, path: &Path) -> bool {
        self.inner_directory
            .as_ref()
            .is_some_and(|directory| path.starts_with(directory))
    }

    /// Refuses a change in the data directory. A program that empties its folder would destroy this host's copy of all data.
    pub(crate) fn protect(&self, path: &Path) -> io::Result<()> {
        let text = "it belongs to the node, and was not changed. What to do: leave its directory out, or move that out of the \
            folder and name it with --dir";
        if self.is_nodes(path) {
            self.context.refuse(&path.to_string_lossy(), text)
        } else {
            Ok(())
        }
    }

    /// Returns the file of an inode that is about to be changed.
    pub(crate) fn changeable(&self, id: u64) -> io::Result<Arc<File>> {
        self.path(id).map_or(Ok(()), |path| self.protect(&path))?;
        self.locate(id)
    }

    /// Refuses an open that would leave the node too few descriptors.
    pub(crate) fn admit_open(&self) -> io::Result<()> {
        static WARNING: Once = Once::new();
        if limits::can_open(&self.root) {
            return Ok(());
        }
        let text = "programs have too many files open in the folder. What to do: raise the hard limit of `ulimit -n` for `run`";
        WARNING.call_once(|| self.context.folder.warn(text.to_owned()));
        fail(libc::ENFILE)
    }

    pub(crate) fn add_handle(&self, handle: Handle) -> u64 {
        let number = self.serial.fetch_add(1, Ordering::Relaxed);
        self.handles.lock().insert(number, Arc::new(handle));
        number
    }

    pub(crate) fn handle(&self, number: u64) -> io::Result<Arc<Handle>> {
        self.handles
            .lock()
            .get(&number)
            .cloned()
            .map_or_else(|| fail(libc::EBADF), Ok)
    }

    /// Returns one of the handles of a file's inode.
    pub(crate) fn handle_of(&self, id: u64) -> Option<Arc<Handle>> {
        let handles = self.handles.lock();
        handles
            .values()
            .find(|it| it.file().is_some_and(|it| it.node == id))
            .cloned()
    }

    pub(crate) fn release_node(&self, id: u64) {
        // The inode stays taken until its connection has left the gate.
        for connection in std::iter::from_fn(|| self.nodes.lock().release(id)) {
            connection.close();
        }
        self.released.notify_all();
    }

    /// Returns whether two open inodes share their locks. Those of a database outlast the files beneath.
    pub(crate) fn is_same_file(&self, one: u64, other: u64) -> bool {
        let is_database = || {
            self.covered_node(one)
                .is_some_and(|path| self.context.folder.knows(&path))
        };
        let is_same =
            |(one, other): (Node, Node)| one.origin == other.origin || (one.place == other.place && is_database());
        one == other || self.node(one).ok().zip(self.node(other).ok()).is_some_and(is_same)
    }
}
