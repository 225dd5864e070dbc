//! Reads a snapshot: the temporary file that a program gets when it opens a database as a file.
//!
//! `run` fills it only on demand. Until it is complete, the program's descriptor is open for writing only. So the kernel refuses
//! each read, and the functions here step in. A read that bypasses them fails instead of finding zeros.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::fs::File;
use std::os::fd::AsRawFd;

use libc::{EBADF, off_t};

use crate::kernel::{self, errno, fail, keeping_errno, set_errno, system_call};
use crate::link::{self, COPY_PATIENCE, Errno};
use crate::protocol::{Message, REPLACEMENT_PREFIX, Snapshot};
use crate::superseded::{at_end, fill};
use crate::symbols::{export, guarded, replace};

/// Reads that end within so many bytes do not fetch the whole database. Buffered readers ask for that much to see the header.
const BEGINNING: u64 = 128 << 10;

/// A snapshot has no name, and the sticky bit.
pub(crate) fn may_be_snapshot(mode: libc::mode_t, links: u64) -> bool {
    links == 0 && mode & (libc::S_IFMT | libc::S_ISVTX) == libc::S_IFREG | libc::S_ISVTX
}

/// Returns the name that an open file had before it was deleted.
pub(crate) fn former_name(file: c_int, buffer: &mut kernel::PathBuffer) -> Option<&str> {
    let name = kernel::path_of(file, buffer)?.rsplit(|byte| *byte == b'/').next()?;
    str::from_utf8(name).ok()?.strip_suffix(" (deleted)")
}

#[inline(never)]
pub(crate) fn snapshot(file: c_int) -> Option<Snapshot> {
    Snapshot::parse(former_name(file, &mut [0; _])?)
}

/// Returns the id of a file that replaces a database.
#[inline(never)]
pub(crate) fn replacement(file: c_int) -> Option<u64> {
    former_name(file, &mut [0; _])?
        .strip_prefix(REPLACEMENT_PREFIX)?
        .parse()
        .ok()
}

pub(crate) fn open_flags(file: c_int) -> c_int {
    // SAFETY: this command has no argument.
    unsafe { libc::fcntl(file, libc::F_GETFL) }
}

/// Returns the snapshot of a descriptor that cannot be read yet.
fn pending(file: c_int) -> Option<Snapshot> {
    keeping_errno(|| {
        kernel::status_of(file).filter(|found| may_be_snapshot(found.st_mode, found.st_nlink as _))?;
        snapshot(file).filter(|_| open_flags(file) & libc::O_ACCMODE == libc::O_WRONLY)
    })
}

/// Asks `run` for a descriptor.
pub(crate) fn fetch(request: &Message) -> Result<File, Errno> {
    let settings = link::settings().ok_or(Errno(libc::EIO))?;
    settings.ask(request, Some(COPY_PATIENCE))?.1.take_file()
}

/// Makes `descriptor` refer to `file`, at the same position.
pub(crate) fn substitute(descriptor: c_int, file: &File) -> Result<(), Errno> {
    // SAFETY: these calls take no pointers, and the program's descriptor stays open.
    unsafe {
        system_call!(
            SYS_lseek,
            file.as_raw_fd(),
            system_call!(SYS_lseek, descriptor, 0, libc::SEEK_CUR),
            libc::SEEK_SET
        );
        let flags = if libc::fcntl(descriptor, libc::F_GETFD) == 0 {
            0
        } else {
            libc::O_CLOEXEC
        };
        match system_call!(SYS_dup3, file.as_raw_fd(), descriptor, flags) {
            -1 => Err(Errno(errno())),
            _ => Ok(()),
        }
    }
}

/// Makes the descriptor of a snapshot an ordinary, readable one. Returns false if there was nothing to do.
pub(crate) fn complete(file: c_int) -> Result<bool, Errno> {
    let Some(Snapshot { id, .. }) = pending(file) else {
        return Ok(false);
    };
    let fill = || substitute(file, &fetch(&Message::Fill { id, end: u64::MAX })?);
    keeping_errno(|| guarded(Err(Errno(libc::EIO)), fill)).map(|()| true)
}

/// Makes a call that reads `file`, and repeats it if it fails with `refusal` because that is a pending snapshot.
pub(crate) fn with_content(file: c_int, refusal: c_int, call: impl Fn() -> isize + Copy) -> isize {
    match call() {
        -1 if errno() == refusal => match complete(file) {
            // Another thread may have completed it.
            Ok(_) => call(),
            Err(Errno(errno)) => fail(errno) as isize,
        },
        0 => at_end(file, call),
        result => result,
    }
}

/// Does the same for a call that reads `count` bytes at `offset`, or at the descriptor's position.
///
/// # Safety
/// `into` has room for `count` bytes.
unsafe fn read_into(
    file: c_int,
    into: *mut c_void,
    count: usize,
    offset: Option<off_t>,
    call: impl Fn() -> isize + Copy,
) -> isize {
    let result = call();
    if result == 0 {
        return at_end(file, call);
    }
    if result != -1 || errno() != EBADF {
        return result;
    }
    // SAFETY: the caller's promise.
    unsafe {
        let start = offset.unwrap_or_else(|| system_call!(SYS_lseek, file, 0, libc::SEEK_CUR));
        let end = start.cast_unsigned().saturating_add(count as u64);
        let Some(Snapshot { id, .. }) = pending(file).filter(|_| end <= BEGINNING) else {
            return with_content(file, EBADF, call);
        };
        let length = guarded(None, || {
            let readable = fetch(&Message::Fill { id, end }).ok()?;
            Some(system_call!(SYS_pread64, readable.as_raw_fd(), into, count, start))
        });
        if let (Some(length @ 1..), None) = (length, offset) {
            system_call!(SYS_lseek, file, length, libc::SEEK_CUR);
        }
        length.unwrap_or_else(|| fail(libc::EIO)) as isize
    }
}

replace! {
    fn read(file: c_int, into: *mut c_void, count: usize) -> isize = |original| {
        read_into(file, into, count, None, || original(file, into, count))
    }
    fn __read_chk(file: c_int, into: *mut c_void, count: usize, room: usize) -> isize = |original| {
        read_into(file, into, count, None, || original(file, into, count, room))
    }
    fn pread | pread64(file: c_int, into: *mut c_void, count: usize, offset: off_t) -> isize = |original| {
        read_into(file, into, count, Some(offset), || original(file, into, count, offset))
    }
    fn __pread_chk | __pread64_chk(
        file: c_int, into: *mut c_void, count: usize, offset: off_t, room: usize
    ) -> isize = |original| {
        read_into(file, into, count, Some(offset), || original(file, into, count, offset, room))
    }
    fn readv(file: c_int, parts: *const libc::iovec, count: c_int) -> isize = |original| {
        with_content(file, EBADF, || original(file, parts, count))
    }
    fn preadv | preadv64(file: c_int, parts: *const libc::iovec, count: c_int, offset: off_t) -> isize = |original| {
        with_content(file, EBADF, || original(file, parts, count, offset))
    }
    fn preadv2 | preadv64v2(
        file: c_int, parts: *const libc::iovec, count: c_int, offset: off_t, flags: c_int
    ) -> isize = |original| {
        with_content(file, EBADF, || original(file, parts, count, offset, flags))
    }
    fn sendfile | sendfile64(to: c_int, file: c_int, offset: *mut off_t, count: usize) -> isize = |original| {
        with_content(file, EBADF, || original(to, file, offset, count))
    }
    fn copy_file_range | splice(
        file: c_int, offset: *mut off_t, to: c_int, at: *mut off_t, count: usize, flags: c_uint
    ) -> isize = |original| {
        with_content(file, EBADF, || original(file, offset, to, at, count, flags))
    }
    // The missing part would pass for a hole.
    fn lseek | lseek64(file: c_int, offset: off_t, whence: c_int) -> off_t = |original| {
        if whence >= libc::SEEK_DATA && let Err(Errno(errno)) = complete(file) {
            return fail(errno);
        }
        match original(file, offset, whence) {
            0 if whence == libc::SEEK_END => at_end(file, || original(file, offset, whence) as isize) as off_t,
            position => position,
        }
    }
    // Both descriptors have to share one position.
    fn dup(file: c_int) -> c_int = |original| {
        complete(file).map_or_else(|Errno(errno)| fail(errno) as c_int, |_| original(file))
    }
    // A stream reads through the C library's inner functions.
    fn fdopen(file: c_int, mode: *const c_char) -> *mut libc::FILE = |original| {
        if let Err(Errno(errno)) = complete(file).and_then(|_| fill(file)) {
            set_errno(errno);
            return std::ptr::null_mut();
        }
        original(file, mode)
    }
}

export! {
    // Allocators call this before the dynamic linker can look anything up.
    fn mmap | mmap64(
        address: *mut c_void, length: usize, access: c_int, flags: c_int, file: c_int, offset: off_t
    ) -> *mut c_void {
        let call = || system_call!(SYS_mmap, address, length, access, flags, file, offset) as isize;
        with_content(file, libc::EACCES, call) as *mut c_void
    }
}
