//! Recognizes the journal and WAL file names of open replicated databases, so that these files are never accessed on disk.
//!
//! SQLite passes the same pointer for a given name each time, so names are matched by pointer address. A VFS stacked above ours
//! may pass a copy of the name. Such a copy is matched by its text instead. There is one exception: a replicated database that is
//! opened by URI may have the same path as an ordinary database on disk. A copied name then never matches, because it may refer
//! to the ordinary database's journal. The preloaded library of `dqlitepy run` copies the names too, but declares the path a
//! placeholder, which is never an ordinary database. That saves a system call for each use of a name.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, OsStr, OsString, c_char};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::host::text;
use crate::fork::PerProcess;
use crate::settings::was_marker;

#[derive(Default)]
struct Registry {
    /// The pointer addresses of the registered journal and WAL names. The value is true once SQLite has passed that pointer to
    /// the VFS.
    addresses: BTreeMap<usize, bool>,
    paths: BTreeMap<OsString, Users>,
}

/// The numbers of open replicated databases at a path.
#[derive(Clone, Copy, Default)]
struct Users {
    all: usize,
    placeholders: usize,
}

static REGISTRY: PerProcess<Mutex<Registry>> = PerProcess::new();

/// A guard that keeps one open database's journal and WAL names registered until it is dropped.
pub(super) struct Names {
    path: PathBuf,
    journal: usize,
    wal: usize,
    is_placeholder: bool,
}

impl Names {
    pub(super) fn new(path: &Path, journal: *const c_char, wal: *const c_char, is_placeholder: bool) -> Self {
        let (journal, wal) = (journal.addr(), wal.addr());
        let mut registry = REGISTRY.get().lock();
        registry.addresses.extend([(journal, false), (wal, false)]);
        let users = registry.paths.entry(path.into()).or_default();
        users.all += 1;
        users.placeholders += usize::from(is_placeholder);
        Self {
            path: path.to_owned(),
            journal,
            wal,
            is_placeholder,
        }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns true for a database of `dqlitepy run`.
    pub(super) fn is_placeholder(&self) -> bool {
        self.is_placeholder
    }

    /// Returns true if this database's journal cannot be told apart from the journal of an ordinary SQLite database at the same
    /// path. The two journal names have the same text and differ only in their pointers. That difference is lost if a VFS above
    /// ours copies the names. Call this method after SQLite has taken its first read lock. Only then is it known whether names
    /// are copied.
    pub(super) fn is_ambiguous(&self) -> bool {
        let is_passed_by_address = REGISTRY.get().lock().addresses.get(&self.journal) == Some(&true);
        !is_passed_by_address && !self.is_placeholder && is_plain_database(&self.path)
    }
}

impl Drop for Names {
    fn drop(&mut self) {
        let mut registry = REGISTRY.get().lock();
        registry.addresses.remove(&self.journal);
        registry.addresses.remove(&self.wal);
        if let Some(mut users) = registry
            .paths
            .remove(self.path.as_os_str())
            .filter(|users| users.all > 1)
        {
            users.all -= 1;
            users.placeholders -= usize::from(self.is_placeholder);
            registry.paths.insert(std::mem::take(&mut self.path).into(), users);
        }
    }
}

/// Returns true if `path` looks like an ordinary SQLite database. Its size must be a multiple of 512, and it must not have been
/// opened as a marker (a file that points to a replicated database).
fn is_plain_database(path: &Path) -> bool {
    let Ok(name) = CString::new(path.as_os_str().as_bytes()) else {
        return false;
    };
    // Under `dqlitepy run`, the C library's `stat` would show a placeholder with the size of its database.
    // SAFETY: the name is a string, and zeros are a valid `stat`, which has the kernel's layout on 64-bit systems.
    let found = unsafe {
        let mut found: libc::stat = std::mem::zeroed();
        (libc::syscall(libc::SYS_newfstatat, libc::AT_FDCWD, name.as_ptr(), &raw mut found, 0) == 0).then_some(found)
    };
    found.is_some_and(|it| it.st_mode & libc::S_IFMT == libc::S_IFREG && it.st_size % 512 == 0) && !was_marker(path)
}

pub(super) fn path_of(name: &CStr) -> &Path {
    Path::new(OsStr::from_bytes(name.to_bytes()))
}

/// Returns true if `name` is the journal or WAL of an open replicated database. If `name` is the same pointer that was registered
/// when the database was opened, the name was not copied. The function records that for `Names::is_ambiguous`.
///
/// # Safety
/// `name` is NULL or NUL-terminated.
pub(super) unsafe fn is_ours(name: *const c_char) -> bool {
    let mut registry = REGISTRY.get().lock();
    if let Some(was_passed) = registry.addresses.get_mut(&name.addr()) {
        *was_passed = true;
        return true;
    }
    // SAFETY: the caller's promise.
    let name = unsafe { text(name) }.unwrap_or_default().to_bytes();
    let database = name.strip_suffix(b"-journal").or_else(|| name.strip_suffix(b"-wal"));
    let Some(database) = database.map(OsStr::from_bytes) else {
        return false;
    };
    let users = registry.paths.get(database).copied();
    drop(registry);
    users.is_some_and(|users| users.placeholders > 0 || !is_plain_database(Path::new(database)))
}
