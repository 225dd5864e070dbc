//! Reaches the files beneath the mount. This process may have more rights than the caller, so it never follows a symbolic link.

use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use dqlitepy_folder::protocol::{PLACEHOLDER_SIZE, SQLITE_HEADER};
use dqlitepy_folder::{Databases, untouched};
use rustix::fs::{Mode, OFlags};
use rustix::io::{ReadWriteFlags, pwritev2};

/// A name in a directory.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Place {
    pub(crate) parent: u64,
    pub(crate) name: std::ffi::OsString,
}

pub(crate) fn fail<T>(errno: i32) -> io::Result<T> {
    Err(io::Error::from_raw_os_error(errno))
}

/// Returns a descriptor that only names the file.
pub(crate) fn child(directory: &File, name: &OsStr) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(directory, name, flags, Mode::empty())?.into())
}

/// Returns such a descriptor for an open file.
pub(crate) fn name_of(file: &File) -> io::Result<File> {
    Ok(rustix::fs::open(path_of(file), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into())
}

/// Returns a path of exactly this file, for calls that take no such descriptor.
pub(crate) fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// Returns the flags of a program's `open` that apply beneath. The kernel has handled the others.
pub(crate) fn passed_flags(flags: i32) -> OFlags {
    OFlags::from_bits_retain((flags & (dqlitepy_c_library::O_ACCMODE | libc::O_TRUNC)).cast_unsigned())
        | OFlags::CLOEXEC
}

pub(crate) fn reopen(file: &File, flags: i32) -> io::Result<File> {
    if flags & (libc::O_NOATIME | dqlitepy_c_library::O_ACCMODE | libc::O_TRUNC) == libc::O_NOATIME {
        return untouched::open(&path_of(file), 0);
    }
    Ok(rustix::fs::open(path_of(file), passed_flags(flags), Mode::empty())?.into())
}

/// Fills `into` up to the end of the file, and returns the number of bytes.
pub(crate) fn read_fully(file: &File, at: u64, into: &mut [u8]) -> io::Result<usize> {
    let mut done = 0;
    while done < into.len() {
        match file.read_at(&mut into[done..], at + done as u64)? {
            0 => break,
            more => done += more,
        }
    }
    Ok(done)
}

/// Writes at the real end of a file. The kernel's position misses the writes through another inode, and those beneath the mount.
pub(crate) fn append(file: &File, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match pwritev2(file, &[IoSlice::new(bytes)], 0, ReadWriteFlags::APPEND)? {
            0 => return fail(libc::ENOSPC),
            written => bytes = &bytes[written..],
        }
    }
    Ok(())
}

/// Returns whether the file is a placeholder, or a copy of one.
pub(crate) fn is_placeholder(file: &File, found: &Metadata) -> bool {
    let mut beginning = [0; 64];
    found.len() == PLACEHOLDER_SIZE
        && untouched::open(&path_of(file), 0).is_ok_and(|it| it.read_exact_at(&mut beginning, 0).is_ok())
        && Databases::is_placeholder(&beginning)
}

/// Returns whether the file has the size of a SQLite file. A placeholder has not.
pub(crate) fn has_pages(found: &Metadata) -> bool {
    found.is_file() && found.len() > 0 && found.len().is_multiple_of(512)
}

/// Returns the size of a page and of the file, in bytes, that the header of a SQLite file announces.
pub(crate) fn announced_sizes(file: &File) -> Option<[u64; 2]> {
    let mut header = [0; 32];
    file.metadata().ok().filter(has_pages)?;
    untouched::open(&path_of(file), 0)
        .ok()?
        .read_exact_at(&mut header, 0)
        .ok()?;
    let page_size = u64::from(header[16]) << 8 | u64::from(header[17]) << 16;
    let pages = u32::from_be_bytes(*header.last_chunk()?);
    header
        .starts_with(SQLITE_HEADER)
        .then_some([page_size, page_size * u64::from(pages)])
}

pub(crate) fn announced_size(file: &File) -> Option<u64> {
    announced_sizes(file).map(|[_, size]| size)
}
