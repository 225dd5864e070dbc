//! Recognizes the files that are not replicated as files. A name alone proves nothing, because an upload may have any.

use std::ffi::OsStr;
use std::fs::Metadata;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use dqlitepy_folder::protocol::{PLACEHOLDER_SIZE, SQLITE_HEADER, begins_like_side_file};
use dqlitepy_folder::{Databases, with_suffix};

use crate::file::tree::{Directory, Place};

/// The endings of the files that SQLite keeps beside a database.
const SIDE_FILES: [&str; 3] = ["-wal", "-shm", "-journal"];

fn beginning(place: &Place) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(64);
    place.open(false).ok()?.take(64).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

/// Returns whether the folder would try to import the file. Never reads a placeholder.
pub(crate) fn is_sqlite(place: &Place, found: &Metadata) -> bool {
    found.is_file()
        && found.len() >= 100
        && found.len() != PLACEHOLDER_SIZE
        && beginning(place).is_some_and(|bytes| bytes.starts_with(SQLITE_HEADER))
}

pub(crate) fn is_placeholder(databases: Option<&Databases>, path: &Path, place: &Place, found: &Metadata) -> bool {
    // The folder warns of everybody who reads one of its own.
    found.is_file()
        && found.len() == PLACEHOLDER_SIZE
        && (databases.is_some_and(|databases| databases.has(path))
            || beginning(place).is_some_and(|bytes| Databases::is_placeholder(&bytes)))
}

/// Returns true for a database's side files, and for the `NAME.original` and `NAME.2.original` that the folder keeps of both.
/// `is_rejected` tells whether a file with SQLite's header is stored as an ordinary one.
pub(crate) fn accompanies_database(
    root: &Directory,
    databases: Option<&Databases>,
    path: &Path,
    is_rejected: &dyn Fn(&Path, &Metadata) -> bool,
) -> bool {
    fn without_side(name: &[u8]) -> Option<&[u8]> {
        SIDE_FILES.iter().find_map(|it| name.strip_suffix(it.as_bytes()))
    }
    let name = path.as_os_str().as_bytes();
    let kept = name.strip_suffix(b".original");
    let numbered = kept.and_then(|name| name[..=name.iter().rposition(|it| !it.is_ascii_digit())?].strip_suffix(b"."));
    let mut originals = kept
        .into_iter()
        .chain(numbered)
        .map(|name| without_side(name).unwrap_or(name));
    let is_database = |owner: &[u8]| {
        let owner = Path::new(OsStr::from_bytes(owner));
        matches!(root.find(owner), Ok(Some((place, found)))
            if (is_sqlite(&place, &found) && !is_rejected(owner, &found))
                || is_placeholder(databases, owner, &place, &found))
    };
    let has_own_content = || {
        matches!(root.find(path), Ok(Some((place, found)))
            if !is_placeholder(databases, path, &place, &found)
                && beginning(&place).is_some_and(|bytes| !begins_like_side_file(&bytes)))
    };
    originals.any(is_database) || (without_side(name).is_some_and(is_database) && !has_own_content())
}

/// Returns the existing files whose replication depends on whether this path is a database.
pub(crate) fn companions(root: &Directory, path: &Path) -> Vec<PathBuf> {
    let suffixes = SIDE_FILES.into_iter().chain([".original"]);
    let names = suffixes.map(|suffix| with_suffix(path, suffix));
    names.filter(|name| matches!(root.find(name), Ok(Some(_)))).collect()
}

/// Returns true for a `*.pid` whose first line has only a number, or nothing yet.
pub(crate) fn holds_process_id(root: &Directory, path: &Path) -> bool {
    let is_number = |bytes: Vec<u8>| {
        let mut line = bytes.trim_ascii().iter().take_while(|byte| **byte != b'\n');
        line.all(u8::is_ascii_digit)
    };
    path.extension().is_some_and(|it| it == "pid")
        && matches!(root.find(path), Ok(Some((place, found))) if found.is_file() && beginning(&place).is_none_or(is_number))
}
