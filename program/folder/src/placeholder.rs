//! Reads and writes placeholders: the text files that stand at the paths of replicated databases.
//!
//! Unlike a marker, a placeholder names no database, so a copy of it cannot reach the original's data. SQLite never reads it.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use tempfile::NamedTempFile;

use crate::machine::File as Found;
use crate::protocol::{PLACEHOLDER_SIZE, SQLITE_HEADER, TEMPORARY_PREFIX};
use crate::record::hex;
use crate::untouched;

/// Some programs look for SQLite's first bytes before they open a file. SQLite itself refuses the bytes that follow.
const FIRST_LINES: &str = "SQLite format 3\0\ndqlitepy placeholder 1\n";
const EXPLANATION: &str = "This file holds no data. It stands for a database that `dqlitepy run` replicates.
Use it through:   dqlitepy run --attach DIR -- sqlite3 FILE
Back it up with:  dqlitepy run --attach DIR -- sqlite3 FILE '.backup COPY'
";

/// Classifies the file by itself. So its own placeholder is `Outdated`, and a source is `Sqlite`.
pub(crate) fn examine(path: &Path, relative: &str, catalog: &str) -> io::Result<Found> {
    let found = match fs::symlink_metadata(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Found::Missing);
        }
        found => found?,
    };
    Ok(match found.len() {
        _ if found.is_dir() => Found::Directory,
        _ if !found.is_file() => Found::Obstacle,
        0 => Found::Empty,
        PLACEHOLDER_SIZE => match read(path)? {
            bytes if !bytes.starts_with(FIRST_LINES.as_bytes()) => Found::Other { has_pages: false },
            bytes if !bytes.starts_with(beginning(relative).as_bytes()) => Found::Stray,
            bytes if bytes == text(relative, catalog).as_bytes() => Found::Outdated,
            _ => Found::Foreign,
        },
        _ if sqlite_header(path, &found).is_some() => Found::Sqlite,
        size => Found::Other {
            has_pages: size.is_multiple_of(512),
        },
    })
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    untouched::open(path, 0)?.read_to_end(&mut bytes).map(|_| bytes)
}

/// Returns the header of a plain SQLite file. Never reads a placeholder.
pub(crate) fn sqlite_header(path: &Path, found: &Metadata) -> Option<[u8; 100]> {
    let mut header = [0; 100];
    if found.is_file() && found.len() != PLACEHOLDER_SIZE {
        let mut file = untouched::open(path, libc::O_NONBLOCK).ok()?;
        file.read_exact(&mut header).ok()?;
    }
    header.starts_with(SQLITE_HEADER).then_some(header)
}

fn beginning(relative: &str) -> String {
    let hash = ring::digest::digest(&ring::digest::SHA256, relative.as_bytes());
    format!("{FIRST_LINES}{EXPLANATION}path = {}\n", hex(hash.as_ref()))
}

fn text(relative: &str, catalog: &str) -> String {
    let width = PLACEHOLDER_SIZE as usize - 1;
    format!("{:width$}\n", format!("{}catalog = {catalog}\n", beginning(relative)))
}

/// Creates the missing directories of a path, each with the owner and the permissions of the one above it.
pub(crate) fn create_directories(root: &Path, relative: &Path) -> io::Result<PathBuf> {
    let mut parent = root.to_owned();
    fs::create_dir_all(root)?;
    for name in relative {
        let above = fs::metadata(&parent)?;
        parent.push(name);
        if fs::create_dir(&parent).is_ok() {
            let _ = chown(&parent, Some(above.uid()), Some(above.gid()));
            fs::set_permissions(&parent, above.permissions())?;
        } else if !fs::symlink_metadata(&parent)?.is_dir() {
            return Err(io::Error::other(format!(
                "{} is a file or a symbolic link",
                parent.display()
            )));
        }
    }
    Ok(parent)
}

/// Writes a placeholder under a temporary name beside its path, and creates the directories above it. It gets the owner and the
/// permissions of the file at that path. Without one, it gets `mode` or those of its directory.
pub(crate) fn draft(root: &Path, relative: &str, catalog: &str, mode: Option<u32>) -> io::Result<NamedTempFile> {
    let parent = create_directories(root, Path::new(relative).parent().unwrap_or(Path::new("")))?;
    let model = fs::symlink_metadata(root.join(relative)).ok().filter(Metadata::is_file);
    let model = model.map_or_else(|| fs::metadata(&parent), Ok)?;
    let mode = if model.is_file() {
        model.mode()
    } else {
        mode.unwrap_or(model.mode() & 0o666)
    };
    let mut draft = tempfile::Builder::new().prefix(TEMPORARY_PREFIX).tempfile_in(&parent)?;
    draft.write_all(text(relative, catalog).as_bytes())?;
    // The library tells placeholders apart by inode and time, and the kernel's own time is coarse.
    draft.as_file().set_modified(SystemTime::now())?;
    imitate(draft.as_file(), &model, mode)?;
    draft.as_file().sync_all()?;
    Ok(draft)
}

/// Removes the temporary files that a killed process has left in a directory. None of them is the only copy of its data.
pub(crate) fn remove_drafts(directory: &Path) {
    for name in untouched::names(directory).into_iter().flatten() {
        if name.to_string_lossy().starts_with(TEMPORARY_PREFIX) {
            let _ = fs::remove_file(directory.join(name));
        }
    }
}

/// Gives a file these permissions, and the owner of `model` if this user may.
pub(crate) fn imitate(file: &File, model: &Metadata, mode: u32) -> io::Result<()> {
    let _ = fchown(file, Some(model.uid()), Some(model.gid()));
    file.set_permissions(Permissions::from_mode(mode & 0o777))
}

pub(crate) fn mode(path: &Path) -> Option<u32> {
    fs::metadata(path).ok().map(|found| found.mode() & 0o777)
}

pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
