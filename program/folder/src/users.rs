//! Finds other processes that use a file.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process;

use dqlitepy_base::failure::{Failure, Result, file_failed};
use rustix::fs::{AtFlags, CWD, StatxFlags, makedev, statx};
use rustix::process::{FlockType, fcntl_getlk};

/// Fails if another process has the file open or locked. It sees the descriptors of processes that this user may
/// inspect, and all locks. SQLite holds a lock during a transaction, and in WAL mode as long as it is connected.
pub fn refuse_others(path: &Path) -> Result<()> {
    let user = match holder(path, 0)? {
        Some(pid) => format!("process {pid}"),
        None if is_locked(path) => "another process".to_owned(),
        None => return Ok(()),
    };
    Err(Failure::new(format!(
        "{user} has {} open. What to do: stop the programs that use it",
        path.display()
    )))
}

/// Finds a process whose descriptor of the file has the permissions `access`.
fn holder(path: &Path, access: u32) -> Result<Option<u32>> {
    let file = fs::metadata(path).map_err(file_failed(path))?;
    // The name is compared first, because a look at a file of a hung mount would never return.
    let is_it = |link: &Path| {
        fs::read_link(link).is_ok_and(|target| target.file_name() == path.file_name())
            && fs::symlink_metadata(link).is_ok_and(|link| link.mode() & access == access)
            && identity(link) == Some((file.dev(), file.ino()))
    };
    Ok(descriptors().find(|(_, link)| is_it(link)).map(|(pid, _)| pid))
}

/// Returns the device and the inode behind a link, without a request to a mount, which may be this process's own.
fn identity(link: &Path) -> Option<(u64, u64)> {
    let flags = AtFlags::from_bits_retain(dqlitepy_c_library::AT_STATX_DONT_SYNC);
    match statx(CWD, link, flags, StatxFlags::INO) {
        Err(rustix::io::Errno::NOSYS) => fs::metadata(link).ok().map(|it| (it.dev(), it.ino())),
        found => found
            .ok()
            .map(|it| (makedev(it.stx_dev_major, it.stx_dev_minor), it.stx_ino)),
    }
}

/// Returns the other processes' descriptors, as their links in /proc.
fn descriptors() -> impl Iterator<Item = (u32, PathBuf)> {
    let entries = |folder: String| fs::read_dir(folder).into_iter().flatten().flatten();
    entries("/proc".to_owned())
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        .filter(|pid| *pid != process::id())
        .flat_map(move |pid| entries(format!("/proc/{pid}/fd")).map(move |fd| (pid, fd.path())))
}

/// Returns the device and the inode of each file below `root` that another process has open, deleted or not.
pub(crate) fn open_files(root: &Path) -> BTreeSet<(u64, u64)> {
    descriptors()
        .filter(|(_, link)| fs::read_link(link).is_ok_and(|target| target.starts_with(root)))
        .filter_map(|(_, link)| fs::metadata(link).ok())
        .map(|found| (found.dev(), found.ino()))
        .collect()
}

fn is_locked(path: &Path) -> bool {
    lock_start(path).is_some()
}

/// Returns where a lock of another process on the file begins.
pub(crate) fn lock_start(path: &Path) -> Option<u64> {
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(path)
        .ok()?;
    Some(fcntl_getlk(&file, &FlockType::WriteLock.into()).ok()??.start)
}

/// Returns whether another process has the file locked, or open for writing.
pub(crate) fn is_written(path: &Path) -> bool {
    is_locked(path) || holder(path, libc::S_IWUSR).is_ok_and(|pid| pid.is_some())
}
