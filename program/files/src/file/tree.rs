//! Reaches the paths of the folder through descriptors, and never through a symbolic link.

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Cursor, Read, Seek};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, lchown};
use std::path::{Path, PathBuf};

use dqlitepy_folder::untouched;
use rustix::fs::{
    AtFlags, CWD, Dir, DirEntry, FileType, Mode, OFlags, SeekFrom, Timespec, Timestamps, openat, seek, utimensat,
};

use crate::file::entry::{Entry, SECOND};

pub(crate) trait Source: Read + Seek + Send {
    /// Returns the next bytes from an offset on that are no hole. May change the position.
    fn next_data(&self, at: i64) -> Range<i64> {
        at..i64::MAX
    }
}

impl Source for Cursor<Vec<u8>> {}

impl Source for File {
    fn next_data(&self, at: i64) -> Range<i64> {
        // The size comes first, because the file may grow by data.
        let size = self.metadata().map_or(at, |found| found.len() as i64);
        match seek(self, SeekFrom::Data(at as u64)) {
            Ok(start) => {
                let end = seek(self, SeekFrom::Hole(start)).ok().filter(|end| *end > start);
                start as i64..end.map_or(i64::MAX, |end| end as i64)
            }
            Err(rustix::io::Errno::NXIO) => size.max(at)..i64::MAX,
            Err(_) => at..i64::MAX,
        }
    }
}

/// Returns about how many bytes of a file are holes.
pub(crate) fn holes(found: &Metadata) -> u64 {
    found.len().saturating_sub(found.blocks().saturating_mul(512))
}

pub(crate) struct Directory(pub(crate) File);

impl Directory {
    pub(crate) fn path(&self) -> PathBuf {
        path_of(&self.0)
    }

    /// Returns None unless each part of `path` is a directory.
    pub(crate) fn open(&self, path: &Path) -> io::Result<Option<Self>> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let mut reached: Option<File> = None;
        for name in path {
            let opened = openat(reached.as_ref().unwrap_or(&self.0), name, flags, Mode::empty());
            match present(opened.map_err(io::Error::from))? {
                Some(next) => reached = Some(next.into()),
                None => return Ok(None),
            }
        }
        reached
            .map_or_else(|| self.0.try_clone(), Ok)
            .map(|file| Some(Self(file)))
    }

    pub(crate) fn place(self, child: &Path) -> Place {
        Place {
            path: self.path().join(child.file_name().unwrap_or_default()),
            directory: self,
        }
    }

    /// Returns what is at a path below this directory.
    pub(crate) fn find(&self, path: &Path) -> io::Result<Option<(Place, Metadata)>> {
        let Some(directory) = self.open(parent(path))?.filter(|_| path.file_name().is_some()) else {
            return Ok(None);
        };
        let place = directory.place(path);
        Ok(place.status()?.map(|found| (place, found)))
    }

    /// Returns the paths in a directory below this one, each with whether it is a directory. A missing one has none.
    pub(crate) fn children(&self, path: &Path) -> io::Result<Vec<(PathBuf, bool)>> {
        self.open(path)?.map_or(Ok(Vec::new()), |it| it.list(path))
    }

    /// Like `children`, for this directory, whose path in the folder is `own`.
    pub(crate) fn list(&self, own: &Path) -> io::Result<Vec<(PathBuf, bool)>> {
        let describe = |entry: DirEntry| {
            let name = OsStr::from_bytes(entry.file_name().to_bytes());
            let is_directory = match entry.file_type() {
                FileType::Unknown => self.path().join(name).symlink_metadata().is_ok_and(|it| it.is_dir()),
                kind => kind == FileType::Directory,
            };
            (name != "." && name != "..").then(|| (own.join(name), is_directory))
        };
        let names = untouched::open(&self.path(), libc::O_DIRECTORY).and_then(|file| {
            let entries = Dir::new(file)?.map(|entry| Ok(describe(entry?)));
            entries.filter_map(Result::transpose).collect()
        });
        Ok(present(names)?.unwrap_or_default())
    }
}

/// A name in an open directory. `path` is valid as long as this value.
pub(crate) struct Place {
    pub(crate) directory: Directory,
    pub(crate) path: PathBuf,
}

impl Place {
    pub(crate) fn status(&self) -> io::Result<Option<Metadata>> {
        present(fs::symlink_metadata(&self.path))
    }

    /// Opens the content of `found`, or of a file that has replaced it. Returns None if another kind of thing has.
    pub(crate) fn read(&self, found: &Metadata) -> io::Result<Option<(Box<dyn Source>, Metadata)>> {
        if found.is_symlink() {
            let target = tolerate(&[libc::EINVAL], present(fs::read_link(&self.path)))?.flatten();
            return Ok(target.map(|it| {
                (
                    Box::new(Cursor::new(it.into_os_string().into_vec())) as _,
                    found.clone(),
                )
            }));
        }
        let Some(file) = present(self.open(false))? else {
            return Ok(None);
        };
        let opened = file.metadata()?;
        Ok(opened.is_file().then(|| (Box::new(file) as _, opened)))
    }

    pub(crate) fn open(&self, writes: bool) -> io::Result<File> {
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        match writes {
            true => File::options()
                .read(true)
                .write(true)
                .custom_flags(flags)
                .open(&self.path),
            false => untouched::open(&self.path, flags),
        }
    }
}

/// Sets the permissions and the time, and the owner if this user may.
pub(crate) fn set_attributes(path: &Path, entry: &Entry) -> io::Result<()> {
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
        .open(path)?;
    let found = file.metadata()?;
    if (found.uid(), found.gid()) != (entry.user, entry.group) {
        let _ = lchown(path, Some(entry.user), Some(entry.group)).or_else(|_| lchown(path, None, Some(entry.group)));
    }
    let set = || {
        // Whoever can write to the cluster must not get a set-user-ID program on every host.
        let mode = entry.mode & if found.is_dir() { 0o7777 } else { 0o1777 };
        if !found.is_symlink() && found.mode() & 0o7777 != mode {
            fs::set_permissions(path_of(&file), Permissions::from_mode(mode))?;
        }
        if Entry::of(&found, entry.content).modified != entry.modified {
            let time = Timespec {
                tv_sec: entry.modified.div_euclid(SECOND),
                tv_nsec: entry.modified.rem_euclid(SECOND),
            };
            let times = Timestamps {
                last_access: time,
                last_modification: time,
            };
            utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
        }
        Ok(())
    };
    // Another user may have installed an equal file on each host.
    tolerate(&[libc::EPERM], set()).map(drop)
}

pub(crate) fn path_of(file: &File) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// The folder itself is the empty path.
pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Returns the directories between the folder and a path, the innermost first.
pub(crate) fn parents(path: &Path) -> impl Iterator<Item = &Path> {
    path.ancestors().skip(1).filter(|above| !above.as_os_str().is_empty())
}

fn present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    tolerate(&[libc::ENOENT, libc::ENOTDIR, libc::ELOOP], result)
}

/// Turns these errors into None.
pub(crate) fn tolerate<T>(errors: &[i32], result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.raw_os_error().is_some_and(|it| errors.contains(&it)) => Ok(None),
        result => result.map(Some),
    }
}
