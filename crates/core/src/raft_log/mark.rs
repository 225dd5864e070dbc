//! Reads the *mark*, which says that the log may have segments in a later format than dqlite's.
//!
//! The mark is a folder with the name of an open segment. A release that does not know it fails to read it, and changes nothing. It
//! would take the segments themselves for damage, and start without their entries.

use std::io::{self, ErrorKind};

use super::disk::{Files, if_found};
pub use super::names::MARK;

/// The mark has a file for each format. Its text is for the releases that do not know the format.
const PREFIX: &str = "format-";
pub(super) const PACKED: &str = "format-2";
pub(super) const TEXT: &str = "The log is packed, which needs libdqlitepy 0.8.0 or later. To go back, start that release once with \
                               DQLITEPY_PACKED_LOG=0. Do not remove this folder: an earlier release would drop the log's writes.\n";

/// The name of a text file that accompanies the mark. If dqlite cannot read its last closed segment, it sets that segment and the mark
/// aside. But dqlite takes this name for a later segment, behind a gap, and then fails without moving anything. A real segment's name
/// has numbers of 16 digits, so the log store ignores the file.
pub const GUARD: &str = "999999999999999-999999999999999";
pub(super) const GUARD_TEXT: &str = "This file keeps go-dqlite from dropping the packed log of libdqlitepy. Do not remove it while the \
                                     folder open-0 exists. To go back, start libdqlitepy once with DQLITEPY_STORAGE=memory.\n";

/// Returns true if the directory has the mark. Fails with `ErrorKind::Unsupported` if that names an unknown format.
pub fn read(files: &dyn Files) -> io::Result<bool> {
    const MOST_SHOWN: usize = 400;
    let Some(names) = if_found(files.list_folder(MARK))? else {
        return Ok(false);
    };
    let is_format = |name: &str| {
        name.strip_prefix(PREFIX)
            .is_some_and(|number| number.parse::<u64>().is_ok())
    };
    let Some(unknown) = names.iter().filter(|name| is_format(name) && *name != PACKED).max() else {
        return Ok(true);
    };
    let text = files.read(&format!("{MARK}/{unknown}")).unwrap_or_default();
    let text = String::from_utf8_lossy(&text[..text.len().min(MOST_SHOWN)]).replace(char::is_control, " ");
    Err(io::Error::new(
        ErrorKind::Unsupported,
        format!(
            "the log has format {}, which only a later release can read; {MARK}/{unknown} says: {}",
            &unknown[PREFIX.len()..],
            text.trim()
        ),
    ))
}
