//! Notices file systems that are mounted in the folder. inotify reports neither that, nor the writes to them.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use dqlitepy_folder::lock;
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};

use crate::file::hash::term;
use crate::file::tree::Directory;

const TABLE: &str = "/proc/self/mountinfo";

/// The kernel reports a change of the table once to each open file, so each kind of reader has its own.
pub(crate) struct Volumes {
    /// Are readable while inotify has events, and once after a change of the table: for the program, and for `run`.
    pub(crate) signals: [(OwnedFd, File); 2],
    table: File,
    has_changed: Mutex<bool>,
}

impl Volumes {
    pub(crate) fn new(inotify: &OwnedFd) -> io::Result<Self> {
        let signal = || -> io::Result<_> {
            let (both, table) = (epoll::create(epoll::CreateFlags::CLOEXEC)?, File::open(TABLE)?);
            epoll::add(&both, inotify, epoll::EventData::new_u64(0), epoll::EventFlags::IN)?;
            epoll::add(&both, &table, epoll::EventData::new_u64(0), epoll::EventFlags::PRI)?;
            Ok((both, table))
        };
        Ok(Self {
            signals: [signal()?, signal()?],
            table: File::open(TABLE)?,
            has_changed: Mutex::new(true),
        })
    }

    /// Returns a flag that each change of the table sets.
    pub(crate) fn has_changed(&self) -> MutexGuard<'_, bool> {
        let mut flag = lock(&self.has_changed);
        *flag |= poll(
            &mut [PollFd::new(&self.table, PollFlags::PRI)],
            Some(&Timespec::default()),
        ) != Ok(0);
        flag
    }
}

/// Identifies what is visible at a mount point. It has no path, because the rename of a directory above it switches nothing.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Volume {
    /// The inode of the directory that has the mount point, and the name in it.
    pub(crate) point: (u64, OsString),
    /// The device, the id of the file system, and the inode and the birth of the volume's root. The kernel reuses the numbers
    /// of devices and mounts, and a copy of a disk has the same id.
    root: (u64, u64, u64, Option<Duration>),
    mount: Option<u64>,
    pub(crate) is_file: bool,
}

/// Volumes with their paths in the folder.
pub(crate) type Mounted = BTreeMap<Volume, PathBuf>;

impl Volume {
    /// Returns None if the folder shows no volume at the path, as when another one covers it.
    pub(crate) fn at(root: &Directory, path: &Path) -> Option<Self> {
        let (place, _) = root.find(path).ok()??;
        let flags = libc::O_PATH | libc::O_NOFOLLOW;
        let file = File::options().read(true).custom_flags(flags).open(&place.path).ok()?;
        let (found, above) = (file.metadata().ok()?, place.directory.0.metadata().ok()?);
        let mount = mount_id(&file);
        ((mount, found.dev()) != (mount_id(&place.directory.0), above.dev())).then(|| Self {
            point: (above.ino(), path.file_name().unwrap_or_default().to_owned()),
            root: (
                found.dev(),
                rustix::fs::fstatvfs(&file).map_or(0, |it| it.f_fsid),
                found.ino(),
                dqlitepy_c_library::birth_at(&place.path, &found),
            ),
            mount,
            is_file: found.is_file(),
        })
    }

    /// Returns what stays the same if the volume is mounted there again.
    pub(crate) fn identity(&self) -> Self {
        Self {
            mount: None,
            ..self.clone()
        }
    }

    /// Returns false if any other file system of this kind could have the same identity, as with many of FUSE.
    pub(crate) fn is_recognizable(&self) -> bool {
        !matches!(self.root, (_, 0, 0..=2, None))
    }
}

/// `statx` has this number only since Linux 5.8.
fn mount_id(file: &File) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/self/fdinfo/{}", file.as_raw_fd())).ok()?;
    text.lines()
        .find_map(|line| line.strip_prefix("mnt_id:")?.trim().parse().ok())
}

/// Never returns 0. Leaves the ids of the mounts out, because each new container has other ones.
pub(crate) fn fingerprint<'a>(volumes: impl Iterator<Item = &'a Volume>) -> u64 {
    let hash = |it: &Volume| {
        let (device, id, inode, birth) = it.root;
        // A disk that is attached again may get another device, so that counts only if nothing better is known.
        let root = (birth.is_none().then_some(device), id, inode, birth);
        term(0, format!("{:?}", (&it.point, root)).as_bytes()).0 as u64
    };
    volumes.map(hash).fold(0, u64::wrapping_add).max(1)
}

/// Returns the mount points below a folder, relative to it.
pub(crate) fn mount_points(root: &Path) -> BTreeSet<PathBuf> {
    let table = fs::read(TABLE).unwrap_or_default();
    let point = |line: &[u8]| {
        let path = unescape(line.split(|byte| *byte == b' ').nth(4)?)?;
        Some(path.strip_prefix(root).ok().filter(|_| path != root)?.to_owned())
    };
    table.split(|byte| *byte == b'\n').filter_map(point).collect()
}

/// Returns the other file systems that lie on top of the FUSE mount at `root`, relative to it. Their writes bypass that mount.
pub(crate) fn mounted_on_top(root: &Path) -> Vec<PathBuf> {
    on_top(&fs::read(TABLE).unwrap_or_default(), root)
}

fn on_top(table: &[u8], root: &Path) -> Vec<PathBuf> {
    let (mut top, mut points) = (None, Vec::new());
    for line in table.split(|byte| *byte == b'\n') {
        let fields: Vec<_> = line.split(|byte| *byte == b' ').collect();
        if let [id, parent, device, _, point, .., kind, _, _] = fields[..]
            && let Some(point) = unescape(point)
            && let Ok(inner) = point.strip_prefix(root)
        {
            if point == root && kind.starts_with(b"fuse") {
                top = Some((id, device));
            } else {
                points.push((parent, device, inner.to_owned()));
            }
        }
    }
    points.retain(|(parent, device, _)| top.is_some_and(|top| top.0 == *parent && top.1 != *device));
    points.into_iter().map(|(.., path)| path).collect()
}

/// The table has a backslash and three octal digits for white space and for the backslash.
fn unescape(field: &[u8]) -> Option<PathBuf> {
    let mut parts = field.split(|byte| *byte == b'\\');
    let mut path = parts.next()?.to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(3)?;
        path.push(u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok()?);
        path.extend(rest);
    }
    Some(OsString::from_vec(path).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_file_systems_above_the_mount_bypass_it() {
        let lines = [
            "2 1 8:2 / /app rw - ext4 /dev/b rw",
            "3 2 8:3 / /app/early rw - ext4 /dev/c rw",
            "4 2 0:4 / /app rw shared:1 - fuse dqlitepy rw",
            "5 4 0:4 /a /app/alias rw - fuse dqlitepy rw",
            "6 1 0:6 / /apple rw - tmpfs none rw",
            r"7 4 0:7 / /app/my\040media rw - tmpfs none rw",
            "8 4 0:8 / /app rw - tmpfs none rw",
        ];
        let found = |count: usize| on_top(lines[..count].join("\n").as_bytes(), Path::new("/app"));
        assert!((0..=5).all(|count| found(count).is_empty()));
        assert_eq!(found(7), ["my media", ""].map(PathBuf::from));
    }
}
