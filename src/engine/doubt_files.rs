//! Reads and writes the file `in-doubt`, which marks a member that may have lost acknowledged entries.
//!
//! The first line says what may be lost, and the rest says why. go-dqlite and 0.2 ignore the file.

use std::ffi::{CStr, OsStr, c_char};
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::panic::catch_unwind;
use std::path::Path;

use crate::error::{Error, Result};
use crate::log;

pub(crate) const MARK: &str = "in-doubt";

const LOST_LOG: &str = "may have lost: entries\n";
const LOST_TERM: &str = "may have lost: entries, term and vote\n";

/// The content of the mark.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) reason: String,
    /// The stored term and vote may be lost too.
    pub(crate) lost_term: bool,
}

/// Returns the directory's mark, if it has one. A mark that is damaged or unreadable counts as the worst case.
pub(crate) fn read(dir: &Path) -> Option<Mark> {
    let bytes = match fs::read(dir.join(MARK)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        other => other.unwrap_or_default(),
    };
    let text = String::from_utf8_lossy(&bytes);
    let (reason, lost_term) = match (text.strip_prefix(LOST_LOG), text.strip_prefix(LOST_TERM)) {
        (Some(reason), _) => (reason, false),
        (_, Some(reason)) => (reason, true),
        _ => ("the file in-doubt is damaged", true),
    };
    Some(Mark {
        reason: reason.trim_end().replace(char::is_control, " "),
        lost_term,
    })
}

/// Stores the mark durably. Call it before anything is dropped. An existing mark keeps its reason and its `lost_term`.
pub(crate) fn mark(dir: &Path, reason: &str, lost_term: bool) -> Result<()> {
    let earlier = read(dir);
    let lost_term = lost_term || earlier.as_ref().is_some_and(|mark| mark.lost_term);
    let reason = earlier.as_ref().map_or(reason, |mark| &mark.reason);
    let text = format!("{}{reason}\n", if lost_term { LOST_TERM } else { LOST_LOG });
    replace(dir, MARK, text.as_bytes())
        .map_err(|error| Error::internal(format!("writing {}: {error}", dir.join(MARK).display())))
}

/// Replaces a file atomically and durably. The caller holds the directory's lock, so one name for the draft suffices.
fn replace(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    // The engine removes files with this prefix at every start.
    let draft = dir.join(format!("tmp-{name}"));
    let write = || {
        let mut options = OpenOptions::new();
        let mut file = options
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(&draft)?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(&draft, dir.join(name))?;
        File::open(dir)?.sync_all()
    };
    write().inspect_err(|_| drop(fs::remove_file(&draft)))
}

/// # Safety
/// `dir` is NUL-terminated and outlives the result.
unsafe fn path_of<'a>(dir: *const c_char) -> &'a Path {
    // SAFETY: the caller's promise.
    Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(dir) }.to_bytes()))
}

/// vendor/glue/raft/doubt_files.h declares and documents this function.
///
/// # Safety
/// Both strings are NUL-terminated.
// SAFETY: the C code does not define this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_doubt_mark(dir: *const c_char, reason: *const c_char, lost_term: bool) -> bool {
    // SAFETY: the caller's promise.
    let (dir, reason) = unsafe { (path_of(dir), CStr::from_ptr(reason)) };
    let store = || mark(dir, &reason.to_string_lossy(), lost_term).map_err(|error| log::error(format_args!("{error}")));
    matches!(catch_unwind(store), Ok(Ok(())))
}
