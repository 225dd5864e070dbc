//! Replaces `stat` and its relatives, so that a replicated database looks like an ordinary file.
//!
//! Two kinds of files get a corrected result. A *placeholder* stands at a database's path in the folder, and shows the database's
//! size and time. A *snapshot* is the temporary file that a program gets when it opens a database as a file (see `reading`), and
//! shows its placeholder's inode, mode and owner.
//!
//! These functions make the system calls themselves, because each version of the C library exports only some of them.

use std::ffi::{c_char, c_int, c_long, c_uint};
use std::time::Duration;

use libc::{AT_FDCWD, AT_SYMLINK_NOFOLLOW};

use crate::kernel::{errno, keeping_errno, set_errno, system_call};
use crate::names::{Kind, in_folder};
use crate::protocol::{Message, Purpose, Snapshot};
use crate::reading::{may_be_snapshot, snapshot};
use crate::superseded;
use crate::symbols::{export, guarded};

/// The fields that `stat` and `statx` share.
trait Status {
    /// Returns the mode, the size and the number of links.
    fn summary(&self) -> (libc::mode_t, u64, u64);
    /// Sets the size, the number of blocks, the mtime and the ctime.
    fn set_content(&mut self, size: u64, time: Duration);
    /// Makes a snapshot look like its placeholder: the same device, inode, mode and owner, and one link.
    fn set_identity(&mut self, snapshot: &Snapshot);
}

impl Status for libc::stat {
    fn summary(&self) -> (libc::mode_t, u64, u64) {
        (self.st_mode, self.st_size.unsigned_abs(), self.st_nlink as _)
    }

    fn set_content(&mut self, size: u64, time: Duration) {
        (self.st_size, self.st_blocks) = (size.cast_signed(), size.div_ceil(512).cast_signed());
        (self.st_mtime, self.st_mtime_nsec) = (time.as_secs().cast_signed(), time.subsec_nanos().into());
        (self.st_ctime, self.st_ctime_nsec) = (self.st_mtime, self.st_mtime_nsec);
    }

    fn set_identity(&mut self, snapshot: &Snapshot) {
        (self.st_dev, self.st_ino, self.st_nlink) = (snapshot.device, snapshot.inode, 1);
        (self.st_mode, self.st_uid, self.st_gid) = (snapshot.mode, snapshot.user, snapshot.group);
    }
}

impl Status for libc::statx {
    fn summary(&self) -> (libc::mode_t, u64, u64) {
        (self.stx_mode.into(), self.stx_size, self.stx_nlink.into())
    }

    fn set_content(&mut self, size: u64, time: Duration) {
        (self.stx_size, self.stx_blocks) = (size, size.div_ceil(512));
        (self.stx_mtime.tv_sec, self.stx_mtime.tv_nsec) = (time.as_secs().cast_signed(), time.subsec_nanos());
        self.stx_ctime = self.stx_mtime;
    }

    fn set_identity(&mut self, snapshot: &Snapshot) {
        (self.stx_dev_major, self.stx_dev_minor) = (libc::major(snapshot.device), libc::minor(snapshot.device));
        (self.stx_ino, self.stx_nlink) = (snapshot.inode, 1);
        (self.stx_mode, self.stx_uid, self.stx_gid) = (snapshot.mode as u16, snapshot.user, snapshot.group);
    }
}

/// Makes the system call `call`, which fills `found`, and corrects the result for a placeholder or a snapshot.
///
/// # Safety
/// `call` must pass `found` and a non-null `path` to the kernel. The kernel has then checked the pointers if the call succeeds or
/// finds no file.
unsafe fn show(
    at: c_int,
    path: *const c_char,
    flags: c_int,
    found: *mut impl Status,
    call: impl Fn() -> c_long,
) -> c_int {
    let (before, result) = (errno(), call() as c_int);
    if result != 0 && ![libc::ENOENT, libc::ENOTDIR].contains(&errno()) {
        return result;
    }
    // SAFETY: the caller's promise.
    unsafe {
        let mut purpose = Purpose::Size;
        if result == 0 {
            let (mode, size, links) = (*found).summary();
            // Without a path, the call is about the descriptor `at`.
            if path.is_null() || *path == 0 {
                if may_be_snapshot(mode, links)
                    && let Some(snapshot) = keeping_errno(|| snapshot(at))
                {
                    (*found).set_identity(&snapshot);
                    (*found).set_content(size, Duration::from_nanos(snapshot.time));
                } else if may_be_snapshot(mode, links) && matches!(superseded::fill(at), Ok(true)) {
                    // The descriptor's empty file has just been filled with its database, so its size has changed.
                    return call() as c_int;
                }
                return result;
            }
            match Kind::new(mode, size) {
                Kind::Other => return result,
                Kind::Directory => purpose = Purpose::Name,
                _ => {}
            }
        }
        // The path is missing, a directory, or possibly a database. Only paths in the folder concern `run`.
        let Some((settings, path)) = keeping_errno(|| in_folder(at, path, flags & AT_SYMLINK_NOFOLLOW == 0)) else {
            return result;
        };
        let reply = guarded(None, || settings.inquire(&Message::Look(path, purpose)));
        // `run` may have brought the path up to date with other hosts' changes, so the call is repeated.
        set_errno(before);
        let result = call() as c_int;
        if let (0, Some(Message::Size { bytes, time })) = (result, reply) {
            (*found).set_content(bytes, Duration::from_nanos(time));
        }
        result
    }
}

/// # Safety
/// As for `fstatat`.
unsafe fn of_path(at: c_int, path: *const c_char, found: *mut libc::stat, flags: c_int) -> c_int {
    // SAFETY: the caller's promise.
    unsafe {
        show(at, path, flags, found, || {
            system_call!(SYS_newfstatat, at, path, found, flags)
        })
    }
}

/// # Safety
/// As for `fstat`.
unsafe fn of_descriptor(file: c_int, found: *mut libc::stat) -> c_int {
    // SAFETY: the caller's promise.
    unsafe {
        show(file, std::ptr::null(), 0, found, || {
            system_call!(SYS_fstat, file, found)
        })
    }
}

/// # Safety
/// As for `statx`.
pub(crate) unsafe fn extended(
    at: c_int,
    path: *const c_char,
    flags: c_int,
    mask: c_uint,
    found: *mut libc::statx,
) -> c_int {
    // SAFETY: the caller's promise.
    unsafe {
        show(at, path, flags, found, || {
            system_call!(SYS_statx, at, path, flags, mask, found)
        })
    }
}

export! {
    fn stat | stat64(path: *const c_char, found: *mut libc::stat) -> c_int { of_path(AT_FDCWD, path, found, 0) }
    fn lstat | lstat64(
        path: *const c_char, found: *mut libc::stat
    ) -> c_int { of_path(AT_FDCWD, path, found, AT_SYMLINK_NOFOLLOW) }
    fn fstat | fstat64(file: c_int, found: *mut libc::stat) -> c_int { of_descriptor(file, found) }
    fn fstatat | fstatat64(at: c_int, path: *const c_char, found: *mut libc::stat, flags: c_int) -> c_int {
        of_path(at, path, found, flags)
    }
    fn statx(at: c_int, path: *const c_char, flags: c_int, mask: c_uint, found: *mut libc::statx) -> c_int {
        extended(at, path, flags, mask, found)
    }
    // Programs that were built for glibc 2.32 or earlier call these.
    fn __xstat | __xstat64(
        _version: c_int, path: *const c_char, found: *mut libc::stat
    ) -> c_int { of_path(AT_FDCWD, path, found, 0) }
    fn __lxstat | __lxstat64(_version: c_int, path: *const c_char, found: *mut libc::stat) -> c_int {
        of_path(AT_FDCWD, path, found, AT_SYMLINK_NOFOLLOW)
    }
    fn __fxstat | __fxstat64(_version: c_int, file: c_int, found: *mut libc::stat) -> c_int { of_descriptor(file, found) }
    fn __fxstatat | __fxstatat64(
        _version: c_int, at: c_int, path: *const c_char, found: *mut libc::stat, flags: c_int
    ) -> c_int {
        of_path(at, path, found, flags)
    }
}
