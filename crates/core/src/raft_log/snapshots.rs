//! Writes a snapshot's two files, and removes the snapshots and the log that it makes unnecessary.

use std::io::{self, ErrorKind};

use super::crc::checksum;
use super::disk::if_found;
use super::draft::Draft;
use super::entries::FORMAT;
use super::trailer::{self, Content};
use super::{LogStore, names};
use crate::variation::keeps;

/// The older snapshot and the log can replace a damaged newer one.
const KEPT: usize = 2;

pub struct NewSnapshot<'a> {
    pub term: u64,
    pub index: u64,
    /// Orders snapshots with the same index.
    pub id: u64,
    pub configuration: &'a [u8],
    pub configuration_index: u64,
    pub content: Content,
    /// The number of entries up to `index` that stay in the log. 0 marks the leader's snapshot, which replaces the whole log.
    pub trailing: u64,
}

impl NewSnapshot<'_> {
    fn meta(&self) -> Vec<u8> {
        let words = [FORMAT, 0, self.configuration_index, self.configuration.len() as u64];
        let mut meta = [words.map(u64::to_le_bytes).as_flattened(), self.configuration].concat();
        let sum = checksum(&meta[16..], 0);
        meta[8..12].copy_from_slice(&sum.to_le_bytes());
        meta.extend(trailer::encode(self.term, self.index, self.content));
        meta
    }
}

impl LogStore {
    /// Stores a snapshot, whose databases `fill` writes. Fails with `ErrorKind::Interrupted` if the snapshot is cancelled.
    pub fn store_snapshot(
        &self,
        snapshot: &NewSnapshot<'_>,
        fill: impl FnOnce(&mut Draft<'_>) -> io::Result<()>,
    ) -> io::Result<()> {
        if snapshot.trailing == 0 {
            if keeps("forget_before_snapshot") {
                self.recorder.forget_from(snapshot.index.saturating_add(1))?;
            }
        } else if keeps("snapshot_within_log") && !self.reaches(snapshot.index)? {
            // The other members have committed an entry that this disk has refused. A start would not know where it belongs.
            return Err(io::Error::new(
                ErrorKind::Interrupted,
                "the log on the disk lacks its last entry",
            ));
        }
        let name = format!("snapshot-{}-{}-{}", snapshot.term, snapshot.index, snapshot.id);
        // A start removes a .meta file that is alone, but takes databases without one for damage.
        self.create(&names::meta(&name), |draft| draft.write([&snapshot.meta()[..]]))?;
        let created = self.create(&name, |draft| {
            draft.is_cancelled = Some(&self.is_stopping);
            fill(draft)
        });
        if created.is_err() && matches!(if_found(self.disk.size(&name)), Ok(None)) {
            let _ = self.remove_file(&names::meta(&name));
        }
        created?;
        self.remove_covered(snapshot)
    }

    fn reaches(&self, index: u64) -> io::Result<bool> {
        if self.has_lost_files() && self.recorder.recorded().end() >= index {
            return Ok(true);
        }
        let names = self.disk.list()?;
        // Behind a snapshot from the leader there may be no log.
        Ok(names::closed_segments(&names)
            .iter()
            .any(|segment| segment.last >= index)
            || self
                .complete_snapshots(&names)?
                .last()
                .is_some_and(|(newest, _)| *newest == index))
    }

    /// Returns the index and the name of each snapshot that has both files, oldest first.
    fn complete_snapshots<'a>(&self, names: &'a [String]) -> io::Result<Vec<(u64, &'a str)>> {
        let mut complete = Vec::new();
        for ((_, index, _), name) in names::snapshots(names) {
            if names.contains(&names::meta(name)) && if_found(self.disk.size(name))?.is_some_and(|size| size > 0) {
                complete.push((index, name));
            }
        }
        Ok(complete)
    }

    fn remove_covered(&self, snapshot: &NewSnapshot<'_>) -> io::Result<()> {
        let _changing = self.changing();
        let names = self.disk.list()?;
        self.forget_sizes(&names, snapshot.index);
        let segments = names::closed_segments(&names);
        self.recorder
            .snapshot_written(snapshot.index, segments.first().map_or(0, |oldest| oldest.first));
        for (_, name) in self.complete_snapshots(&names)?.iter().rev().skip(KEPT).rev() {
            self.remove_file(&names::meta(name))?;
            self.remove_file(name)?;
        }
        if snapshot.trailing == 0 {
            return self.remove_replaced_log(&names, snapshot.index);
        }
        // A start must not come across a gap or a shortened segment.
        let trailing = if self.has_lost_files() { 0 } else { snapshot.trailing };
        let covered = snapshot.index.saturating_sub(trailing);
        for segment in segments.iter().take_while(|segment| segment.last <= covered) {
            self.remove_file(segment.name)?;
        }
        self.disk.sync()
    }
}
