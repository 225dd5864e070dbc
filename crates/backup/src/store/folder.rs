//! A store in a folder of the file system.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use tempfile::NamedTempFile;

use super::interface::{Listing, Store, Upload};
use crate::failure::{Failure, Result};

/// Files are written here and then renamed.
const UNFINISHED: &str = "unfinished";
/// An unfinished file that has not grown for this long belongs to no running backup.
const ABANDONED: Duration = Duration::from_secs(3600);

pub(super) struct Folder {
    name: String,
}

impl Folder {
    pub(super) fn new(name: &str, create: bool) -> Result<Self> {
        let folder = Self { name: name.to_owned() };
        if create {
            fs::create_dir_all(name).map_err(|error| folder.failed("create", "", &error))?;
        }
        Ok(folder)
    }

    fn path(&self, path: &str) -> PathBuf {
        Path::new(&self.name).join(path)
    }

    fn failed(&self, action: &str, path: &str, error: &io::Error) -> Failure {
        Failure::new(format!("cannot {action} {}: {error}", self.path(path).display()))
    }

    /// Fails if the store is missing, for example because its disk is not mounted. It must not look empty then.
    fn check_exists(&self) -> Result<()> {
        let found = fs::metadata(&self.name).map(drop);
        found.map_err(|error| Failure::new(format!("the store {} is not available: {error}", self.name)))
    }

    /// Creates folders durably, but never the store itself, which would hide that it has disappeared.
    fn create_folders(&self, folders: &str) -> io::Result<PathBuf> {
        let mut parent = PathBuf::from(&self.name);
        for name in folders.split('/') {
            let folder = parent.join(name);
            match fs::create_dir(&folder) {
                Ok(()) => File::open(&parent)?.sync_all()?,
                Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
            parent = folder;
        }
        Ok(parent)
    }
}

fn list(folder: &Path) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        match fs::metadata(entry.path()) {
            Ok(found) if found.is_dir() => listing.folders.push(name),
            Ok(found) => listing.files.push((name, found.len())),
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Ok(listing)
}

impl Store for Folder {
    fn name(&self) -> &str {
        &self.name
    }

    fn list(&self, folder: &str) -> Result<Listing> {
        match list(&self.path(folder)) {
            Err(error) if error.kind() == ErrorKind::NotFound => self.check_exists().map(|()| Listing::default()),
            listed => listed.map_err(|error| self.failed("list", folder, &error)),
        }
    }

    fn read(&self, path: &str) -> Result<Option<Box<dyn Read>>> {
        match File::open(self.path(path)) {
            Ok(file) => Ok(Some(Box::new(file))),
            Err(error) if error.kind() == ErrorKind::NotFound => self.check_exists().map(|()| None),
            Err(error) => Err(self.failed("read", path, &error)),
        }
    }

    fn create(&self) -> Result<Box<dyn Upload + '_>> {
        self.check_exists()?;
        let folder = self.create_folders(UNFINISHED);
        // The error of `NamedTempFile` names a random path, which would make each retry look like a new failure.
        let file = folder.and_then(|folder| NamedTempFile::new_in(folder).map_err(|error| error.kind().into()));
        let file = file.map_err(|error| self.failed("write in", UNFINISHED, &error))?;
        Ok(Box::new(NewFile { store: self, file }))
    }

    fn delete(&self, path: &str) -> Result<()> {
        let file = self.path(path);
        match fs::remove_file(&file) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(self.failed("delete", path, &error)),
            _ => {}
        }
        // As in a bucket, a folder disappears with its last file. The call fails if there are others.
        let _ = file.parent().map(fs::remove_dir);
        Ok(())
    }

    fn remove_unfinished(&self) {
        for entry in fs::read_dir(self.path(UNFINISHED)).into_iter().flatten().flatten() {
            let age = entry
                .metadata()
                .and_then(|found| found.modified())
                .map(|time| time.elapsed());
            if entry.file_name().to_string_lossy().starts_with(".tmp") && matches!(age, Ok(Ok(age)) if age > ABANDONED)
            {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

struct NewFile<'a> {
    store: &'a Folder,
    file: NamedTempFile,
}

impl Write for NewFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.as_file().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for NewFile<'_> {
    fn finish(self: Box<Self>, path: &str) -> Result<()> {
        let Self { store, file } = *self;
        let folders = path.rsplit_once('/').map_or("", |(folders, _)| folders);
        let finish = || {
            file.as_file().sync_all()?;
            let folder = store.create_folders(folders)?;
            file.persist(store.path(path))?;
            File::open(folder)?.sync_all()
        };
        finish().map_err(|error| store.failed("write in", folders, &error))
    }
}
