//! Reads SQLite files as states.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use dqlitepy_backup::temporary;
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_rows::{Comparison, Database, SharedPages, Source, WithWal};

pub struct FileState {
    file: File,
    size: u64,
}

impl FileState {
    /// The file may be removed afterwards.
    pub fn open(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref();
        let found = fs::metadata(path).map_err(file_failed(path))?;
        // A pipe has the size 0, and would look like an empty database.
        if !found.is_file() {
            return Err(Failure::new(format!("{} is not a regular file", path.display())));
        }
        Ok(Self {
            file: File::open(path).map_err(file_failed(path))?,
            size: found.len(),
        })
    }
}

impl Source for FileState {
    fn size(&self) -> u64 {
        self.size
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }
}

/// Creates a temporary file without a name.
pub(crate) fn scratch() -> io::Result<File> {
    tempfile::tempfile_in(temporary::folder())
}

pub(crate) fn scratch_failed(error: io::Error) -> Failure {
    Failure::new(format!(
        "a temporary file in {}: {error}",
        temporary::folder().display()
    ))
}

pub(crate) fn compare<'a>(old: &'a dyn Source, new: &'a dyn Source) -> Result<Comparison<'a>> {
    Ok(Comparison {
        old: Database::open(old)?,
        new: Database::open(new)?,
        shared: SharedPages::default(),
        scratch: || Ok(Box::new(scratch()?)),
    })
}

/// Passes a user's file with its write-ahead log to `read`. It takes no lock, and fails if somebody writes meanwhile.
pub(crate) fn with_file(name: &str, read: impl FnOnce(&dyn Source) -> Result<()>) -> Result<()> {
    let path = fs::canonicalize(name).map_err(file_failed(Path::new(name)))?;
    let [wal, journal] = ["-wal", "-journal"].map(|suffix| dqlitepy_folder::with_suffix(&path, suffix));
    let stamp = |path: &PathBuf| {
        fs::metadata(path)
            .ok()
            .filter(|found| found.len() > 0)
            .map(|found| (found.len(), found.modified().ok()))
    };
    let stamps = [&path, &wal].map(stamp);
    let in_use = |problem: &str| {
        Failure::new(format!(
            "{name} {problem}. What to do: compare a copy that sqlite3's .backup has made"
        ))
    };
    let mut first_byte = [0];
    if File::open(journal)
        .and_then(|mut file| file.read_exact(&mut first_byte))
        .is_ok()
        && first_byte != [0]
    {
        return Err(in_use("has an unfinished transaction"));
    }
    let file = FileState::open(&path)?;
    let log: Box<dyn Source> = if wal.exists() {
        Box::new(FileState::open(&wal)?)
    } else {
        Box::new(Vec::new())
    };
    let source = WithWal::new(&file, &*log).map_err(file_failed(&wal))?;
    let result = match Database::open(&source) {
        Ok(_) => read(&source),
        Err(error) => Err(Failure::new(format!(
            "{name}: {error}. Markers and the placeholders of `run` hold no data"
        ))),
    };
    if stamps == [&path, &wal].map(stamp) {
        result
    } else {
        Err(in_use("has changed during the comparison"))
    }
}
