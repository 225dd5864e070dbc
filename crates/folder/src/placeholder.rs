//! Reads and writes placeholders: the text files that stand at the paths of replicated databases.
//!
//! Unlike a marker, a placeholder names no database, so a copy of it cannot reach the original's data. SQLite never reads it.

use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown, fchown};
use std::path::Path;
use std::time::SystemTime;

use tempfile::NamedTempFile;

use crate::protocol::{PLACEHOLDER_SIZE, SQLITE_HEADER, TEMPORARY_PREFIX};
use crate::record::hex;

/// Some programs look for SQLite's first bytes before they open a file. SQLite itself refuses the bytes that follow.
const FIRST_LINES: &str = "SQLite format 3\0\ndqlitepy placeholder 1\n";
const EXPLANATION: &str = "This file holds no data. It stands for a database that `dqlitepy run` replicates.
Use it through:   dqlitepy run --attach DIR -- sqlite3 FILE
Back it up with:  dqlitepy run --attach DIR -- sqlite3 FILE '.backup COPY'
";

/// What is at a path in the folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Found {
    Missing,
    Empty,
    /// The placeholder of this path in this catalog.
    Own,
    /// The placeholder of this path in another catalog.
    Foreign,
    /// The placeholder of another path.
    Copy,
    Sqlite,
    Other,
}

pub(crate) fn examine(path: &Path, relative: &str, catalog: &str) -> io::Result<Found> {
    let found = match fs::symlink_metadata(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(Found::Missing);
        }
        found => found?,
    };
    Ok(match found.len() {
        _ if !found.is_file() => Found::Other,
        0 => Found::Empty,
        PLACEHOLDER_SIZE => match fs::read(path)? {
            bytes if !bytes.starts_with(FIRST_LINES.as_bytes()) => Found::Other,
            bytes if !bytes.starts_with(beginning(relative).as_bytes()) => Found::Copy,
            bytes if bytes == text(relative, catalog).as_bytes() => Found::Own,
            _ => Found::Foreign,
        },
        _ if sqlite_header(path, &found).is_some() => Found::Sqlite,
        _ => Found::Other,
    })
}

/// Returns the header of a plain SQLite file. Never reads a placeholder.
pub(crate) fn sqlite_header(path: &Path, found: &Metadata) -> Option<[u8; 100]> {
    let mut header = [0; 100];
    if found.is_file() && found.len() != PLACEHOLDER_SIZE {
        let mut options = File::options();
        let mut file = options.read(true).custom_flags(libc::O_NONBLOCK).open(path).ok()?;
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

/// Writes a placeholder under a temporary name beside its path, and creates the directories above it. It gets the owner and the
/// permissions of the file at `model`, or else of its directory.
pub(crate) fn draft(root: &Path, relative: &str, catalog: &str, model: &Path) -> io::Result<NamedTempFile> {
    let mut parent = root.to_owned();
    fs::create_dir_all(root)?;
    for name in Path::new(relative).parent().into_iter().flatten() {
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
    let model = fs::symlink_metadata(model).ok().filter(Metadata::is_file);
    let model = model.map_or_else(|| fs::metadata(&parent), Ok)?;
    let mut draft = tempfile::Builder::new().prefix(TEMPORARY_PREFIX).tempfile_in(&parent)?;
    draft.write_all(text(relative, catalog).as_bytes())?;
    // The library tells placeholders apart by inode and time, and the kernel's own time is coarse.
    draft.as_file().set_modified(SystemTime::now())?;
    imitate(draft.as_file(), &model)?;
    draft.as_file().sync_all()?;
    Ok(draft)
}

/// Removes the temporary files that a killed process has left in a directory. None of them is the only copy of its data.
pub(crate) fn remove_drafts(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// Gives a file the permissions of `model`, and its owner if this user may.
pub(crate) fn imitate(file: &File, model: &Metadata) -> io::Result<()> {
    let _ = fchown(file, Some(model.uid()), Some(model.gid()));
    file.set_permissions(Permissions::from_mode(model.mode() & 0o666))
}

pub(crate) fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(path))?.sync_all()
}
