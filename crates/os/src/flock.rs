//! Asks the kernel whether a process holds the flock on a file, and which.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use crate::sys;

/// Returns true if a process is seen to hold the lock. Does not try to take the lock, because that could make a starting process
/// fail to get it.
pub fn is_held(path: &Path) -> bool {
    // Ask in both ways: `holder` cannot see into other containers, and `has_writer` needs the kernel's file leases.
    File::open(path).is_ok_and(|file| sys::has_writer(&file)) || holder(path).is_some()
}

/// Takes a shared lock until the result is dropped. Returns None if a process holds the lock, or the file cannot be opened.
pub fn share(path: &Path) -> Option<File> {
    File::open(path).ok().filter(|file| file.try_lock_shared().is_ok())
}

/// Returns the id of the process that holds an exclusive flock on `path`. Returns None if there is none in this PID namespace.
pub fn holder(path: &Path) -> Option<u32> {
    let file = File::options().read(true).custom_flags(libc::O_PATH).open(path).ok()?;
    let found = file.metadata().ok()?;
    let (major, minor) = device_of_mount(&file).unwrap_or((libc::major(found.dev()), libc::minor(found.dev())));
    let wanted = format!("{major:02x}:{minor:02x}:{}", found.ino());
    let locks = fs::read_to_string("/proc/locks").ok()?;
    locks
        .lines()
        .find_map(|line| match line.split_whitespace().collect::<Vec<_>>()[..] {
            [_, "FLOCK", _, "WRITE", pid, place, ..] if place == wanted => pid.parse().ok().filter(|pid| *pid != 0),
            _ => None,
        })
}

/// Returns the device under which /proc/locks lists a file. On Btrfs and overlays, `stat` reports another one. Returns None in a
/// chroot, which may not see its own mount.
fn device_of_mount(file: &File) -> Option<(u32, u32)> {
    let details = fs::read_to_string(format!("/proc/thread-self/fdinfo/{}", file.as_raw_fd())).ok()?;
    let id = details.lines().find_map(|line| line.strip_prefix("mnt_id:"))?.trim();
    let mounts = fs::read("/proc/thread-self/mountinfo").ok()?;
    String::from_utf8_lossy(&mounts).lines().find_map(|line| {
        let device = line.strip_prefix(id)?.strip_prefix(' ')?.split(' ').nth(1)?;
        let (major, minor) = device.split_once(':')?;
        Some((major.parse().ok()?, minor.parse().ok()?))
    })
}
