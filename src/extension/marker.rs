//! Parses a marker file into key-value pairs. A marker is a text file that stands in for a SQLite file and names a replicated
//! database.
//!
//! The `dqlitepy` CLI also compiles this file (shell/src/connect), so it uses only the standard library.

use std::fs;
use std::path::Path;

/// The start of a marker's first line. The format version follows.
pub(super) const PREFIX: &str = "dqlitepy marker ";
pub(super) const VERSION: &str = "1";
pub(super) const LONGEST: u64 = 16 << 10;

/// A marker's key-value pairs, or an error message.
type Parsed = Result<Vec<(String, String)>, String>;

/// Reads and parses a marker file. Returns None if the file is not a marker.
pub(super) fn read(path: &Path) -> Option<Parsed> {
    // Closing any descriptor of a real database would drop the process's locks on it. Its size is a multiple of 512.
    let found = fs::metadata(path).ok()?;
    if !found.is_file() || found.len().is_multiple_of(512) || found.len() > LONGEST {
        return None;
    }
    let bytes = fs::read(path).ok()?;
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    Some(parse(text.strip_prefix(PREFIX.as_bytes())?))
}

/// Parses the content of a marker that follows `PREFIX`.
fn parse(text: &[u8]) -> Parsed {
    let text = str::from_utf8(text).map_err(|_| "it is damaged: it is not UTF-8")?;
    let mut lines = text.lines().map(str::trim);
    if lines.next() != Some(VERSION) {
        return Err("it is damaged, or has the format of a later release".to_owned());
    }
    let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
    // A marker that has lost its list of members would found a cluster of its own.
    if lines.next_back() != Some("end") {
        return Err("it is damaged or cut off: its last line has to be \"end\"".to_owned());
    }
    let pairs = lines.map(|line| match line.split_once('=') {
        Some((key, value)) if value.contains(" #") || value.trim().starts_with(['"', '\'']) => Err(format!(
            "{} has quotes or a comment, which would become a part of its value",
            key.trim()
        )),
        Some((key, value)) => Ok((key.trim().to_owned(), value.trim().to_owned())),
        None => Err(format!("it is damaged: the line {line:?} is not KEY = VALUE")),
    });
    pairs.collect()
}
