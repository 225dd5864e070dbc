//! Changes the owners, modes, times and extended attributes of files. The kernel has checked the caller's rights.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::time::UNIX_EPOCH;

use fuser::{Owner, TimeOrNow};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps, UTIME_NOW, UTIME_OMIT, XattrFlags};

use crate::beneath::{fail, path_of};
use crate::connection::{INDEX, WAL};
use crate::limits;
use crate::lookup::is_superseded;
use crate::tree::Tree;

const SET_IDS: u32 = libc::S_ISUID | libc::S_ISGID;

pub(crate) struct Changes {
    pub(crate) mode: Option<u32>,
    pub(crate) user: Option<u32>,
    pub(crate) group: Option<u32>,
    /// Of the last access and of the last modification.
    pub(crate) times: [Option<TimeOrNow>; 2],
}

/// What a caller asks of a new file.
#[derive(Clone, Copy)]
pub(crate) struct Birth {
    pub(crate) mode: u32,
    pub(crate) umask: u32,
    pub(crate) owner: Owner,
}

impl Birth {
    /// Lets `make` create a file with the given mode, and makes it what the caller's own call would have.
    pub(crate) fn create(self, directory: &File, make: impl FnOnce(u32) -> io::Result<File>) -> io::Result<File> {
        let inherits = rustix::fs::getxattr(path_of(directory), "system.posix_acl_default", &mut [0_u8; 0][..]).is_ok();
        let wanted = self.mode & 0o7777 & !if inherits { 0 } else { self.umask };
        if limits::lacks_reserve(self.owner.uid) {
            limits::spare_reserve(&rustix::fs::fstatvfs(directory)?, 1)?;
        }
        let file = make(wanted & !SET_IDS)?;
        let (found, path) = (file.metadata()?, path_of(&file));
        let group = if directory.metadata()?.mode() & libc::S_ISGID == 0 {
            self.owner.gid
        } else {
            found.gid()
        };
        // Only root can give a file away.
        let is_callers = (found.uid(), found.gid()) == (self.owner.uid, group)
            || chown(&path, Some(self.owner.uid), Some(group)).is_ok();
        // This process has a umask of its own.
        let mode = (found.mode() & 0o7777)
            | if inherits { 0 } else { wanted & 0o777 }
            | if is_callers { wanted & SET_IDS } else { 0 };
        if mode != found.mode() & 0o7777 && !found.is_symlink() {
            // Some file systems have no permissions.
            let _ = fs::set_permissions(&path, Permissions::from_mode(mode));
        }
        Ok(file)
    }
}

/// Clears the set-id bits of a file that an unprivileged caller changes. Returns whether it had any.
pub(crate) fn drop_privileges(file: &File) -> io::Result<bool> {
    let mode = file.metadata()?.mode();
    match mode
        & if mode & libc::S_IXGRP == 0 {
            libc::S_ISUID
        } else {
            SET_IDS
        } {
        0 => Ok(false),
        bits => fs::set_permissions(path_of(file), Permissions::from_mode(mode & !bits)).map(|()| true),
    }
}

fn timespec(time: Option<TimeOrNow>) -> Timespec {
    let convert = |span| Timespec::try_from(span).unwrap_or_default();
    match time {
        None => Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_OMIT,
        },
        Some(TimeOrNow::Now) => Timespec {
            tv_sec: 0,
            tv_nsec: UTIME_NOW,
        },
        Some(TimeOrNow::SpecificTime(time)) => time
            .duration_since(UNIX_EPOCH)
            .map_or_else(|it| -convert(it.duration()), convert),
    }
}

impl Tree {
    pub(crate) fn change(
        &self,
        id: u64,
        Changes {
            mode,
            user,
            group,
            times,
        }: Changes,
    ) -> io::Result<()> {
        if id & (WAL | INDEX) != 0 {
            return Ok(());
        }
        self.path(id).map_or(Ok(()), |path| self.protect(&path))?;
        let file = self.locate_held(id)?;
        let path = path_of(&file);
        if mode.or(user).or(group).is_some() {
            for file in std::iter::once(&*file).chain(&self.successor(id, &file)) {
                if user.or(group).is_some() {
                    chown(path_of(file), user, group)?;
                }
                let mark = if is_superseded(&file.metadata()?) {
                    libc::S_ISVTX
                } else {
                    0
                };
                mode.map_or(Ok(()), |mode| {
                    fs::set_permissions(path_of(file), Permissions::from_mode(mode | mark))
                })?;
            }
        }
        if times.iter().any(Option::is_some) && self.connection(id).is_none() {
            let [last_access, last_modification] = times.map(timespec);
            rustix::fs::utimensat(
                CWD,
                &path,
                &Timestamps {
                    last_access,
                    last_modification,
                },
                AtFlags::empty(),
            )?;
        }
        Ok(())
    }

    /// Returns the placeholder that has taken the place of an open file, which still stands for that database.
    fn successor(&self, id: u64, file: &File) -> Option<File> {
        let (found, node) = (file.metadata().ok().filter(|it| it.nlink() == 0)?, self.node(id).ok()?);
        let database = self.context.folder.placed(&self.covered_node(id)?)?;
        let is_same = node
            .connection
            .map_or(is_superseded(&found), |it| it.database.name == database);
        let (file, present) = self.examine(&node.place?).ok()?;
        (is_same && present.is_file() && present.uid() == found.uid()).then_some(file)
    }

    /// Tells the folder what follows from changed attributes.
    pub(crate) fn announce_change(&self, id: u64, has_new_time: bool, thread: u32) -> io::Result<()> {
        let Some(path) = self.held_path(id) else {
            return Ok(());
        };
        if self.context.folder.has_new_access(&path) {
            // The change follows the earlier ones of files, unless those cannot be stored.
            let _ = self.await_cut();
            self.context.folder.announce_access(&path)?;
        }
        if has_new_time {
            self.end_restore(&path, thread)
        } else {
            Ok(())
        }
    }

    /// Returns the size of an extended attribute or of their list, and the bytes if there is `room`.
    pub(crate) fn extended(&self, id: u64, name: Option<&OsStr>, room: u32) -> io::Result<(usize, Vec<u8>)> {
        if id & (WAL | INDEX) != 0 {
            return fail(libc::ENODATA);
        }
        let (file, mut bytes) = (self.locate_held(id)?, vec![0_u8; room as usize]);
        let size = match name {
            Some(name) => rustix::fs::getxattr(path_of(&file), name, &mut bytes[..]),
            None => rustix::fs::listxattr(path_of(&file), &mut bytes[..]),
        };
        // The kernel asks for the ACL in its checks of permissions.
        let size = size.map_err(|it| {
            if it == rustix::io::Errno::NOTSUP && name.is_some() {
                rustix::io::Errno::NODATA
            } else {
                it
            }
        })?;
        bytes.truncate(size);
        Ok((size, bytes))
    }

    /// Sets an extended attribute with its flags, or removes it.
    pub(crate) fn set_extended(&self, id: u64, name: &OsStr, value: Option<(&[u8], i32)>) -> io::Result<()> {
        let file = self.changeable(id)?;
        Ok(match value {
            Some((value, flags)) => rustix::fs::setxattr(
                path_of(&file),
                name,
                value,
                XattrFlags::from_bits_retain(flags.cast_unsigned()),
            ),
            None => rustix::fs::removexattr(path_of(&file), name),
        }?)
    }
}
