//! Handles the plain SQLite files in the folder: hashes them, copies them for an import, and keeps them as originals.

use std::fs::{self, File, Metadata};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use dqlitepy::Connection as Session;
use dqlitepy_base::failure::{Failure, Result, file_failed};
use dqlitepy_base::timestamps::rfc3339;
use ring::digest::{Context, SHA256};
use tempfile::TempDir;

use crate::placeholder::{sqlite_header, sync_parent};
use crate::record::hex;
use crate::rule::{ORIGINAL, with_suffix};
use crate::users::refuse_others;
use crate::{protocol, untouched};

/// The suffixes of the files that hold a database's content.
const PARTS: [&str; 3] = ["", "-wal", "-journal"];
const SCRATCH_PREFIX: &str = "run-scratch-";
/// How long one step of copying a database may take.
pub(crate) const COPY_STEP: Duration = Duration::from_secs(600);

/// A SQLite file that a host offers at the first start.
pub(crate) struct PlainFile {
    pub(crate) relative: String,
    pub(crate) hash: String,
    /// The size and the time of the last change, for people.
    pub(crate) description: String,
}

impl PlainFile {
    /// Fails if a process has the file open.
    pub(crate) fn examine(relative: &str, path: &Path) -> Result<Self> {
        refuse_others(path)?;
        let times = parts(path).filter_map(|(_, found)| found.modified().ok());
        let modified = rfc3339(times.fold(SystemTime::UNIX_EPOCH, SystemTime::max));
        let size = indicatif::BinaryBytes(parts(path).map(|(_, found)| found.len()).sum());
        Ok(Self {
            relative: relative.to_owned(),
            hash: hash(path)?,
            description: format!("{size}, changed {modified}"),
        })
    }
}

/// Returns the files that hold the content, by their suffixes. An empty WAL, which a mere read creates, is left out.
pub(crate) fn parts(path: &Path) -> impl Iterator<Item = (&'static str, Metadata)> {
    PARTS.into_iter().filter_map(move |suffix| {
        let found = match suffix {
            "" => fs::symlink_metadata(path).ok(),
            _ => side_file(&with_suffix(path, suffix)).filter(|it| it.len() > 0),
        };
        Some((suffix, found.filter(Metadata::is_file)?))
    })
}

/// Examines the path of a WAL, its index or a journal. Returns None for a database, another file or a directory that only has such
/// a name. A file that cannot be read counts, because SQLite might apply it.
fn side_file(path: &Path) -> Option<Metadata> {
    let found = fs::symlink_metadata(path).ok()?;
    let has_other_content = || {
        let mut start = Vec::new();
        untouched::open(path, libc::O_NOFOLLOW | libc::O_NONBLOCK)
            .and_then(|file| file.take(8).read_to_end(&mut start))
            .is_ok_and(|_| !protocol::begins_like_side_file(&start))
    };
    let is_other =
        found.is_dir() || found.len() == protocol::PLACEHOLDER_SIZE || (found.is_file() && has_other_content());
    (!is_other).then_some(found)
}

pub(crate) fn header(path: &Path) -> Option<[u8; 100]> {
    sqlite_header(path, &fs::symlink_metadata(path).ok()?)
}

pub(crate) fn page_size(header: &[u8; 100]) -> u64 {
    // The header writes 65,536 as 1.
    (u64::from(header[16]) << 8) | (u64::from(header[17]) << 16)
}

pub(crate) fn is_sqlite(path: &Path) -> bool {
    header(path).is_some()
}

/// Returns whether a SQLite file is shorter than its header says, or has parts that were never written.
pub(crate) fn has_gaps(path: &Path) -> bool {
    let first_hole = || {
        let file = untouched::open(path, libc::O_NONBLOCK).ok()?;
        // Allocated blocks count as data while the kernel has their zeros in its cache.
        file.sync_data().ok()?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed).ok()?;
        rustix::fs::seek(file, rustix::fs::SeekFrom::Hole(0)).ok()
    };
    let size = header(path).map(|header| page_size(&header) * u64::from(crate::journal::word(&header, 28)));
    size.zip(first_hole()).is_some_and(|(size, hole)| hole < size)
}

/// Returns a text that changes with every write.
pub(crate) fn stamp(path: &Path) -> String {
    parts(path)
        .map(|(suffix, found)| protocol::stamp_at(&with_suffix(path, suffix), &found))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Returns the SHA-256 of the file, its WAL and its journal.
pub(crate) fn hash(path: &Path) -> Result<String> {
    let mut hash = Context::new(&SHA256);
    for suffix in PARTS {
        let size = parts(path)
            .find(|part| part.0 == suffix)
            .map_or(0, |(_, found)| found.len());
        hash.update(&size.to_le_bytes());
        let part = with_suffix(path, suffix);
        if size > 0 {
            add_file(&mut hash, &part).map_err(file_failed(&part))?;
        }
    }
    Ok(hex(hash.finish().as_ref()))
}

/// Returns the SHA-256 of a database's pages.
pub(crate) fn digest(session: &Session) -> Result<String> {
    let mut hash = Context::new(&SHA256);
    session.read_pages(None, |run| {
        hash.update(run.bytes);
        true
    })?;
    Ok(hex(hash.finish().as_ref()))
}

/// Copies a file for its import, because even reading it with SQLite would create files beside it.
pub(crate) fn copy_parts(path: &Path, copy: &Path) -> Result<()> {
    for (suffix, _) in parts(path) {
        let to = with_suffix(copy, suffix);
        let copied = || {
            let mut part = untouched::open(&with_suffix(path, suffix), libc::O_NOFOLLOW)?;
            // A power failure must not make a source differ from its database.
            part.sync_all()?;
            io::copy(&mut part, &mut File::create_new(&to)?)
        };
        copied().map_err(|error| Failure::new(format!("copying {} to {}: {error}", path.display(), to.display())))?;
    }
    Ok(())
}

/// Returns the size of a SQLite file, and fails if its last page is cut off. SQLite itself would fill that page with zeros.
pub(crate) fn complete_size(path: &Path, may_be_empty: bool) -> Result<u64> {
    let size = fs::metadata(path).map_err(file_failed(path))?.len();
    match header(path).map(|header| page_size(&header)) {
        Some(page_size) if size.is_multiple_of(page_size) => Ok(size),
        Some(_) => Err(Failure::new("it is cut off")),
        None if size == 0 && may_be_empty => Ok(0),
        None if size == 0 => Err(Failure::new("it is empty, and only a deletion resets a database")),
        None => Err(Failure::new("it is no SQLite file")),
    }
}

/// Gives the file a second name that ends in `.original`, and returns it. Then the path may be replaced.
pub(crate) fn keep(path: &Path) -> Result<PathBuf> {
    let inode = |path: PathBuf| fs::symlink_metadata(path).ok().map(|found| found.ino());
    // An interrupted attempt may have made some of the links.
    let fits = |original: &PathBuf| {
        let pairs = PARTS.map(|suffix| [original.as_path(), path].map(|path| inode(with_suffix(path, suffix))));
        pairs.iter().all(|[kept, part]| kept.is_none() || kept == part)
    };
    let numbers = std::iter::once(String::new()).chain((2..100_000).map(|number| format!(".{number}")));
    let original = numbers
        .map(|number| with_suffix(path, &format!("{number}{ORIGINAL}")))
        .find(fits);
    let original = original.ok_or_else(|| Failure::new(format!("{} has too many originals", path.display())))?;
    for (suffix, _) in parts(path) {
        let (part, kept) = (with_suffix(path, suffix), with_suffix(&original, suffix));
        if !kept.exists() {
            fs::hard_link(&part, &kept)
                .or_else(|_| copy(&part, &kept))
                .map_err(file_failed(&kept))?;
        }
    }
    sync_parent(&original).map_err(file_failed(&original))?;
    Ok(original)
}

/// Removes the files that SQLite had beside a database whose path now has a placeholder. Unless `is_kept` says that
/// their content is safe, only those go that are empty or have a second name.
pub(crate) fn remove_parts(path: &Path, is_kept: bool) -> Result<()> {
    for suffix in ["-wal", "-journal", "-shm"] {
        let part = with_suffix(path, suffix);
        if side_file(&part).is_some_and(|it| is_kept || suffix == "-shm" || it.len() == 0 || it.nlink() > 1) {
            sync_parent(path)
                .and_then(|()| fs::remove_file(&part))
                .map_err(file_failed(&part))?;
        }
    }
    Ok(())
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

fn add_file(hash: &mut Context, path: &Path) -> io::Result<()> {
    let mut file = BufReader::with_capacity(1 << 20, untouched::open(path, 0)?);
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
