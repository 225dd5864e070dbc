//! Reads a directory's files, optionally past the blocks for which the disk returns an error.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use crate::error::{Error, Result};
use crate::raft_log::{Files, if_found};

const BLOCK: u64 = 4096;
/// Stands for an unreadable byte. Zeros would look like the unused end of a log segment.
const FILLER: u8 = 0xff;

/// What an I/O error of the disk means.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reading {
    /// The call fails. A start must not give up data because of an error that may pass.
    Strict,
    /// The block counts as damaged.
    Salvaging,
}

impl Reading {
    /// Devices and file systems report damage with many codes, so only those that concern the process or the name are excluded.
    pub(super) fn tolerates(self, error: &io::Error) -> bool {
        const OTHERS: [i32; 6] = [
            libc::ENOENT,
            libc::EACCES,
            libc::EPERM,
            libc::ENOMEM,
            libc::EMFILE,
            libc::ENFILE,
        ];
        self == Self::Salvaging && error.raw_os_error().is_some_and(|code| !OTHERS.contains(&code))
    }

    pub(super) fn of(self, dir: &Path) -> Reader<'_> {
        Reader { dir, reading: self }
    }
}

/// Returns None if a file has vanished, as those of a running node do.
pub(super) fn unless_vanished<T>(read: io::Result<T>) -> Result<Option<T>> {
    if_found(read).map_err(|error| Error::internal(error.to_string()))
}

pub(super) fn failed(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("reading {}: {error}", path.display()))
}

/// Returns true for a file that root has created, but not yet given to the directory's owner (engine/file_owner.rs).
pub(super) fn is_left_by_root(path: &Path) -> bool {
    fs::symlink_metadata(path).is_ok_and(|found| found.is_file() && found.uid() == 0 && found.len() == 0)
        && File::open(path).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
}

/// The files of a directory whose node may be stopped or running.
pub(super) struct Reader<'a> {
    dir: &'a Path,
    reading: Reading,
}

impl Files for Reader<'_> {
    fn size(&self, name: &str) -> io::Result<u64> {
        let path = self.dir.join(name);
        match fs::metadata(&path) {
            Err(error) if self.reading.tolerates(&error) => Ok(0),
            found => found.map(|found| found.len()).map_err(|error| failed(&path, &error)),
        }
    }

    fn list_folder(&self, folder: &str) -> io::Result<Vec<String>> {
        let path = self.dir.join(folder);
        let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into_owned());
        match fs::read_dir(&path).and_then(|entries| entries.map(name).collect()) {
            Err(error) if self.reading.tolerates(&error) => Ok(Vec::new()),
            listed => listed.map_err(|error| failed(&path, &error)),
        }
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let path = self.dir.join(name);
        // Opening a pipe or a device could block.
        let read = |found: fs::Metadata| match found.is_file() {
            true => fs::read(&path),
            false => Err(io::Error::other("it is no regular file")),
        };
        let salvage = |error| match self.reading.tolerates(&error) {
            true => {
                let mut bytes = Vec::new();
                FailingFile::open(&path)?.read_to_end(&mut bytes).map(|_| bytes)
            }
            false => Err(error),
        };
        match fs::metadata(&path).and_then(read).or_else(salvage) {
            Err(_) if is_left_by_root(&path) => Ok(Vec::new()),
            Err(error) if self.reading.tolerates(&error) => Ok(vec![FILLER; BLOCK as usize]),
            read => read.map_err(|error| failed(&path, &error)),
        }
    }
}

/// Reads a file block by block, with `FILLER` in place of the unreadable ones.
pub(super) struct FailingFile {
    file: File,
    position: u64,
    size: u64,
}

impl FailingFile {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        Ok(Self {
            file,
            position: 0,
            size,
        })
    }
}

impl Read for FailingFile {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let left = (BLOCK - self.position % BLOCK).min(self.size - self.position);
        let length = into.len().min(left as usize);
        match self.file.read_exact_at(&mut into[..length], self.position) {
            Err(error) if Reading::Salvaging.tolerates(&error) => into[..length].fill(FILLER),
            read => read?,
        }
        self.position += length as u64;
        Ok(length)
    }
}
