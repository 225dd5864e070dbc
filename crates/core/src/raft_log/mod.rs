//! Stores raft's log, votes and snapshots in dqlite's formats, through the trait `Disk`. docs/internals/log-store.md explains it.
//!
//! `LogStore` loads and changes the files, and may block. `Queue` decides the order of the changes, and never blocks.

mod crc;
mod disk;
mod draft;
pub mod entries;
mod first_index;
mod loading;
pub mod manifest;
pub mod mark;
pub mod names;
pub mod packing;
mod queue;
mod running;
mod segments;
#[cfg(any(test, feature = "simulated"))]
pub mod simulated;
mod snapshots;
pub mod survey;
mod switching;
mod tail;
#[cfg(test)]
mod tests;
pub mod trailer;

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::variation::keeps;
pub use crc::checksum;
pub use disk::{Access, Disk, File, Files, SEGMENT_SIZE, if_found};
pub use draft::Draft;
pub use loading::{Loaded, Start, Trailing};
pub use manifest::recorder::Recorder;
use manifest::{Manifest, Vote};
pub use queue::{Append, Queue, Step};
pub use segments::{Job, Lane, OpenSegment};
pub use snapshots::NewSnapshot;

/// The files of one node's log. The caller holds the directory's lock.
pub struct LogStore {
    disk: Arc<dyn Disk>,
    pub recorder: Recorder,
    /// The newest vote on the disk.
    vote: Mutex<Vote>,
    /// The stored bytes that the next packed segment will probably have. None if segments are plain.
    expected_size: Mutex<Option<usize>>,
    is_stopping: AtomicBool,
    watch: running::Watch,
}

impl LogStore {
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self {
            recorder: Recorder::new(Arc::clone(&disk)),
            disk,
            vote: Mutex::default(),
            expected_size: Mutex::new(None),
            is_stopping: AtomicBool::new(false),
            watch: running::Watch::default(),
        }
    }

    /// Removes what a crash has left of new files. Call it before anything is written, because a full disk may need the room.
    pub fn remove_drafts(&self) -> io::Result<()> {
        // A directory in an unknown format stays as it is.
        mark::read(&*self.disk)?;
        for name in self
            .disk
            .list()?
            .iter()
            .filter(|name| names::kind_of(name) == Some(names::Kind::Draft))
        {
            // Nothing reads such a file.
            let _ = self.disk.remove(name);
        }
        Ok(())
    }

    /// Writes the first term and the first entry of a new cluster.
    pub fn found(&self, configuration: &[u8]) -> io::Result<()> {
        let votes = survey::votes::read(&*self.disk, false, &Manifest::default());
        votes.error.map_or(Ok(()), Err)?;
        if votes.newest.term != 0 || !votes.problems.is_empty() {
            return Err(io::Error::new(
                ErrorKind::AlreadyExists,
                "the directory has a term already",
            ));
        }
        *self.vote.lock() = votes.newest;
        self.set_term(1)?;
        self.create_segment(1, 1, configuration)
    }

    /// Appends a new member list after `take_over`. It gets a new term, because snapshots are ordered by their terms first, and a
    /// former member may have another entry of the last term at this index.
    pub fn recover(&self, start: &Start, configuration: &[u8]) -> io::Result<()> {
        let term = start.vote.term.max(start.last_term).saturating_add(1);
        self.set_term(term)?;
        self.create_segment(start.next_index, term, configuration)
    }

    pub fn set_term(&self, term: u64) -> io::Result<()> {
        self.store_vote(&mut self.vote.lock(), term, 0)
    }

    pub fn set_vote(&self, candidate: u64) -> io::Result<()> {
        let mut newest = self.vote.lock();
        let term = newest.term;
        self.store_vote(&mut newest, term, candidate)
    }

    /// Repeats the vote until both of its files exist. Later votes then need no free block, so a full disk cannot stop them.
    /// A disk that is already full must not fail the start, so errors are left to the next vote.
    fn create_vote_files(&self) {
        let mut newest = self.vote.lock();
        let Vote { term, voted_for, .. } = *newest;
        while newest.version < 2 && self.store_vote(&mut newest, term, voted_for).is_ok() {}
    }

    /// Overwrites the older of the two files. After a failure the next call writes the same file, so the other one stays valid.
    fn store_vote(&self, newest: &mut Vote, term: u64, voted_for: u64) -> io::Result<()> {
        let version = newest.version.saturating_add(1);
        let vote = Vote {
            version,
            term,
            voted_for,
        };
        // The first version of each file needs a new name or size, so it is not written in place.
        let existing = if_found(self.disk.open(vote.file(), Access::Write))?.filter(|_| version > 2);
        if let Some(file) = existing {
            file.write_at(&[&vote.encode()], 0)?;
            sync_file(&*file, "sync_vote")?;
        } else {
            self.create(vote.file(), |draft| draft.write([&vote.encode()[..]]))?;
        }
        *newest = vote;
        self.recorder.vote_written(vote);
        Ok(())
    }

    /// Cancels the snapshot that is being written. The previous one and the log hold the same.
    pub fn cancel_snapshot(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Syncs the directory. `rule` names this sync for the tests, which leave out one at a time.
    fn sync_names(&self, rule: &str) -> io::Result<()> {
        if keeps(rule) { self.disk.sync() } else { Ok(()) }
    }
}

fn sync_file(file: &dyn File, rule: &str) -> io::Result<()> {
    if keeps(rule) { file.sync() } else { Ok(()) }
}

fn damaged(what: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}
