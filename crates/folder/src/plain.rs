//! Handles the plain SQLite files in the folder: hashes them, copies them into the cluster, and keeps them as originals.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dqlitepy::RestoreMode;
use ring::digest::{Context, SHA256};
use tempfile::TempDir;

use crate::catalog::Catalog;
use crate::error::{Error, Result, file_failed};
use crate::placeholder::sync_parent;
use crate::record::hex;
use crate::rule::ORIGINAL;
use crate::rule::with_suffix;
use crate::users::refuse_others;

/// The suffixes of the files that hold a database's content.
const PARTS: [&str; 3] = ["", "-wal", "-journal"];
const SCRATCH_PREFIX: &str = "run-scratch-";
/// How long one step of copying a database may take.
pub(crate) const COPY_STEP: Duration = Duration::from_secs(600);

/// Changes with every write. An empty WAL, which a mere read creates, is ignored.
type State = [Option<(u64, u64, SystemTime)>; 3];

/// A SQLite file that no process had open when it was examined.
pub(crate) struct PlainFile {
    pub(crate) relative: String,
    pub(crate) path: PathBuf,
    /// The SHA-256 of the file, its WAL and its journal.
    pub(crate) hash: String,
    state: State,
}

impl PlainFile {
    pub(crate) fn examine(relative: &str, path: PathBuf) -> Result<Self> {
        refuse_others(&path)?;
        let (state, mut hash) = (state(&path), Context::new(&SHA256));
        for (suffix, part) in PARTS.into_iter().zip(state) {
            let size = part.map_or(0, |(_, size, _)| size);
            hash.update(&size.to_le_bytes());
            let part = with_suffix(&path, suffix);
            if size > 0 {
                add_file(&mut hash, &part).map_err(file_failed(&part))?;
            }
        }
        Ok(Self {
            relative: relative.to_owned(),
            hash: hex(hash.finish().as_ref()),
            path,
            state,
        })
    }

    /// Returns the size and the time of the last change, for people.
    pub(crate) fn description(&self) -> String {
        let parts = self.state.iter().flatten();
        let modified = parts.clone().map(|part| part.2).max().unwrap_or(SystemTime::UNIX_EPOCH);
        let modified = humantime::format_rfc3339_seconds(modified.max(SystemTime::UNIX_EPOCH));
        format!(
            "{}, changed {modified}",
            indicatif::BinaryBytes(parts.map(|part| part.1).sum())
        )
    }

    pub(crate) fn check_unchanged(&self) -> Result<()> {
        refuse_others(&self.path)?;
        match state(&self.path) == self.state {
            true => Ok(()),
            false => Err(Error::new(format!(
                "{} has changed meanwhile. What to do: stop the programs that use it",
                self.path.display()
            ))),
        }
    }

    /// Copies the file into `scratch`, because even reading it with SQLite would create files beside it.
    pub(crate) fn copy_into(&self, scratch: &Path) -> Result<PathBuf> {
        let copy = scratch.join("copy");
        for suffix in self.suffixes() {
            let to = with_suffix(&copy, suffix);
            let copied = || {
                io::copy(
                    &mut File::open(with_suffix(&self.path, suffix))?,
                    &mut File::create_new(&to)?,
                )
            };
            copied()
                .map_err(|error| io::Error::other(format!("copying it to {}: {error}", to.display())))
                .map_err(file_failed(&self.path))?;
        }
        Ok(copy)
    }

    /// Gives the file a second name that ends in `.original`, and returns it. Then the path may be replaced.
    pub(crate) fn keep(&self) -> Result<PathBuf> {
        self.check_unchanged()?;
        let inode = |path: PathBuf| fs::symlink_metadata(path).ok().map(|found| found.ino());
        // An interrupted attempt may have made some of the links.
        let fits = |original: &PathBuf| {
            let pairs = PARTS.map(|suffix| [original, &self.path].map(|path| inode(with_suffix(path, suffix))));
            pairs.iter().all(|[kept, part]| kept.is_none() || kept == part)
        };
        let numbers = std::iter::once(String::new()).chain((2..100_000).map(|number| format!(".{number}")));
        let original = numbers
            .map(|number| with_suffix(&self.path, &format!("{number}{ORIGINAL}")))
            .find(fits);
        let original = original.ok_or_else(|| Error::new(format!("{} has too many originals", self.path.display())))?;
        for suffix in self.suffixes() {
            let (part, kept) = (with_suffix(&self.path, suffix), with_suffix(&original, suffix));
            if !kept.exists() {
                fs::hard_link(&part, &kept)
                    .or_else(|_| copy(&part, &kept))
                    .map_err(file_failed(&kept))?;
            }
        }
        sync_parent(&original).map_err(file_failed(&original))?;
        Ok(original)
    }

    fn suffixes(&self) -> impl Iterator<Item = &'static str> {
        PARTS
            .into_iter()
            .zip(self.state)
            .filter_map(|(suffix, part)| part.map(|_| suffix))
    }
}

/// Removes the files that SQLite had beside a database whose path now has a placeholder. Unless `is_kept` says that
/// `PlainFile::keep` has run, only those go that are empty or have a second name.
pub(crate) fn remove_parts(path: &Path, is_kept: bool) -> Result<()> {
    for suffix in ["-wal", "-journal", "-shm"] {
        let part = with_suffix(path, suffix);
        if fs::symlink_metadata(&part).is_ok_and(|it| is_kept || suffix == "-shm" || it.len() == 0 || it.nlink() > 1) {
            sync_parent(path)
                .and_then(|()| fs::remove_file(&part))
                .map_err(file_failed(&part))?;
        }
    }
    Ok(())
}

/// Fills a new database from a SQLite file. `proceed` cancels with false.
pub(crate) fn fill(catalog: &Catalog, name: &str, file: &Path, proceed: &dyn Fn() -> bool) -> Result<()> {
    let session = catalog.session(name)?;
    session.set_timeout(COPY_STEP)?;
    Ok(session.restore_with(file, RestoreMode::IntoEmpty, |_, _| proceed())?)
}

/// Creates a private folder in the data directory.
pub(crate) fn scratch(directory: &Path) -> Result<TempDir> {
    (tempfile::Builder::new().prefix(SCRATCH_PREFIX).tempdir_in(directory)).map_err(file_failed(directory))
}

/// Removes the folders that a killed process has left. The node must be running, which proves that no other one uses them.
pub(crate) fn remove_scratch(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(SCRATCH_PREFIX) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn state(path: &Path) -> State {
    PARTS.map(|suffix| {
        let part = fs::metadata(with_suffix(path, suffix)).ok()?;
        (part.len() > 0).then_some((part.ino(), part.len(), part.modified().ok()?))
    })
}

fn add_file(hash: &mut Context, path: &Path) -> io::Result<()> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
    while let bytes @ [_, ..] = file.fill_buf()? {
        hash.update(bytes);
        let length = bytes.len();
        file.consume(length);
    }
    Ok(())
}

/// Copies a file durably, for file systems without hard links.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let (mut from, mut to) = (File::open(from)?, File::create_new(to)?);
    to.set_permissions(from.metadata()?.permissions())?;
    io::copy(&mut from, &mut to)?;
    to.sync_all()
}
