//! Serves an inode of a database that a process holds without a name: an `O_PATH` descriptor, or one that it opens again through
//! `/proc/self/fd`. The kernel makes no lookup for these, and the folder replaces the placeholder at each rename.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use fuser::FopenFlags;
use parking_lot::Mutex;

use crate::beneath::{Place, fail};
use crate::connection::{Connection, Target};
use crate::handle::{Handle, OpenFile};
use crate::nodes::ROOT;
use crate::tree::Tree;

/// The kernel's cache of the inode may hold another snapshot.
pub(crate) const UNCACHED: FopenFlags = FopenFlags::FOPEN_DIRECT_IO.union(FopenFlags::FOPEN_KEEP_CACHE);

impl Tree {
    fn held_database(&self, id: u64) -> Option<String> {
        let node = self.node(id).ok()?;
        node.connection.map(|it| it.database.name.clone()).or(node.database)
    }

    /// Returns the present path of an inode's database, or that of the copy which has overwritten it.
    pub(crate) fn held_path(&self, id: u64) -> Option<String> {
        let (folder, last) = (&self.context.folder, self.covered_node(id));
        let Some(name) = self.held_database(id) else {
            return last.filter(|_| self.locate(id).is_ok());
        };
        folder
            .path_of(&name)
            .or_else(|| last.filter(|path| folder.knows(path) && folder.is_overwritten(&name)))
    }

    /// Returns the file that has an inode's attributes.
    pub(crate) fn locate_held(&self, id: u64) -> io::Result<Arc<File>> {
        self.locate(id).or_else(|error| match self.held_path(id) {
            Some(path) => match self.walk(Path::new(&path))? {
                file if file.metadata()?.is_file() => Ok(file),
                _ => Err(error),
            },
            None => self.node(id)?.database_file.ok_or(error),
        })
    }

    /// Calls `open` with a private inode at the path, of which the kernel does not learn.
    pub(crate) fn with_hidden_inode<T>(&self, path: &str, open: impl FnOnce(u64) -> io::Result<T>) -> io::Result<T> {
        let hidden = self.nodes.lock().hidden(&place_of(path));
        let opened = open(hidden);
        self.nodes.lock().forget(hidden, 1);
        opened
    }

    /// Returns a handle that reads the last state of a removed database.
    pub(crate) fn open_removed(&self, id: u64, flags: i32, thread: u32) -> io::Result<u64> {
        let (file, size) = (self.locate_held(id)?, self.node(id)?.size);
        let name = self.held_database(id).map_or_else(|| fail(libc::ESTALE), Ok)?;
        self.with_hidden_inode("", |node| {
            let target = Target {
                node,
                place: place_of(""),
                path: name.clone(),
                is_writable: false,
            };
            let connection = Connection::open(&self.context, target, &name, None, thread)?;
            // A purged database must not seem empty.
            if connection.shown().0 == 0 && size > 0 {
                return fail(libc::ESTALE);
            }
            {
                let mut nodes = self.nodes.lock();
                nodes.get(id)?.size = connection.shown().1;
                nodes.hold(node, &file)?;
                nodes.get(node)?.connection = Some(connection);
            }
            let open = OpenFile {
                node,
                file,
                flags,
                may_connect: false,
                twin: None,
                writing: Mutex::default(),
            };
            Ok(self.add_handle(Handle::File(open)))
        })
    }

    /// Returns the inode that serves a handle of the kernel's inode `id`.
    pub(crate) fn serving_inode(&self, id: u64, handle: u64) -> u64 {
        self.handle(handle)
            .ok()
            .and_then(|it| it.file().map(|open| open.node))
            .unwrap_or(id)
    }
}

/// The kernel may not know the directories of the path.
fn place_of(path: &str) -> Place {
    Place {
        parent: ROOT,
        name: path.into(),
    }
}
