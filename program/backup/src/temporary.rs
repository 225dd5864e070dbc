//! Chooses the folder for temporary files, and creates files there that are private and removed even after a signal.

use std::env;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal;
use dqlitepy_common::destination;
use tempfile::{NamedTempFile, TempPath};

/// The beginning of the names of temporary files.
pub const PREFIX: &str = ".dqlitepy-";

static DATA_DIRECTORY: OnceLock<PathBuf> = OnceLock::new();

/// Makes a node's data directory the default folder for temporary files.
pub fn use_data_directory(directory: &str) {
    DATA_DIRECTORY.get_or_init(|| directory.into());
}

/// Removes the temporary files that a killed node has left in its data directory. The node must be running, because only
/// its lock proves that no other process uses them.
pub fn remove_leftovers(directory: &str) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PREFIX) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Returns the folder for temporary files: TMPDIR if it is set, or else the data directory of this process's node, or else
/// /tmp. In a container with a read-only root, the current folder replaces /tmp.
///
/// A node prefers its disk to a tmpfs, whose files count towards the memory limit at which the kernel kills it.
pub fn folder() -> PathBuf {
    let named = env::var_os("TMPDIR").filter(|name| !name.is_empty()).map(PathBuf::from);
    let named = named.filter(|it| !is_in_memory(it) || DATA_DIRECTORY.get().is_none_or(|own| is_in_memory(own)));
    named.or_else(|| DATA_DIRECTORY.get().cloned()).unwrap_or_else(|| {
        let is_writable = rustix::fs::access("/tmp", rustix::fs::Access::WRITE_OK).is_ok();
        PathBuf::from(if is_writable { "/tmp" } else { "." })
    })
}

fn is_in_memory(folder: &Path) -> bool {
    const TMPFS: i128 = 0x0102_1994;
    rustix::fs::statfs(folder).is_ok_and(|found| i128::from(found.f_type) == TMPFS)
}

pub struct TemporaryFile {
    file: NamedTempFile,
    path: Registered,
}

/// A temporary file that uses no descriptor.
pub struct ClosedFile {
    _file: TempPath,
    path: Registered,
}

impl ClosedFile {
    pub fn path(&self) -> &str {
        &self.path.0
    }
}

/// A path that the program removes when it exits, for as long as this value lives.
struct Registered(String);

impl Drop for Registered {
    fn drop(&mut self) {
        terminal::forget(&PathBuf::from(&self.0));
    }
}

impl TemporaryFile {
    /// Creates a file in the folder for temporary files.
    pub fn new() -> Result<Self> {
        Self::inside(&folder())
    }

    pub fn inside(folder: &Path) -> Result<Self> {
        Self::create(folder).map_err(|error| {
            Failure::new(format!(
                "cannot create a temporary file in {}: {error}",
                folder.display()
            ))
        })
    }

    fn create(folder: &Path) -> io::Result<Self> {
        let file = NamedTempFile::with_prefix_in(PREFIX, folder).map_err(|error| error.kind())?;
        let path = file
            .path()
            .to_str()
            .ok_or_else(|| io::Error::other("its name is not UTF-8"))?
            .to_owned();
        terminal::remember(PathBuf::from(&path));
        Ok(Self {
            file,
            path: Registered(path),
        })
    }

    pub fn path(&self) -> &str {
        &self.path.0
    }

    pub fn file(&self) -> &File {
        self.file.as_file()
    }

    /// Closes the file, and keeps it until the result is dropped.
    pub fn close(self) -> ClosedFile {
        ClosedFile {
            _file: self.file.into_temp_path(),
            path: self.path,
        }
    }

    /// Makes the file durable under another name in its folder. An existing file is replaced only with `replace`.
    pub fn keep_as(self, path: &str, replace: bool) -> Result<()> {
        let Self {
            file,
            path: _registered,
        } = self;
        let folder = file.path().with_file_name(".");
        let keep = || {
            file.as_file().sync_all()?;
            if replace {
                file.persist(path)?
            } else {
                file.persist_noclobber(path)?
            };
            File::open(folder)?.sync_all()
        };
        keep().map_err(|error| Failure::new(format!("cannot write {path}: {error}")))
    }

    /// Creates a file in the folder of `path`.
    pub fn beside(path: &str) -> Result<Self> {
        Self::create(destination::folder(path.as_ref())).map_err(|error| {
            Failure::new(format!(
                "cannot write {path}: {}",
                destination::explain(path.as_ref(), error)
            ))
        })
    }
}
