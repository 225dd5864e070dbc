//! Passes SQLite's locks to its view, and all others to the table of locks.

use std::io;
use std::sync::Arc;

use dqlitepy_view::{LOCK_BYTES, Lock, PROBED_PAGE_SIZE};
use rustix::fs::FlockOperation;

use crate::beneath::{announced_size, announced_sizes, fail};
use crate::caching::SIDE_SUFFIXES;
use crate::connection::{Caller, Connection, FAILED};
use crate::handle::{Handle, OpenFile};
use crate::locks::Claim;
use crate::replica::READER;
use crate::tree::Tree;

impl Tree {
    /// With the number of its `request`, waits for the lock.
    pub(crate) fn lock(&self, claim: Claim, thread: u32, request: Option<u64>) -> io::Result<()> {
        let (handle, caller) = (
            self.handle(claim.handle)?,
            Caller {
                thread,
                owner: claim.owner,
            },
        );
        let open = match &*handle {
            Handle::Index(connection) if !claim.is_flock => {
                return connection.lock_index(caller, claim.start, claim.lock);
            }
            Handle::File(open) => open,
            _ => return fail(libc::ENOLCK),
        };
        let is_sqlites = LOCK_BYTES.contains(&claim.start) && claim.end - claim.start < 512;
        match self
            .connection(open.node)
            .filter(|it| it.is_sqlite && open.may_connect && !claim.is_flock)
        {
            Some(connection) if is_sqlites => return connection.lock(caller, claim.start, claim.lock),
            Some(connection) if (claim.start, claim.lock) == (0, Lock::None) => {
                connection.lock(caller, 0, Lock::None)?;
            }
            None if is_sqlites && claim.lock != Lock::None => {
                if let Some(connection) = self.recognize_sqlite(open, thread)? {
                    return connection.lock(caller, claim.start, claim.lock);
                }
            }
            // No SQLite takes another lock first.
            None => self.nodes.lock().get(open.node)?.process = 0,
            Some(_) => {}
        }
        // Other commands find the running node by its locks.
        if claim.is_flock && self.path(open.node).is_ok_and(|path| self.is_nodes(&path)) {
            let operation = match claim.lock {
                Lock::None => FlockOperation::Unlock,
                Lock::Shared => FlockOperation::NonBlockingLockShared,
                Lock::Exclusive => FlockOperation::NonBlockingLockExclusive,
            };
            return Ok(rustix::fs::flock(&open.file, operation)?);
        }
        self.locks
            .set(claim, &|other| self.is_same_file(open.node, other), request)
    }

    /// Makes a file a database at SQLite's first lock. Returns None if it stays local.
    fn recognize_sqlite(&self, open: &OpenFile, thread: u32) -> io::Result<Option<Arc<Connection>>> {
        let path = self.path(open.node);
        if open.may_connect && (path.is_err() || self.connection(open.node).is_some_and(|it| it.has_lost_name())) {
            return self.connect_removed(open.node, thread).map(Some);
        }
        let path = path.unwrap_or_default();
        let shown = path.to_string_lossy();
        if !self.context.folder.covers(&shown) && !open.may_connect {
            return Ok(None);
        }
        if !open.may_connect {
            let size = open.file.metadata()?.len();
            let text = match path.to_str() {
                // SQLite itself says that this is no database.
                _ if !size.is_multiple_of(512) => return Ok(None),
                None => "its name is not UTF-8",
                Some(_) if size > 0 && announced_size(&open.file).is_none() => "it is encrypted or no database",
                Some(path) if SIDE_SUFFIXES.iter().any(|it| path.ends_with(it)) => {
                    "its name is that of another file's journal or index"
                }
                Some(_) => {
                    "this SQLite is older than 3.31, or has a VFS of its own, and can only use a database that exists"
                }
            };
            return self.context.refuse(
                &shown,
                &format!("it cannot be replicated: {text}. What to do: keep it local with --except"),
            );
        }
        self.expire_name(&open.file.metadata()?);
        open.set_busy(false);
        let page_size = announced_sizes(&open.file).map(|[page_size, _]| page_size);
        // The cause is logged. SQLite would take some errors for a busy lock, and repeat it.
        let connection = self.connect(open.node, &shown, open.flags, thread, true).ok().flatten();
        if let Some(reader) = connection
            .as_ref()
            .filter(|it| !it.target.is_writable && page_size != Some(PROBED_PAGE_SIZE))
        {
            reader.access(|view| {
                view.begin_without_wal();
                Ok(())
            })?;
        }
        self.context.drop_cache(open.node)?;
        connection.map_or_else(|| fail(FAILED), |it| Ok(Some(it)))
    }

    /// Lets SQLite read a database that has lost its name between its open and its first lock.
    fn connect_removed(&self, id: u64, thread: u32) -> io::Result<Arc<Connection>> {
        let reader = self.connection(id).map_or_else(|| fail(FAILED), Ok)?;
        let connection = Connection::open(
            &self.context,
            reader.target.clone(),
            &reader.database.name,
            Some(READER),
            thread,
        )?;
        self.nodes.lock().get(id)?.connection = Some(Arc::clone(&connection));
        self.context.drop_cache(id).map(|()| connection)
    }

    /// Returns a lock that conflicts with the claim.
    pub(crate) fn conflict(&self, claim: Claim) -> io::Result<Option<Claim>> {
        Ok(match &*self.handle(claim.handle)? {
            Handle::Index(it) if it.access(|view| Ok(view.seems_shared(claim.start)))? => Some(Claim {
                lock: Lock::Shared,
                ..claim
            }),
            Handle::File(open) => self
                .locks
                .conflict(&claim, &|other| self.is_same_file(open.node, other)),
            _ => None,
        })
    }
}
