//! Open files.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use fuser::FileType;
use libc::{O_APPEND, O_EXCL, O_NOFOLLOW, O_TRUNC, O_WRONLY};
use parking_lot::Mutex;

use crate::connection::Connection;
use crate::replacement::Replacement;

pub(crate) type Listing = Vec<(u64, FileType, OsString)>;

pub(crate) enum Handle {
    /// An ordinary file or a database. Its inode has the connection of the latter.
    File(OpenFile),
    Wal(Arc<Connection>),
    Index(Arc<Connection>),
    Directory(Mutex<Listing>),
}

pub(crate) struct OpenFile {
    pub(crate) node: u64,
    pub(crate) file: Arc<File>,
    pub(crate) flags: i32,
    /// It has its inode to itself, so SQLite's lock can make it a database.
    pub(crate) may_connect: bool,
    /// The shared inode, if the file was empty and has got a private one in case it becomes a database. Two caches of an ordinary
    /// file would disagree, so this handle has none.
    pub(crate) twin: Option<u64>,
    pub(crate) writing: Mutex<Writing>,
}

#[derive(Default)]
pub(crate) struct Writing {
    /// The last thread that has opened or written the file since it was closed. A forked child's `close` ends nothing.
    pub(crate) writer: Option<u32>,
    pub(crate) is_changed: bool,
    /// The file was created or emptied through this handle, or created shortly before its open.
    pub(crate) is_new: bool,
    /// The writer of a new file is done. If it has merely exited, the `close` of its parent ends the upload.
    pub(crate) awaits_close: bool,
    pub(crate) is_lost: bool,
    pub(crate) replacement: Option<Arc<Replacement>>,
}

pub(crate) fn is_writable(flags: i32) -> bool {
    flags & dqlitepy_c_library::O_ACCMODE != libc::O_RDONLY
}

/// SQLite opens a database with these flags since 3.31, and few other programs do. Only its lock proves it.
pub(crate) fn is_like_sqlite(flags: i32) -> bool {
    flags & (O_NOFOLLOW | O_EXCL | O_TRUNC | O_APPEND | O_WRONLY) == O_NOFOLLOW
}

/// `cp` and `tar` have the flags of a read-only SQLite.
pub(crate) fn is_like_writing_sqlite(flags: i32) -> bool {
    is_like_sqlite(flags) && is_writable(flags)
}

impl Handle {
    pub(crate) fn file(&self) -> Option<&OpenFile> {
        if let Self::File(open) = self { Some(open) } else { None }
    }
}

impl Writing {
    pub(crate) fn is_untouched_database(&self) -> bool {
        self.replacement.is_some() && !self.is_changed
    }
}

impl OpenFile {
    /// Tells the folder whether the file is being written, so that it neither imports nor replaces it meanwhile. The folder looks
    /// for locks, and cannot see the descriptors above the mount.
    #[expect(unsafe_code, reason = "rustix has no locks of open file descriptions")]
    pub(crate) fn set_busy(&self, is_busy: bool) {
        let descriptor = self.file.as_raw_fd();
        let lock = libc::flock {
            l_type: if is_busy { libc::F_WRLCK } else { libc::F_UNLCK } as _,
            l_whence: 0,
            // Each writer has a byte of its own.
            l_start: descriptor.into(),
            l_len: 1,
            l_pid: 0,
        };
        // SAFETY: the descriptor is open, and the command reads a `flock`.
        unsafe { libc::fcntl(descriptor, libc::F_OFD_SETLK, &raw const lock) };
    }
}
