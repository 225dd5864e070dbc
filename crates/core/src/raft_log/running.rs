//! Applies a start's survey to the files of a running node, which other programs may delete or shorten.
//!
//! The survey gets each segment's range from its name or the recorder, and compares sizes instead of checksums. So its cost grows
//! with the number of files, and not with their bytes.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};

use super::LogStore;
use super::disk::{Access, Files, if_found};
use super::manifest::{Manifest, VOTE_FILES};
use super::names::{self, Kind};
use super::survey::log::Segment;
use super::survey::snapshots::{self, State};
use super::survey::{Problem, damage, votes};

#[derive(Default)]
pub(super) struct Watch {
    /// The sizes of the files that never change once they have their name.
    sizes: Mutex<BTreeMap<String, u64>>,
    /// Jobs hold the read lock while the files are in a state that a survey could take for damage.
    changing: RwLock<()>,
    /// The counter of the newest open segment that has given up its name.
    finished: AtomicU64,
    has_lost_files: AtomicBool,
    needs_entries: AtomicBool,
}

impl LogStore {
    pub(super) fn changing(&self) -> RwLockReadGuard<'_, ()> {
        self.watch.changing.read()
    }

    /// Gives a complete file its final name.
    pub(super) fn name_file(&self, from: &str, to: &str, size: u64) -> io::Result<()> {
        self.watch.sizes.lock().remove(to);
        self.disk.rename(from, to).map(|()| self.note_size(to, size))
    }

    /// Removes a closed segment or a snapshot's file. Forgets its size first, so that the file's absence does not count as a
    /// loss.
    pub(super) fn remove_file(&self, name: &str) -> io::Result<()> {
        self.watch.sizes.lock().remove(name);
        self.disk.remove(name)
    }

    /// Returns true if `test` holds for the name of a snapshot, or of a closed segment that does not end before the newest
    /// snapshot.
    pub fn any_recent_file(&self, test: impl Fn(&str) -> bool) -> bool {
        let mut snapshot = 0;
        // Snapshots come first, and then the segments from the newest.
        for name in self.watch.sizes.lock().keys().rev() {
            match names::kind_of(name) {
                Some(Kind::Snapshot((_, index, _))) => snapshot = snapshot.max(index),
                Some(Kind::ClosedSegment { last, .. }) if last < snapshot => break,
                Some(Kind::ClosedSegment { .. }) => {}
                _ => continue,
            }
            if test(name) {
                return true;
            }
        }
        false
    }

    fn note_size(&self, name: &str, size: u64) {
        self.watch.sizes.lock().insert(name.to_owned(), size);
    }

    /// Remembers the sizes of the files that the start has accepted.
    pub fn note_sizes(&self) -> io::Result<()> {
        self.watch.sizes.lock().clear();
        for name in self.disk.list()?.iter().filter(|it| names::kind_of(it).is_some()) {
            self.note_size(name, self.disk.size(name)?);
        }
        Ok(())
    }

    /// Forgets the sizes of the files that are not in `names`. Keeps those of the segments after the snapshot at `index`, because
    /// these segments may have been closed since `names` was listed.
    pub(super) fn forget_sizes(&self, names: &[String], index: u64) {
        let names = BTreeSet::from_iter(names);
        let is_later =
            |name: &str| matches!(names::kind_of(name), Some(Kind::ClosedSegment { last, .. }) if last > index);
        self.watch
            .sizes
            .lock()
            .retain(|name, _| is_later(name) || names.contains(name));
    }

    pub(super) fn note_finished(&self, counter: u64) {
        self.watch.finished.store(counter, SeqCst);
    }

    /// Returns the name of an open segment that another program has put back after the node had replaced it. A start would take
    /// that file for damage.
    pub fn returned_segment<'a>(&self, names: &'a [String]) -> io::Result<Option<&'a str>> {
        let finished = self.watch.finished.load(SeqCst);
        for name in names {
            let mut format = [0; 8];
            if matches!(names::kind_of(name), Some(Kind::OpenSegment(counter)) if counter <= finished)
                && if_found(self.disk.size(name))?.is_some_and(|size| size >= format.len() as u64)
            {
                self.disk.open(name, Access::Read)?.read_at(&mut format, 0)?;
                // A blank segment is harmless, because a start removes it.
                if format != [0; 8] {
                    return Ok(Some(name));
                }
            }
        }
        Ok(None)
    }

    pub(super) fn note_lost_files(&self) {
        self.watch.has_lost_files.store(true, SeqCst);
    }

    /// Returns true if a start would lack entries or databases, so that the node needs a new snapshot.
    pub fn has_lost_files(&self) -> bool {
        self.watch.has_lost_files.load(SeqCst)
    }

    pub fn refuses_commands(&self) -> bool {
        self.has_lost_files() && !self.watch.needs_entries.load(SeqCst)
    }

    /// Lets commands pass despite lost files, for a node that cannot take its snapshot without further entries.
    pub fn set_needs_entries(&self, needs_entries: bool) {
        self.watch.needs_entries.store(needs_entries, SeqCst);
    }

    /// Returns the first damage that a start would find in the log or the snapshots, and updates `has_lost_files`.
    pub fn survey(&self, files: &dyn Files, list: impl Fn() -> io::Result<Vec<String>>) -> io::Result<Option<Problem>> {
        let look = || self.first_damage(files, &self.recorder.recorded(), &list()?);
        // The first look takes no lock, so a healthy node's jobs wait for a survey only if they have disturbed that look.
        if !self.has_lost_files() && matches!(look(), Ok(None)) {
            return Ok(None);
        }
        let _unchanged = self.watch.changing.write();
        look().inspect(|found| self.watch.has_lost_files.store(found.is_some(), SeqCst))
    }

    fn first_damage(&self, files: &dyn Files, manifest: &Manifest, names: &[String]) -> io::Result<Option<Problem>> {
        let is_resized = |name: &str| {
            let size = files.size(name)?;
            io::Result::Ok(self.watch.sizes.lock().get(name).is_some_and(|noted| *noted != size))
        };
        let snapshots = snapshots::read(files, names, |name, _| {
            Ok(if is_resized(name)? {
                State::DamagedContent
            } else {
                State::Whole
            })
        })?;
        let mut segments = Vec::new();
        for it in names::closed_segments(names) {
            segments.push(outline(it.name, it.first, it.last, is_resized(it.name)?));
        }
        let snapshot = snapshots.iter().rfind(|it| it.is_listed()).map_or(0, |it| it.index);
        let mut before = segments.last().map_or(snapshot, |it| it.last_index);
        while let Some((closed, Some(open))) = manifest.segment_of(before.max(snapshot) + 1)
            && let Some(Kind::ClosedSegment { first, last }) = names::kind_of(&closed)
            && let Some(size) = if_found(files.size(&open))?
        {
            segments.push(Segment {
                open: true,
                expected_index: Some(before + 1).filter(|expected| *expected != first),
                ..outline(&open, first, last, size < self.disk.segment_size() as u64)
            });
            before = last;
        }
        let problems = damage::data(&snapshots, &Vec::from_iter(&segments), manifest);
        Ok(problems.into_iter().find(|it| it.severe))
    }

    /// Writes the term and the vote again if a start would not find them, and then returns true.
    pub fn restore_votes(&self, files: &dyn Files) -> io::Result<bool> {
        let is_lost = || {
            let manifest = self.recorder.recorded();
            let votes = votes::read(files, true, &manifest);
            votes.error.map_or(Ok(!votes.problems.is_empty()), Err)
        };
        // Checks without the lock first, because the event loop needs the lock to vote.
        if !is_lost()? {
            return Ok(false);
        }
        let mut newest = self.vote.lock();
        if self.is_stopping.load(SeqCst) || !is_lost()? {
            return Ok(false);
        }
        let (term, voted_for) = (newest.term, newest.voted_for);
        for _ in VOTE_FILES {
            self.store_vote(&mut newest, term, voted_for)?;
        }
        match is_lost()? {
            true => Err(super::damaged(format!(
                "{} is damaged; remove both",
                VOTE_FILES.join(" or ")
            ))),
            false => Ok(true),
        }
    }
}

fn outline(name: &str, first_index: u64, last_index: u64, is_resized: bool) -> Segment {
    Segment {
        name: name.to_owned(),
        first_index,
        last_index,
        entries: last_index + 1 - first_index,
        begins_with_members: first_index == 1,
        damage: is_resized.then(|| "has another size than the node has written".to_owned()),
        ..Segment::default()
    }
}
