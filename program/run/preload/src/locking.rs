//! Replaces the functions that lock a file, because each reader and writer of a database has a file of its own.
//!
//! For `flock`, `run` keeps a descriptor of the placeholder. Record locks belong to a process, so that keeps a *companion* of the
//! program's descriptor: one of an empty file that `run` has for the path. A companion's position tells whose it is. So there is no
//! table that `vfork` or `close_range` could make wrong.

use std::ffi::c_int;
use std::io::{Seek, SeekFrom};
use std::os::fd::{AsRawFd, IntoRawFd};
use std::sync::atomic::AtomicI32;
use std::sync::atomic::Ordering::Relaxed;

use libc::{F_GETLK, F_OFD_GETLK, F_OFD_SETLK, F_OFD_SETLKW, F_SETLK, F_SETLKW, F_UNLCK, F_WRLCK, off_t};

use crate::kernel::{self, fail, keeping_errno, system_call};
use crate::protocol::{Message, RECORD_LOCKS};
use crate::reading::{fetch, former_name, replacement, snapshot};
use crate::symbols::{guarded, is_own_call, replace};

/// The range of the numbers that companions have had.
static LOWEST: AtomicI32 = AtomicI32::new(c_int::MAX);
static HIGHEST: AtomicI32 = AtomicI32::new(-1);

/// Returns the id of a snapshot or a replacement.
fn lent_id(file: c_int) -> Option<u64> {
    keeping_errno(|| {
        kernel::status_of(file).filter(|found| found.st_nlink == 0)?;
        snapshot(file).map(|it| it.id).or_else(|| replacement(file))
    })
}

fn position(file: c_int) -> off_t {
    // SAFETY: this call takes no pointers.
    unsafe { system_call!(SYS_lseek, file, 0, libc::SEEK_CUR) }
}

/// Shortens an id to a position that every file system allows.
fn tag(id: u64) -> u64 {
    id >> 33
}

fn companions(id: u64) -> impl Iterator<Item = c_int> {
    (LOWEST.load(Relaxed)..=HIGHEST.load(Relaxed)).filter(move |file| {
        position(*file).cast_unsigned() == tag(id) && former_name(*file, &mut [0; _]) == Some(RECORD_LOCKS)
    })
}

#[inline(never)]
fn companion(file: c_int, id: u64) -> Option<c_int> {
    companions(id).next().or_else(|| {
        let mut new = fetch(&Message::RecordLock(id)).ok()?;
        new.seek(SeekFrom::Start(tag(id))).ok()?;
        let new = new.into_raw_fd();
        // SAFETY: these commands take no pointers. A lock outlasts `exec` if the program's descriptor does.
        unsafe { libc::fcntl(new, libc::F_SETFD, libc::fcntl(file, libc::F_GETFD)) };
        LOWEST.fetch_min(new, Relaxed);
        HIGHEST.fetch_max(new, Relaxed);
        Some(new)
    })
}

/// Returns the id to `release` after the program has closed this descriptor.
pub(crate) fn held(file: c_int) -> Option<u64> {
    (HIGHEST.load(Relaxed) >= 0 && !is_own_call())
        .then_some(file)
        .and_then(lent_id)
}

#[inline(never)]
pub(crate) fn release(id: u64) {
    for file in companions(id) {
        // SAFETY: the descriptor is this library's.
        unsafe { system_call!(SYS_close, file) };
    }
}

/// Runs a locking command of `fcntl` on the companion of `file`.
///
/// # Safety
/// `wanted` is valid, and writable if the command is a query.
unsafe fn lock_range(file: c_int, id: u64, command: c_int, wanted: *mut libc::flock) -> c_int {
    let Some(companion) = keeping_errno(|| guarded(None, || companion(file, id))) else {
        return fail(libc::ENOLCK) as c_int;
    };
    // SAFETY: the caller's promise.
    unsafe {
        let mut range = wanted.read_unaligned();
        range.l_start = range
            .l_start
            .saturating_add(match c_int::from(std::mem::take(&mut range.l_whence)) {
                libc::SEEK_SET => 0,
                libc::SEEK_CUR => position(file),
                libc::SEEK_END => kernel::status_of(file).map_or(0, |found| found.st_size),
                _ => return fail(libc::EINVAL) as c_int,
            });
        let result = system_call!(SYS_fcntl, companion, command, &raw mut range);
        if result == 0 && matches!(command, F_GETLK | F_OFD_GETLK) {
            wanted.write_unaligned(range);
        }
        result as c_int
    }
}

replace! {
    fn flock(file: c_int, operation: c_int) -> c_int = |original| {
        let Some(id) = lent_id(file) else {
            return original(file, operation);
        };
        match guarded(None, || fetch(&Message::Lock(id)).ok()) {
            Some(placeholder) => original(placeholder.as_raw_fd(), operation),
            None => fail(libc::ENOLCK) as c_int,
        }
    }
    // The optional argument is passed like a fixed one on the supported processors.
    fn fcntl | fcntl64(file: c_int, command: c_int, argument: *mut libc::flock) -> c_int = |original| {
        if matches!(command, F_GETLK | F_SETLK | F_SETLKW | F_OFD_GETLK | F_OFD_SETLK | F_OFD_SETLKW)
            && !argument.is_null()
            && let Some(id) = lent_id(file)
        {
            return lock_range(file, id, command, argument);
        }
        original(file, command, argument)
    }
    fn lockf | lockf64(file: c_int, operation: c_int, length: off_t) -> c_int = |original| {
        let (id, command, kind) = match (lent_id(file), operation) {
            (Some(id), libc::F_LOCK) => (id, F_SETLKW, F_WRLCK),
            (Some(id), libc::F_TLOCK) => (id, F_SETLK, F_WRLCK),
            (Some(id), libc::F_ULOCK) => (id, F_SETLK, F_UNLCK),
            (Some(id), libc::F_TEST) => (id, F_GETLK, libc::F_RDLCK),
            _ => return original(file, operation, length),
        };
        let mut range = libc::flock { l_type: kind as _, l_whence: libc::SEEK_CUR as _, l_start: 0, l_len: length, l_pid: 0 };
        match lock_range(file, id, command, &raw mut range) {
            0 if command == F_GETLK && c_int::from(range.l_type) != F_UNLCK => fail(libc::EACCES) as c_int,
            result => result,
        }
    }
}
