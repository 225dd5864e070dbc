//! Manages a temporary file, which is deleted on drop unless it was renamed.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Instant;

use dqlitepy_common::destination;

use crate::error::{Error, Result};

/// The suffixes of the auxiliary files that SQLite keeps next to a database.
const BESIDE: [&str; 3] = ["-wal", "-shm", "-journal"];

pub(super) struct Scratch {
    path: PathBuf,
}

impl Scratch {
    /// Creates an empty file in the folder of `neighbour`, readable by its owner only.
    pub(super) fn beside(neighbour: &Path) -> Result<(Self, File)> {
        // Two containers with one volume may have the same process ids.
        let number = RandomState::new().hash_one(Instant::now());
        let path = neighbour.with_file_name(format!(".dqlitepy-dump-{number:016x}"));
        let file = open_new(&path).map_err(|error| cannot_create(neighbour, error))?;
        Ok((Self { path }, file))
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Durably renames the file to `target`, so that it survives a power loss.
    pub(super) fn rename(self, target: &Path) -> Result<()> {
        let failed = |error| Error::internal(format!("writing {}: {error}", target.display()));
        File::open(&self.path)
            .and_then(|file| file.sync_all())
            .and_then(|()| fs::rename(&self.path, target))
            .map_err(failed)?;
        File::open(destination::folder(target))
            .and_then(|dir| dir.sync_all())
            .map_err(failed)
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
        for ending in BESIDE {
            let _ = fs::remove_file(with_ending(&self.path, ending));
        }
    }
}

/// Creates a file that does not exist yet.
pub(super) fn create(path: &Path) -> Result<File> {
    open_new(path).map_err(|error| cannot_create(path, error))
}

fn open_new(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

pub(super) fn cannot_create(path: &Path, error: io::Error) -> Error {
    Error::invalid(format!(
        "creating {}: {}",
        path.display(),
        destination::explain(path, error)
    ))
}

pub(super) fn with_ending(path: &Path, ending: &str) -> PathBuf {
    let mut name = OsString::from(path);
    name.push(ending);
    name.into()
}
