//! Finds out whether a path concerns `run`, and has `run` apply the other hosts' changes before the program looks at it.
//!
//! Nothing here allocates memory for a path outside the folder.

use std::ffi::{OsStr, c_char, c_int, c_void};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use libc::AT_FDCWD;

use crate::kernel::{self, keeping_errno};
use crate::link::{self, Settings};
use crate::protocol::{DEFAULT_DIRECTORY, Message, PLACEHOLDER_SIZE, Purpose};
use crate::sqlite::text;
use crate::symbols::{guarded, is_own_call, replace};

/// What a file may be, judged by its type and size.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Missing,
    Placeholder,
    Sqlite,
    Directory,
    Other,
}

impl Kind {
    pub(crate) fn new(mode: libc::mode_t, size: u64) -> Self {
        match (mode & libc::S_IFMT, size) {
            (libc::S_IFDIR, _) => Self::Directory,
            (libc::S_IFREG, PLACEHOLDER_SIZE) => Self::Placeholder,
            (libc::S_IFREG, size) if size > 0 && size.is_multiple_of(512) => Self::Sqlite,
            _ => Self::Other,
        }
    }

    pub(crate) fn of(found: &Result<libc::stat, c_int>) -> Self {
        match found {
            Ok(found) => Self::new(found.st_mode, found.st_size.unsigned_abs()),
            Err(libc::ENOENT | libc::ENOTDIR) => Self::Missing,
            Err(_) => Self::Other,
        }
    }
}

/// Returns the path relative to the folder, unless it lies outside it or this library has made the call.
///
/// # Safety
/// `path` is NULL or a string.
#[inline(never)]
pub(crate) unsafe fn in_folder(at: c_int, path: *const c_char, follows: bool) -> Option<(&'static Settings, String)> {
    let (settings, mut buffer) = (link::loaded().filter(|_| !is_own_call())?, [0; _]);
    // SAFETY: the caller's promise.
    let path = unsafe { text(path) }.filter(|path| !path.is_empty())?;
    let [existing, rest] = kernel::locate(at, path, follows, &mut buffer)?;
    Some((settings, relative(settings, existing, rest)?))
}

/// Joins an absolute path and a rest, and returns the result relative to the folder.
pub(crate) fn relative(settings: &Settings, path: &[u8], rest: &[u8]) -> Option<String> {
    let inside = Path::new(OsStr::from_bytes(path)).strip_prefix(&settings.folder).ok();
    let path = inside
        .filter(|it| !it.starts_with(DEFAULT_DIRECTORY))?
        .join(OsStr::from_bytes(rest));
    Some(path.to_str()?.trim_end_matches('/').to_owned())
}

/// Brings the folder up to date if the path lies in it, and another host may have changed it.
///
/// # Safety
/// `path` is NULL or a string.
pub(crate) unsafe fn refresh(at: c_int, path: *const c_char) {
    keeping_errno(|| {
        if Kind::of(&kernel::status(at, path, 0)) != Kind::Other
            // SAFETY: the caller's promise.
            && let Some((settings, path)) = unsafe { in_folder(at, path, true) }
        {
            guarded(None, || settings.inquire(&Message::Look(path, Purpose::Name)));
        }
    });
}

/// Creates or removes a directory with `call`, and tells `run` of it.
///
/// # Safety
/// `path` is NULL or a string.
pub(crate) unsafe fn change_directory(at: c_int, path: *const c_char, exists: bool, call: impl Fn() -> c_int) -> c_int {
    // SAFETY: the caller's promise.
    let found = keeping_errno(|| unsafe { in_folder(at, path, false) });
    call_and_report(found, call, |path| Message::Directory { path, exists })
}

/// Changes a mode or an owner with `call`, and has `run` replicate that before the program continues. It notices other ways later.
///
/// # Safety
/// `path` is NULL or a string.
unsafe fn change_access(at: c_int, path: *const c_char, call: impl Fn() -> c_int) -> c_int {
    // SAFETY: the caller's promise.
    let find =
        || (Kind::of(&kernel::status(at, path, 0)) != Kind::Other).then(|| unsafe { in_folder(at, path, true) })?;
    call_and_report(keeping_errno(find), call, Message::Access)
}

fn call_and_report(
    found: Option<(&'static Settings, String)>,
    call: impl Fn() -> c_int,
    report: impl FnOnce(String) -> Message,
) -> c_int {
    let Some((settings, path)) = found else {
        return call();
    };
    let tell = |message| keeping_errno(|| guarded(None, || settings.inquire(&message)));
    tell(Message::Look(path.clone(), Purpose::Name));
    let result = call();
    if result == 0 {
        tell(report(path));
    }
    result
}

replace! {
    fn chmod(path: *const c_char, mode: libc::mode_t) -> c_int = |original| {
        change_access(AT_FDCWD, path, || original(path, mode))
    }
    fn fchmodat(at: c_int, path: *const c_char, mode: libc::mode_t, flags: c_int) -> c_int = |original| {
        change_access(at, path, || original(at, path, mode, flags))
    }
    fn chown | lchown(path: *const c_char, user: libc::uid_t, group: libc::gid_t) -> c_int = |original| {
        change_access(AT_FDCWD, path, || original(path, user, group))
    }
    fn fchownat(at: c_int, path: *const c_char, user: libc::uid_t, group: libc::gid_t, flags: c_int) -> c_int = |original| {
        change_access(at, path, || original(at, path, user, group, flags))
    }
    fn access | eaccess | euidaccess(path: *const c_char, mode: c_int) -> c_int = |original| {
        refresh(AT_FDCWD, path);
        original(path, mode)
    }
    fn faccessat(at: c_int, path: *const c_char, mode: c_int, flags: c_int) -> c_int = |original| {
        refresh(at, path);
        original(at, path, mode, flags)
    }
    fn chdir(path: *const c_char) -> c_int = |original| {
        refresh(AT_FDCWD, path);
        original(path)
    }
    fn opendir(path: *const c_char) -> *mut libc::DIR = |original| {
        refresh(AT_FDCWD, path);
        original(path)
    }
    fn scandir | scandir64(
        path: *const c_char, list: *mut c_void, filter: *const c_void, order: *const c_void
    ) -> c_int = |original| {
        refresh(AT_FDCWD, path);
        original(path, list, filter, order)
    }
    fn mkdir(path: *const c_char, mode: libc::mode_t) -> c_int = |original| {
        change_directory(AT_FDCWD, path, true, || original(path, mode))
    }
    fn mkdirat(at: c_int, path: *const c_char, mode: libc::mode_t) -> c_int = |original| {
        change_directory(at, path, true, || original(at, path, mode))
    }
    fn rmdir(path: *const c_char) -> c_int = |original| { change_directory(AT_FDCWD, path, false, || original(path)) }
}
