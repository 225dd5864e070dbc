//! Measures the data directory's disk, and sizes the file `reserve`. `store::space` decides how large that file is.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use dqlitepy_core::store::Space;

use crate::pages::PAGE_SIZE;
use crate::raft_log::names::{Kind, kind_of};

pub(super) const RESERVE: &str = "reserve";

/// The blocks of the three open segments that the log keeps.
const PREPARED: usize = 3 * (8 << 20) / PAGE_SIZE;
/// With more free blocks than this, the segments are not worth listing the directory.
const LITTLE: usize = (128 << 20) / PAGE_SIZE;

pub(super) fn space_of(dir: &Path) -> Option<Space> {
    let space = measure(dir)?;
    if space.free > LITTLE {
        return Some(space);
    }
    // A segment may be closed or allocated during the measurement.
    let (before, space, after) = (prepared(dir), measure(dir)?, prepared(dir));
    let unprepared = before.min(after).map_or(0, |blocks| PREPARED.saturating_sub(blocks));
    Some(Space { unprepared, ..space })
}

fn prepared(dir: &Path) -> Option<usize> {
    let files = fs::read_dir(dir).ok()?.flatten();
    let open = files.filter(|file| matches!(file.file_name().to_str().and_then(kind_of), Some(Kind::OpenSegment(_))));
    let bytes: u64 = open.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
    Some(bytes as usize / PAGE_SIZE)
}

fn measure(dir: &Path) -> Option<Space> {
    let found = rustix::fs::statvfs(dir).ok()?;
    let blocks = |count| (u128::from(count) * u128::from(found.f_frsize) / PAGE_SIZE as u128) as usize;
    // A copy of the file may have holes.
    let reserved = fs::metadata(dir.join(RESERVE)).map_or(0, |file| file.len().min(file.blocks() * 512));
    (found.f_blocks > 0).then(|| Space {
        capacity: blocks(found.f_blocks),
        free: blocks(found.f_bavail),
        reserved: reserved as usize / PAGE_SIZE,
        unprepared: 0,
    })
}

pub(super) fn resize(dir: &Path, blocks: usize) -> io::Result<()> {
    let file = File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(dir.join(RESERVE))?;
    let length = (blocks * PAGE_SIZE) as u64;
    if file.metadata()?.len() > length {
        return file.set_len(length);
    }
    // SAFETY: the call takes only numbers.
    match unsafe { libc::fallocate(file.as_raw_fd(), 0, 0, length as libc::off_t) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
