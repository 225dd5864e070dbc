//! Switches a directory between plain and packed segments, during a start.

use std::io;

use super::disk::{Access, if_found};
use super::loading::Start;
use super::manifest::Run;
use super::mark::{GUARD, GUARD_TEXT, MARK, PACKED, TEXT};
use super::{LogStore, entries, names, packing};
use crate::variation::keeps;

impl LogStore {
    /// Prepares the directory for packed or plain segments, after `take_over`. Without a `wish` the mark decides. Returns true if new
    /// segments are to be packed. Otherwise the directory has neither a mark nor an intact packed segment now.
    pub fn choose_format(&self, start: &Start, wish: Option<bool>) -> io::Result<bool> {
        let packs = wish.unwrap_or(start.is_marked);
        let has_guard = if_found(self.disk.size(GUARD))?.is_some();
        if packs {
            if !has_guard {
                // Only the guard's name matters, so its text needs no sync.
                self.disk
                    .open(GUARD, Access::Create)?
                    .write_at(&[GUARD_TEXT.as_bytes()], 0)?;
            }
            // Also if the mark exists, because a crash may have left it empty.
            self.disk.create_folder(MARK, PACKED, TEXT.as_bytes())?;
            self.sync_names("sync_mark")?;
            *self.expected_size.lock() = Some(0);
        } else if start.is_marked || start.has_packed || has_guard {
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
        if_found(self.disk.remove(GUARD))?;
        if_found(self.disk.remove_folder(MARK, PACKED))?;
        self.sync_names("sync_removed_mark")
    }
}
