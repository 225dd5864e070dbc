//! A temporary file that only its owner can read, and that is removed even if a signal ends the program.

use std::env;
use std::fs::File;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

use crate::failure::{Failure, Result};
use crate::terminal;

pub(super) struct TemporaryFile {
    file: NamedTempFile,
    path: Registered,
}

/// A path that `terminal::exit` removes.
struct Registered(String);

impl Drop for Registered {
    fn drop(&mut self) {
        terminal::forget(&PathBuf::from(&self.0));
    }
}

impl TemporaryFile {
    /// Creates a file in the folder that TMPDIR names.
    pub(super) fn new() -> Result<Self> {
        Self::inside(&env::temp_dir())
    }

    pub(super) fn inside(folder: &Path) -> Result<Self> {
        let failed = |reason: &str| {
            Failure::new(format!(
                "cannot create a temporary file in {}: {reason}",
                folder.display()
            ))
        };
        let file =
            NamedTempFile::with_prefix_in(".dqlitepy-", folder).map_err(|error| failed(&error.kind().to_string()))?;
        let path = file
            .path()
            .to_str()
            .ok_or_else(|| failed("its name is not UTF-8"))?
            .to_owned();
        terminal::remember(PathBuf::from(&path));
        Ok(Self {
            file,
            path: Registered(path),
        })
    }

    pub(super) fn path(&self) -> &str {
        &self.path.0
    }

    pub(super) fn file(&self) -> &File {
        self.file.as_file()
    }

    /// Makes the file durable under another name in its folder. An existing file is replaced only with `replace`.
    pub(super) fn keep_as(self, path: &str, replace: bool) -> Result<()> {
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
    pub(super) fn beside(path: &str) -> Result<Self> {
        let folder = Path::new(path).parent().filter(|folder| !folder.as_os_str().is_empty());
        Self::inside(folder.unwrap_or(Path::new(".")))
    }
}
