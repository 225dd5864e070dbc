//! The inodes that the kernel knows.
//!
//! A *shared* inode stands for a file beneath and has its number. A *private* one serves a single open of a database, so that the
//! kernel keeps a cache for each view, and SQLite does not merge the locks of a process's connections.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::fs::{File, Metadata};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::beneath::{Place, fail, name_of};
use crate::connection::Connection;

pub(crate) const ROOT: u64 = 1;
/// Marks a number that is hashed, because the file is on another device or its own does not fit.
const HASHED: u64 = 1 << 59;
const PRIVATE: u64 = 1 << 60;
/// Outdated places can form a cycle.
const DEEPEST: usize = 4096;

pub(crate) fn is_private(node: u64) -> bool {
    node & PRIVATE != 0
}

fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

/// Identifies a file beneath. File systems reuse numbers at once.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Origin {
    pub(crate) number: u64,
    pub(crate) generation: u64,
}

impl Origin {
    pub(crate) fn of(file: &File, found: &Metadata, device: u64) -> Self {
        Self {
            number: Self::number_of(found, device),
            generation: hash(dqlitepy_c_library::birth(file, found)) >> 32,
        }
    }

    pub(crate) fn number_of(found: &Metadata, device: u64) -> u64 {
        if found.dev() == device && (ROOT + 1..HASHED).contains(&found.ino()) {
            found.ino()
        } else {
            HASHED | (hash((found.dev(), found.ino())) % HASHED)
        }
    }
}

/// The state of an ordinary file that the kernel's pages have.
#[derive(Clone, Copy)]
pub(crate) struct CachedContent {
    /// `caching_since`, and the file's change time and size.
    pub(crate) version: (Instant, Duration, u64),
    /// The handle whose open drops the older pages, until its `close` proves that the kernel has done so.
    pub(crate) dropper: Option<u64>,
}

#[derive(Clone, Default)]
pub(crate) struct Node {
    /// Where it was last found. None if it was removed while open.
    pub(crate) place: Option<Place>,
    /// The name that the kernel may use without a lookup, and when that was last allowed.
    pub(crate) cached_name: Option<(Place, Instant)>,
    pub(crate) cached_content: Option<CachedContent>,
    /// The value of `Tree::moments` when the file was created, or emptied to be written anew.
    pub(crate) moments: u64,
    pub(crate) origin: Origin,
    /// Is set while it is open. Other inodes hold no descriptor, because the kernel may know millions.
    pub(crate) file: Option<Arc<File>>,
    /// The file after it has lost that name. A call that has looked the name up just before still needs it, and if another file
    /// got its number meanwhile, the kernel would fail that call with `EIO`.
    pub(crate) removed: Option<Arc<File>>,
    /// The same for the file of a database, which other hosts may remove at any time. It gives only attributes.
    pub(crate) database_file: Option<Arc<File>>,
    /// The database that the last lookup has found.
    pub(crate) database: Option<String>,
    /// A directory, while descriptors are plentiful. It may be a working directory, and other hosts rename and remove it.
    pub(crate) directory: Option<Arc<File>>,
    /// The thread whose open has failed with `ESTALE` since the last lookup.
    pub(crate) refused: Option<u32>,
    /// A descriptor was closed. If it was the last one, the kernel says so only later.
    pub(crate) is_closing: bool,
    pub(crate) connection: Option<Arc<Connection>>,
    /// The process that has last opened it as a database, and the number that `fstat` shows if that is not its own.
    pub(crate) process: u32,
    pub(crate) alias: Option<u64>,
    /// The size that the last lookup has told the kernel.
    pub(crate) size: u64,
    lookups: u64,
    opens: usize,
}

impl Node {
    pub(crate) fn note_close(&mut self, handle: u64) {
        self.is_closing = true;
        if let Some(content) = &mut self.cached_content {
            content.dropper.take_if(|it| *it == handle);
        }
    }
}

/// The private inode that a thread gets when it repeats an open.
pub(crate) struct Reservation {
    pub(crate) place: Place,
    pub(crate) node: u64,
    /// The inode of the first attempt.
    pub(crate) tried: u64,
}

#[derive(Default)]
pub(crate) struct Nodes {
    all: HashMap<u64, Node>,
    open: HashSet<u64>,
    serial: u64,
    /// When this host has become active. The kernel may cache nothing while this is None.
    pub(crate) caching_since: Option<Instant>,
    /// The latest time of any `cached_name`.
    pub(crate) last_cached: Option<Instant>,
    pub(crate) reservations: HashMap<u32, Reservation>,
    /// The private inode that a process has last opened at a place. Programs compare `stat` with `fstat`.
    pub(crate) recent: HashMap<(u32, Place), u64>,
}

impl Nodes {
    pub(crate) fn get(&mut self, node: u64) -> io::Result<&mut Node> {
        self.all.get_mut(&node).map_or_else(|| fail(libc::ESTALE), Ok)
    }

    pub(crate) fn opened(&self) -> impl Iterator<Item = (u64, &Node)> {
        self.open.iter().filter_map(|id| Some((*id, self.all.get(id)?)))
    }

    /// Returns the path relative to the folder.
    pub(crate) fn path(&self, mut node: u64) -> io::Result<PathBuf> {
        let mut names = Vec::new();
        while node != ROOT {
            let Some(place) = self
                .all
                .get(&node)
                .and_then(|it| it.place.as_ref())
                .filter(|_| names.len() < DEEPEST)
            else {
                return fail(libc::ESTALE);
            };
            names.push(&place.name);
            node = place.parent;
        }
        Ok(names.into_iter().rev().collect())
    }

    /// Returns the directory that an inode is or lies in, and its name there, if that directory is kept open.
    pub(crate) fn anchor(&self, id: u64) -> Option<(Arc<File>, Option<OsString>)> {
        let node = self.all.get(&id)?;
        if let Some(own) = &node.directory {
            return Some((Arc::clone(own), None));
        }
        let place = node.place.as_ref()?;
        Some((
            self.all.get(&place.parent)?.directory.clone()?,
            Some(place.name.clone()),
        ))
    }

    /// Lets an inode use the descriptor of its only handle, which halves their number.
    pub(crate) fn borrow_file(&mut self, id: u64, file: &Arc<File>) {
        if let Some(node) = self.all.get_mut(&id).filter(|it| it.opens == 1) {
            node.file = Some(Arc::clone(file));
        }
    }

    /// Undoes that when the handle ends, or the file would stay open for writing as long as any reader.
    pub(crate) fn return_file(&mut self, id: u64, file: &Arc<File>) {
        if let Some(own) = self
            .all
            .get_mut(&id)
            .and_then(|it| it.file.as_mut())
            .filter(|it| Arc::ptr_eq(it, file))
            && let Ok(named) = name_of(file)
        {
            *own = Arc::new(named);
        }
    }

    /// Returns the process and the shown number of each inode at a place that a SQLite may have open.
    pub(crate) fn connections_at(&self, place: &Place) -> impl Iterator<Item = (u32, u64)> {
        let all = self
            .opened()
            .filter(move |(_, it)| it.process != 0 && it.place.as_ref() == Some(place));
        all.map(|(id, it)| (it.process, it.alias.unwrap_or(id)))
    }

    pub(crate) fn new_private(&mut self) -> u64 {
        self.serial += 1;
        PRIVATE | self.serial
    }

    /// Returns a new private inode with one lookup.
    pub(crate) fn hidden(&mut self, place: &Place) -> u64 {
        let id = self.new_private();
        self.found(id, place, Origin::default(), 0);
        id
    }

    pub(crate) fn reserve(&mut self, thread: u32, place: Place, tried: u64) {
        let node = self.new_private();
        self.reservations.insert(thread, Reservation { place, node, tried });
    }

    /// Counts a lookup.
    pub(crate) fn found(&mut self, id: u64, place: &Place, origin: Origin, size: u64) {
        let node = self.all.entry(id).or_default();
        (node.place, node.size, node.lookups) = (Some(place.clone()), size, node.lookups + 1);
        (node.refused, node.database) = (None, None);
        if node.opens == 0 && node.origin != origin {
            (node.origin, node.cached_name, node.cached_content) = (origin, None, None);
        }
    }

    /// Returns the inode if it has ended.
    pub(crate) fn forget(&mut self, id: u64, lookups: u64) -> Option<Node> {
        let node = self.all.get_mut(&id)?;
        node.lookups = node.lookups.saturating_sub(lookups);
        if (node.lookups, node.opens) != (0, 0) {
            return None;
        }
        if is_private(id) {
            self.recent.retain(|_, it| *it != id);
        }
        self.all.remove(&id)
    }

    pub(crate) fn hold(&mut self, id: u64, file: &Arc<File>) -> io::Result<()> {
        let node = self.get(id)?;
        node.opens += 1;
        node.file.get_or_insert_with(|| Arc::clone(file));
        self.open.insert(id);
        Ok(())
    }

    /// Ends an open. If that is the last one of a connection, returns the connection instead; close it, and call this again.
    pub(crate) fn release(&mut self, id: u64) -> Option<Arc<Connection>> {
        let node = self.all.get_mut(&id)?;
        if node.opens == 1 && node.connection.is_some() {
            return node.connection.take();
        }
        node.opens -= 1;
        if node.opens == 0 {
            (node.file, node.alias, node.process, node.is_closing) = (None, None, 0, false);
            self.open.remove(&id);
            self.forget(id, 0);
        }
        None
    }

    /// Gives the open inodes and `also` new places. Each pair has the former place first.
    pub(crate) fn moved(&mut self, also: &[u64], moves: &[(&Place, Option<&Place>)]) {
        let follow = |place: Place| match moves.iter().find(|(from, _)| **from == place) {
            Some((_, to)) => to.cloned(),
            None => Some(place),
        };
        for id in self.open.iter().chain(also.iter().filter(|id| !self.open.contains(id))) {
            if let Some(node) = self.all.get_mut(id) {
                node.place = node.place.take().and_then(follow);
                node.cached_name = (node.cached_name.take()).and_then(|(place, given)| Some((follow(place)?, given)));
            }
        }
    }
}
