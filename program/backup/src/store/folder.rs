//! A store in a folder of the file system.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, fchown, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dqlitepy_base::failure::{Cause, Failure, Result};
use tempfile::{NamedTempFile, TempPath};

use super::deadline::{LIMIT, TimedFile, within};
use super::interface::{Listing, Store, Upload};

/// Files are written here and then renamed.
const UNFINISHED: &str = "unfinished";
/// An unfinished file that has not grown for this long belongs to no running backup.
const ABANDONED: Duration = Duration::from_secs(3600);
const BUFFER: usize = 1 << 20;

pub(super) struct Folder {
    name: String,
}

impl Folder {
    pub(super) fn new(name: &str, create: bool) -> Result<Self> {
        let folder = Self { name: name.to_owned() };
        if create {
            folder
                .at("", fs::create_dir_all)
                .map_err(|error| folder.failed("create", "", &error))?;
        }
        Ok(folder)
    }

    fn path(&self, path: &str) -> PathBuf {
        Path::new(&self.name).join(path)
    }

    fn failed(&self, action: &str, path: &str, error: &io::Error) -> Failure {
        unavailable(format!("cannot {action} {}: {error}", self.path(path).display()))
    }

    /// Fails if the store is missing, for example because its disk is not mounted. It must not look empty then.
    fn check_exists(&self) -> Result<()> {
        let found = self.at("", fs::metadata).map(drop);
        found.map_err(|error| {
            let name = &self.name;
            unavailable(match error.kind() {
                ErrorKind::NotFound => format!(
                    "the store {name} is not available: {error}. What to do: check the name, and that its disk is mounted. \
                     Only for a first deployment, run `dqlitepy backup --create {name}` once"
                ),
                _ => format!("the store {name} is not available: {error}"),
            })
        })
    }

    /// Makes calls of the file system for a path in the store, with a deadline.
    fn at<T: Send + 'static>(
        &self,
        path: &str,
        call: impl FnOnce(PathBuf) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let path = self.path(path);
        within(LIMIT, move || call(path))
    }
}

/// The cause may pass, like a disk that is not mounted yet, so the kind is not that of a wrong option.
fn unavailable(message: String) -> Failure {
    Failure {
        cause: Cause::Internal,
        ..Failure::new(message)
    }
}

/// Lets root give what it creates to the user who owns the store, whose retention must read and delete it.
fn give_to_owner(root: &Path, chown: impl FnOnce(Option<u32>, Option<u32>) -> io::Result<()>) {
    if rustix::process::geteuid().is_root() {
        let mut folders = ["v2", "v1", ""]
            .into_iter()
            .filter_map(|name| fs::metadata(root.join(name)).ok());
        if let Some(owner) = folders.find(|folder| folder.uid() != 0) {
            // Some file systems have no owners.
            let _ = chown(Some(owner.uid()), Some(owner.gid()));
        }
    }
}

/// Creates folders durably, but never the store itself, which would hide that it has disappeared.
fn create_folders(root: &Path, folders: &str) -> io::Result<PathBuf> {
    let mut parent = root.to_owned();
    for name in folders.split('/') {
        let folder = parent.join(name);
        match fs::create_dir(&folder) {
            Ok(()) => {
                give_to_owner(root, |user, group| lchown(&folder, user, group));
                File::open(&parent)?.sync_all()?;
            }
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        parent = folder;
    }
    Ok(parent)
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
        match self.at(folder, |path| list(&path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => self.check_exists().map(|()| Listing::default()),
            listed => listed.map_err(|error| self.failed("list", folder, &error)),
        }
    }

    fn read(&self, path: &str) -> Result<Option<Box<dyn Read>>> {
        match self.at(path, |path| {
            File::open(path).and_then(|file| Ok((file.metadata()?.len(), file)))
        }) {
            Ok((size, file)) => Ok(Some(Box::new(BufReader::with_capacity(
                size.min(BUFFER as u64) as usize,
                TimedFile::new(file).take(size),
            )))),
            Err(error) if error.kind() == ErrorKind::NotFound => self.check_exists().map(|()| None),
            Err(error) => Err(self.failed("read", path, &error)),
        }
    }

    fn create(&self) -> Result<Box<dyn Upload + '_>> {
        self.check_exists()?;
        let file = self.at("", |root| {
            // The error of `NamedTempFile` names a random path, which would make each retry look like a new failure.
            let file = NamedTempFile::new_in(create_folders(&root, UNFINISHED)?).map_err(|error| error.kind())?;
            give_to_owner(&root, |user, group| fchown(file.as_file(), user, group));
            Ok(file.into_parts())
        });
        let (file, path) = file.map_err(|error| self.failed("write in", UNFINISHED, &error))?;
        Ok(Box::new(NewFile {
            store: self,
            file: BufWriter::with_capacity(BUFFER, TimedFile::new(file)),
            path: Some(path),
            bytes: 0,
        }))
    }

    fn delete(&self, path: &str) -> Result<()> {
        // A history's folder and its database's folder, but never a top folder.
        let parents = path.matches('/').count().saturating_sub(1).min(2);
        let deleted = self.at(path, move |file| {
            match fs::remove_file(&file) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            // As in a bucket, a folder disappears with its last file. The call fails if there are others.
            let _ = file.ancestors().skip(1).take(parents).try_for_each(fs::remove_dir);
            Ok(())
        });
        deleted.map_err(|error| self.failed("delete", path, &error))
    }

    fn remove_unfinished(&self) {
        let _ = self.at(UNFINISHED, |folder| {
            for entry in fs::read_dir(folder)?.flatten() {
                let age = entry
                    .metadata()
                    .and_then(|found| found.modified())
                    .map(|time| time.elapsed());
                if entry.file_name().to_string_lossy().starts_with(".tmp")
                    && matches!(age, Ok(Ok(age)) if age > ABANDONED)
                {
                    let _ = fs::remove_file(entry.path());
                }
            }
            Ok(())
        });
    }
}

struct NewFile<'a> {
    store: &'a Folder,
    file: BufWriter<TimedFile>,
    /// Dropping it removes the file.
    path: Option<TempPath>,
    bytes: u64,
}

impl Drop for NewFile<'_> {
    fn drop(&mut self) {
        if let Some(path) = self.path.take() {
            let _ = within(LIMIT, || path.close());
        }
    }
}

impl Write for NewFile<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).inspect(|count| self.bytes += *count as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Upload for NewFile<'_> {
    fn finish(mut self: Box<Self>, path: &str) -> Result<()> {
        let (store, folders) = (self.store, path.rsplit_once('/').map_or("", |(folders, _)| folders));
        let failed = |error| store.failed("write in", folders, &error);
        self.file.flush().map_err(failed)?;
        let (file, unfinished) = (Arc::clone(&self.file.get_ref().file), self.path.take());
        let (root, folders, path) = (store.path(""), folders.to_owned(), store.path(path));
        // A slow disk gets a second for each MiB.
        let finished = within(LIMIT + Duration::from_secs(self.bytes >> 20), move || {
            file.sync_all()?;
            let folder = create_folders(&root, &folders)?;
            unfinished.ok_or(ErrorKind::NotFound)?.persist(path)?;
            File::open(folder)?.sync_all()
        });
        finished.map_err(failed)
    }
}
