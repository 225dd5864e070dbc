//! Prepares, finishes, truncates and removes the segment files.

use std::io::{self, ErrorKind};

use super::disk::{Access, File, if_found};
use super::entries::{self, BATCH_HEADER, CHANGE, FIRST_BATCH, FORMAT, LogEntry};
use super::names::{self, Closed};
use super::{LogStore, damaged, sync_file};
use crate::variation::keeps;

/// The file `open-COUNTER`. It stays open until it is finished, so finishing works in a process without free descriptors.
pub struct OpenSegment {
    pub(super) file: Box<dyn File>,
    pub(super) counter: u64,
    pub(super) first: u64,
    /// The entries and the bytes of the writes that have succeeded.
    pub(super) entries: u64,
    pub(super) used: usize,
    /// What `used` would be without packing. It ends the segment, because a start holds the unpacked entries in memory.
    pub(super) original: usize,
}

impl OpenSegment {
    /// Reads the first `size` bytes. No write may follow.
    fn beginning(&self, size: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(size)?;
        bytes.resize(size, 0);
        self.file.read_back(&mut bytes).map(|()| bytes)
    }
}

/// Work that blocks. `LogStore::run` does it.
pub enum Job {
    /// Creates the segment with this counter, and keeps the result here.
    Prepare(u64, Result<OpenSegment, ErrorKind>),
    /// Removes segments that were never written to.
    Discard(Vec<OpenSegment>),
    /// This job fails, and so do the waiting appends. A job reports the refusal because Raft survives it only after the call that
    /// requested the append has returned.
    Refuse,
    Finish(Option<OpenSegment>),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// The owner calls `LogStore::store_snapshot`.
    Snapshot,
}

/// Each lane runs one job at a time, beside the other lanes and one write.
#[derive(Clone, Copy)]
#[repr(C)]
pub enum Lane {
    Spares,
    Finishing,
    /// Must be the last, because the glue derives the number of lanes from it.
    Changes,
}

impl Job {
    pub fn lane(&self) -> Lane {
        match self {
            Self::Prepare(..) | Self::Discard(_) | Self::Refuse => Lane::Spares,
            Self::Finish(_) => Lane::Finishing,
            Self::Truncate(_) | Self::Snapshot => Lane::Changes,
        }
    }
}

impl LogStore {
    /// Runs any job but a snapshot. Files are closed here too, because that can block. Only a preparation may be repeated.
    pub fn run(&self, job: &mut Job) -> io::Result<()> {
        match job {
            Job::Prepare(counter, prepared) => self
                .prepare(*counter)
                .map(|segment| *prepared = Ok(segment))
                .inspect_err(|error| *prepared = Err(error.kind())),
            Job::Discard(spares) => spares
                .drain(..)
                .try_for_each(|spare| self.disk.remove(&names::open(spare.counter))),
            Job::Refuse => Err(io::Error::other(
                "files of the log are lost, or cluster.yaml cannot be written",
            )),
            Job::Finish(segment) => {
                let segment = segment.take().ok_or(ErrorKind::InvalidInput)?;
                self.finish(&segment).map(|()| self.note_finished(segment.counter))
            }
            Job::Truncate(index) => self.truncate(*index),
            Job::Snapshot => Err(ErrorKind::InvalidInput.into()),
        }
    }

    fn prepare(&self, counter: u64) -> io::Result<OpenSegment> {
        let name = names::open(counter);
        let expected = self.expected_size.lock().unwrap_or(self.disk.segment_size());
        let file = self.disk.allocate(&name, expected)?;
        // A torn write in a file that is too short would count as damage.
        sync_file(&*file, "sync_prepared_file")
            .and_then(|()| self.sync_names("sync_prepared_name"))
            .inspect_err(|_| drop(self.disk.remove(&name)))?;
        Ok(OpenSegment {
            file,
            counter,
            first: 0,
            entries: 0,
            used: 0,
            original: 0,
        })
    }

    fn finish(&self, segment: &OpenSegment) -> io::Result<()> {
        let name = names::open(segment.counter);
        let (_changing, is_harmed) = (self.changing(), segment.file.is_deleted_or_cut());
        let is_gone = || matches!(if_found(self.disk.size(&name)), Ok(None));
        if segment.entries == 0 {
            self.disk
                .remove(&name)
                .or_else(|error| if is_gone() { Ok(()) } else { Err(error) })?;
            return self.sync_names("sync_refused_segment");
        }
        // A segment that a snapshot has ended early says little about the next one.
        if let Some(expected) = &mut *self.expected_size.lock()
            && segment.original > self.disk.segment_size() / 2
        {
            *expected = self
                .disk
                .segment_size()
                .min(next_expected_size(*expected, segment.used));
        }
        let closed = names::closed(segment.first, segment.first + segment.entries - 1);
        if !is_harmed {
            match self.close_segment(&*segment.file, segment.used, &name, &closed) {
                Err(error) if error.kind() == ErrorKind::NotFound && is_gone() => {}
                finished => return finished,
            }
        }
        self.disk.may_change()?;
        // The node must keep running, because its memory may have the only copy of these entries.
        if self.rescue(segment, &closed).is_err() {
            self.note_lost_files();
            if self.close_remains(segment, &name).is_err() {
                // If the file cannot be renamed, `returned_segment` reports it.
                let _ = self.set_aside(segment, &name);
                return self.disk.sync();
            }
        }
        if_found(self.disk.remove(&name))?;
        self.disk.sync()
    }

    /// Stores a segment that another program has deleted, moved or shortened, if its open file still has all entries.
    fn rescue(&self, segment: &OpenSegment, closed: &str) -> io::Result<()> {
        let bytes = segment.beginning(segment.used)?;
        if entries::read(&bytes).1 != bytes.len() {
            return Err(ErrorKind::InvalidData.into());
        }
        // Frees the segment's unused space first, because people tend to delete these files when the disk is full.
        segment.file.set_len(segment.used as u64)?;
        self.create(closed, |draft| draft.write([&bytes[..]]))
    }

    /// Keeps the entries that the file `name` still has, in case the node stops before its next snapshot. This needs no room.
    fn close_remains(&self, segment: &OpenSegment, name: &str) -> io::Result<()> {
        let mut bytes = self.disk.read(name)?;
        bytes.truncate(segment.used);
        let (found, end) = entries::read(&bytes);
        let count = found.count() as u64;
        if count == 0 {
            return Ok(());
        }
        // The file with this name may be a copy from another time, and not the open segment.
        if segment.beginning(end)? != bytes[..end] {
            return Err(ErrorKind::InvalidData.into());
        }
        let closed = names::closed(segment.first, segment.first + count - 1);
        self.close_segment(&*self.disk.open(name, Access::Write)?, end, name, &closed)
    }

    /// Renames a file that may still have entries, which keeps them without a descriptor or a buffer. Under its original name the
    /// file would prevent a start even after the next snapshot.
    fn set_aside(&self, segment: &OpenSegment, name: &str) -> io::Result<()> {
        let aside = format!("corrupt-{}-{name}", segment.first);
        match if_found(self.disk.size(&aside))? {
            Some(_) => Err(ErrorKind::AlreadyExists.into()),
            None => self.disk.rename(name, &aside),
        }
    }

    /// Cuts an open segment to `size`, and gives it its final name.
    pub(super) fn close_segment(&self, file: &dyn File, size: usize, from: &str, to: &str) -> io::Result<()> {
        self.disk.may_change()?;
        file.set_len(size as u64)?;
        sync_file(file, "sync_finished_file")?;
        self.name_file(from, to, size as u64)?;
        // If the next segment got its name first, the log would have a gap.
        self.sync_names("sync_finished_name")
    }

    /// Creates a closed segment whose only entry is a member list.
    pub(super) fn create_segment(&self, index: u64, term: u64, configuration: &[u8]) -> io::Result<()> {
        let entry = LogEntry {
            term,
            kind: CHANGE,
            data: configuration,
        };
        let batch = batch_of([entry].into_iter())?;
        self.create_closed(&names::closed(index, index), [&FORMAT.to_le_bytes(), &batch])
    }

    fn create_closed(&self, name: &str, parts: [&[u8]; 2]) -> io::Result<()> {
        match if_found(self.disk.size(name))? {
            Some(_) => Err(io::Error::new(
                ErrorKind::AlreadyExists,
                format!("{name} exists already"),
            )),
            None => self.create(name, |draft| draft.write(parts)),
        }
    }

    /// All segments with entries are closed by now. None has `index` if the disk has refused that entry.
    fn truncate(&self, index: u64) -> io::Result<()> {
        let _changing = self.changing();
        if keeps("forget_before_truncation") {
            self.recorder.forget_from(index)?;
        }
        let names = self.disk.list()?;
        // From the end, so that a crash leaves no gap.
        for segment in names::closed_segments(&names)
            .iter()
            .rev()
            .filter(|it| it.last >= index)
        {
            if segment.first < index {
                self.copy_beginning(segment, index)?;
            }
            self.remove_file(segment.name)?;
            self.sync_names("sync_truncation")?;
        }
        Ok(())
    }

    /// Copies the entries before `index` to a new segment. A start that finds both segments removes the copy.
    fn copy_beginning(&self, segment: &Closed<'_>, index: u64) -> io::Result<()> {
        let bytes = self.disk.read(segment.name)?;
        let (found, end) = entries::read(&bytes);
        if found.count() as u64 != segment.last + 1 - segment.first {
            return Err(damaged(format!("{} is damaged from byte {end} on", segment.name)));
        }
        let (mut whole, mut left) = (FIRST_BATCH, (index - segment.first) as usize);
        for batch in entries::outlines(&bytes[FIRST_BATCH..end]) {
            let Some(fewer) = left.checked_sub(batch.count) else {
                break;
            };
            (whole, left) = (whole + batch.size, fewer);
        }
        let rest = batch_of(entries::of_batches(&bytes[whole..end]).take(left))?;
        self.create_closed(&names::closed(segment.first, index - 1), [&bytes[..whole], &rest])
    }

    /// Removes all closed segments, which the leader's snapshot at `index` replaces. The entry at that index shows a start that the
    /// later ones belong to another history, so it must outlast them.
    pub(super) fn remove_replaced_log(&self, names: &[String], index: u64) -> io::Result<()> {
        for segment in names::closed_segments(names).iter().rev() {
            self.remove_file(segment.name)?;
            if segment.last >= index {
                self.sync_names("sync_replaced_end")?;
            }
        }
        // Otherwise a start would expect the next open segment behind one of these.
        self.sync_names("sync_replaced_log")
    }
}

/// Returns no bytes for no entries.
fn batch_of<'a>(entries: impl Iterator<Item = LogEntry<'a>> + Clone) -> io::Result<Vec<u8>> {
    let (mut batch, count) = (Vec::new(), entries.clone().count());
    if count > 0 {
        let size = BATCH_HEADER + entries.clone().map(|entry| entry.size()).sum::<usize>();
        batch.try_reserve_exact(size)?;
        batch.resize(size, 0);
        entries::encode(entries, count, &mut batch);
    }
    Ok(batch)
}

/// Returns the bytes that the next packed segment is expected to use, after one has `used` so many. The `former` expectation at most
/// doubles, because a single bulk write would otherwise cost its size again in needless zeros. It is 0 before the first segment.
fn next_expected_size(former: usize, used: usize) -> usize {
    let size = used + used / 8;
    if former == 0 { size } else { size.min(2 * former) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_repeated_bulk_writes_get_zeros_for_their_size() {
        let mut expected = 0;
        let sizes = [800, 8000, 800, 8000, 8000, 8000, 8000].map(|used| {
            expected = super::next_expected_size(expected, used);
            expected
        });
        assert_eq!(sizes, [900, 1800, 900, 1800, 3600, 7200, 9000]);
    }
}
