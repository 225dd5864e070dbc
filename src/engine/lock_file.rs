//! Identifies a data directory by its lock file. A running node keeps that file open, so no later file gets the same inode.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

/// The device and inode of a data directory's lock file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct LockFile(u64, u64);

impl LockFile {
    pub(crate) fn of(dir: &Path) -> io::Result<Self> {
        fs::metadata(dir.join("dqlite-lock")).map(|found| Self(found.dev(), found.ino()))
    }

    pub(crate) fn open(dir: &Path) -> io::Result<(fs::File, Self)> {
        let file = fs::File::open(dir.join("dqlite-lock"))?;
        let found = file.metadata()?;
        Ok((file, Self(found.dev(), found.ino())))
    }

    /// Returns true if `dir` has another lock file, or none.
    pub(crate) fn is_gone_from(self, dir: &Path) -> bool {
        Self::of(dir).map_or_else(|error| error.kind() == io::ErrorKind::NotFound, |now| now != self)
    }

    /// Returns true if `dir` has a lock file other than this one.
    pub(crate) fn is_replaced_in(self, dir: &Path) -> bool {
        Self::of(dir).is_ok_and(|now| now != self)
    }
}
