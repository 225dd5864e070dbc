//! Keeps programs from using up, through this process, what they could not use up themselves.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

use rustix::fs::{SeekFrom, StatVfs, fstatvfs, seek};
use rustix::process::{Resource, geteuid, getrlimit};

use crate::beneath::fail;

/// Returns whether less than so many eighths of the descriptors were in use. The kernel hands out the lowest free number.
fn is_within(new: &File, eighths: u64) -> bool {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    u64::from(new.as_raw_fd().unsigned_abs()) < limit / 8 * eighths
}

/// Returns whether a new descriptor may stay open in case that a program still holds the file.
pub(crate) fn can_spare(new: &File) -> bool {
    is_within(new, 1)
}

/// Returns whether programs may open a further file. A quarter of the descriptors is left to the node.
pub(crate) fn can_open(any: &File) -> bool {
    any.try_clone().is_ok_and(|new| is_within(&new, 6))
}

/// Returns whether this process can write into the disk's reserve for root, and the user cannot.
pub(crate) fn lacks_reserve(user: u32) -> bool {
    user != 0 && geteuid().is_root()
}

/// Fails if so many new bytes would come out of that reserve.
pub(crate) fn spare_reserve(disk: &StatVfs, length: u64) -> io::Result<()> {
    match disk.f_bfree > disk.f_bavail && disk.f_bavail.saturating_mul(disk.f_frsize) < length {
        true => fail(libc::ENOSPC),
        false => Ok(()),
    }
}

/// Does the same for a write, whose first bytes may have their blocks already.
pub(crate) fn spare_reserve_in(file: &File, at: u64, length: u64) -> io::Result<()> {
    let disk = fstatvfs(file)?;
    spare_reserve(&disk, length).or_else(|_| {
        let hole = seek(file, SeekFrom::Hole(at)).unwrap_or(at);
        spare_reserve(&disk, at.saturating_add(length).saturating_sub(hole))
    })
}
