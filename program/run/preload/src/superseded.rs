//! Handles the descriptor of an empty file whose path has got a database, and so a placeholder.
//!
//! Programs create a temporary file, let SQLite fill it by its name, and read it through their first descriptor. `run` gives such
//! a file the sticky bit, and the first look at its content copies the database into it.

use std::ffi::{c_char, c_int, c_void};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::time::{Duration, UNIX_EPOCH};

use libc::{EOF, FILE};

use crate::kernel::{self, fail, keeping_errno, set_errno};
use crate::link::{self, Errno};
use crate::names::relative;
use crate::protocol::{Message, Purpose};
use crate::reading::{complete, fetch, may_be_snapshot, open_flags, snapshot};
use crate::symbols::{guarded, is_own_call, replace};

/// Returns the former path and the status of a superseded file.
fn examine(file: c_int) -> Option<(String, libc::stat)> {
    let found = kernel::status_of(file).filter(|it| may_be_snapshot(it.st_mode, it.st_nlink as _))?;
    Some((former_path(file)?, found))
}

#[inline(never)]
fn former_path(file: c_int) -> Option<String> {
    let settings = link::loaded().filter(|_| !is_own_call() && snapshot(file).is_none())?;
    let mut buffer = [0; _];
    relative(
        settings,
        kernel::path_of(file, &mut buffer)?.strip_suffix(b" (deleted)")?,
        b"",
    )
}

/// Returns the path if the program has written to a superseded file, where nobody finds the data.
pub(crate) fn lost_writes(file: c_int) -> Option<String> {
    examine(file).and_then(|(path, found)| (found.st_size > 0 && found.st_mtime_nsec != 0).then_some(path))
}

/// Copies the database into a superseded file. Returns false if there was nothing to do.
pub(crate) fn fill(file: c_int) -> Result<bool, Errno> {
    let is_readable = || open_flags(file) & libc::O_ACCMODE != libc::O_WRONLY;
    let Some((path, _)) = keeping_errno(|| examine(file)).filter(|(_, found)| found.st_size == 0 && is_readable())
    else {
        return Ok(false);
    };
    let copy = || -> Result<bool, Errno> {
        let mut content = fetch(&Message::Look(path, Purpose::Read)).map_err(|_| Errno(libc::ESTALE))?;
        complete(content.as_raw_fd())?;
        let mut target = File::options().write(true).open(format!("/proc/self/fd/{file}"))?;
        let size = io::copy(&mut content, &mut target).inspect_err(|_| drop(target.set_len(0)))?;
        // A whole second tells this content from what the program writes.
        let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let _ = target.set_modified(UNIX_EPOCH + Duration::from_secs(now));
        Ok(size > 0)
    };
    keeping_errno(|| guarded(Err(Errno(libc::EIO)), copy))
}

/// Repeats a call that has found the end of the file, if that was a superseded one.
pub(crate) fn at_end(file: c_int, call: impl Fn() -> isize + Copy) -> isize {
    match fill(file) {
        Ok(true) => call(),
        Ok(false) => 0,
        Err(Errno(errno)) => fail(errno) as isize,
    }
}

/// Does the same for a stream, which reads through the C library's inner functions. `call` returns `end` if it has read nothing.
///
/// # Safety
/// The stream is open.
unsafe fn read_stream<T: Copy + PartialEq>(stream: *mut FILE, end: T, call: impl Fn() -> T + Copy) -> T {
    /// `_IO_ERR_SEEN`, in the first field of glibc's public `struct _IO_FILE`.
    const HAS_FAILED: c_int = 0x20;
    let result = call();
    if result != end {
        return result;
    }
    // SAFETY: the caller's promise. The layout of a stream is a part of glibc's ABI.
    unsafe {
        match fill(keeping_errno(|| libc::fileno(stream))) {
            Ok(true) => {
                libc::clearerr(stream);
                call()
            }
            Ok(false) => end,
            Err(Errno(errno)) => {
                *stream.cast::<c_int>() |= HAS_FAILED;
                set_errno(errno);
                end
            }
        }
    }
}

replace! {
    fn fread | fread_unlocked(into: *mut c_void, size: usize, count: usize, stream: *mut FILE) -> usize = |original| {
        // The C library does not look at the stream then, so programs get away with NULL.
        if size == 0 || count == 0 {
            return 0;
        }
        read_stream(stream, 0, || original(into, size, count, stream))
    }
    fn __fread_chk | __fread_unlocked_chk(
        into: *mut c_void, room: usize, size: usize, count: usize, stream: *mut FILE
    ) -> usize = |original| {
        if size == 0 || count == 0 {
            return 0;
        }
        read_stream(stream, 0, || original(into, room, size, count, stream))
    }
    // An inlined `getc_unlocked` calls `__uflow`.
    fn fgetc | getc | _IO_getc | fgetc_unlocked | getc_unlocked | __uflow(stream: *mut FILE) -> c_int = |original| {
        read_stream(stream, EOF, || original(stream))
    }
    fn fgets | fgets_unlocked(into: *mut c_char, room: c_int, stream: *mut FILE) -> *mut c_char = |original| {
        read_stream(stream, std::ptr::null_mut(), || original(into, room, stream))
    }
    fn __fgets_chk | __fgets_unlocked_chk(into: *mut c_char, size: usize, room: c_int, stream: *mut FILE) -> *mut c_char = |original| {
        read_stream(stream, std::ptr::null_mut(), || original(into, size, room, stream))
    }
    fn getline(line: *mut *mut c_char, room: *mut usize, stream: *mut FILE) -> isize = |original| {
        read_stream(stream, -1, || original(line, room, stream))
    }
    // An inlined `getline` calls `__getdelim`.
    fn getdelim | __getdelim(line: *mut *mut c_char, room: *mut usize, end: c_int, stream: *mut FILE) -> isize = |original| {
        read_stream(stream, -1, || original(line, room, end, stream))
    }
    fn fseek | fseeko | fseeko64(stream: *mut FILE, offset: libc::off_t, whence: c_int) -> c_int = |original| {
        if whence == libc::SEEK_END && let Err(Errno(errno)) = fill(keeping_errno(|| libc::fileno(stream))) {
            return fail(errno) as c_int;
        }
        original(stream, offset, whence)
    }
}
