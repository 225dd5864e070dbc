//! Keeps the *mark*, which says that the log may have segments in a later format than dqlite's, and switches between the formats.
//!
//! The mark is a folder with the name of an open segment. A release that does not know it fails to read it, and changes nothing. It
//! would take the segments themselves for damage, and start without their entries.

use std::io::{self, ErrorKind};

use super::disk::{Files, if_found};
use super::loading::Start;
use super::manifest::Run;
pub use super::names::MARK;
use super::{LogStore, entries, names, packing};
use crate::variation::keeps;

/// The mark has a file for each format. Its text is for the releases that do not know the format.
const PREFIX: &str = "format-";
const PACKED: &str = "format-2";
const TEXT: &str = "The log is packed, which needs libdqlitepy 0.8.0 or later. To go back, start that release once with \
                    DQLITEPY_PACKED_LOG=0. Do not remove this folder: an earlier release would drop the log's writes.\n";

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

impl LogStore {
    /// Prepares the directory for packed or plain segments, after `take_over`. Without a `wish` the mark decides. Returns true if new
    /// segments are to be packed. Otherwise the directory has neither a mark nor an intact packed segment now.
    pub fn choose_format(&self, start: &Start, wish: Option<bool>) -> io::Result<bool> {
        let packs = wish.unwrap_or(start.is_marked);
        if packs {
            // Also if the mark exists, because a crash may have left it empty.
            self.disk.create_folder(MARK, PACKED, TEXT.as_bytes())?;
            self.sync_names("sync_mark")?;
            *self.expected_size.lock() = Some(0);
        } else if start.is_marked || start.has_packed {
            self.unpack_log().map_err(|error| {
                let advice = "nothing is lost, and the node still starts in file mode with packed_log on";
                io::Error::new(error.kind(), format!("unpacking the log: {error}; {advice}"))
            })?;
        }
        Ok(packs)
    }

    fn unpack_log(&self) -> io::Result<()> {
        for segment in names::closed_segments(&self.disk.list()?) {
            let stored = self.disk.read(segment.name)?;
            // A damaged segment is one that the start did not need. It is damaged for an earlier release too.
            if !packing::is_packed(&stored) || entries::read(&stored).1 < stored.len() {
                continue;
            }
            let (plain, end) = packing::unpack(&stored)?;
            if end == stored.len() {
                // The manifest's digest covers the stored bytes.
                if keeps("forget_before_unpacking") {
                    self.recorder.forget_segment(segment.first)?;
                }
                self.create(segment.name, |draft| draft.write([&plain[..]]))?;
                self.recorder.segment_rewritten(Run::of(segment.first, &plain));
            }
        }
        if_found(self.disk.remove_folder(MARK, PACKED))?;
        self.sync_names("sync_removed_mark")
    }
}
