//! Collects what is written over a database.
//!
//! Most programs write a copy through one descriptor. A restorer such as restic sets the size first, and then opens the file anew
//! for each *piece*, in any order. It may leave out pieces of zeros, and those that the file has already.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use dqlitepy_folder::Overwrite;
use parking_lot::Mutex;

use crate::beneath::fail;

pub(crate) struct Replacement {
    pub(crate) overwrite: Overwrite,
    pub(crate) process: u32,
    /// The bytes that are not written are zeros, and not those of the database.
    pub(crate) truncates: bool,
    is_finished: AtomicBool,
    written: Mutex<Written>,
}

#[derive(Default)]
struct Written {
    /// The start and the end of each piece.
    pieces: BTreeMap<u64, u64>,
    /// The file had its size before the first of them.
    was_sized: bool,
}

impl Replacement {
    pub(crate) fn new(overwrite: Overwrite, process: u32, truncates: bool) -> io::Result<Self> {
        if truncates {
            overwrite.file.set_len(0)?;
        }
        Ok(Self {
            overwrite,
            process,
            truncates,
            is_finished: AtomicBool::new(false),
            written: Mutex::default(),
        })
    }

    pub(crate) fn file(&self) -> io::Result<&File> {
        match self.is_finished.load(Ordering::Acquire) {
            true => fail(libc::ESTALE),
            false => Ok(&self.overwrite.file),
        }
    }

    pub(crate) fn size(&self) -> Option<u64> {
        Some(self.file().ok()?.metadata().ok()?.len())
    }

    /// Notes a write that is about to be made.
    pub(crate) fn note(&self, bytes: Range<u64>) {
        let written = &mut *self.written.lock();
        written.was_sized |= written.pieces.is_empty() && self.size() > Some(1);
        match written.pieces.range_mut(..=bytes.start).next_back() {
            Some((_, end)) if *end >= bytes.start => *end = bytes.end.max(*end),
            _ => drop(written.pieces.insert(bytes.start, bytes.end)),
        }
    }

    /// Returns the pieces that a restorer has not written yet.
    pub(crate) fn gaps(&self) -> Vec<Range<u64>> {
        let (written, size) = (self.written.lock(), self.size().unwrap_or_default());
        let (mut gaps, mut done) = (Vec::new(), 0);
        if written.was_sized || (written.pieces.is_empty() && self.truncates) {
            for (&start, &end) in written.pieces.range(..size).chain([(&size, &size)]) {
                gaps.extend((done < start).then_some(done..start));
                done = done.max(end);
            }
        }
        gaps
    }

    /// Makes it a file that the folder refuses.
    pub(crate) fn spoil(&self) -> io::Result<()> {
        self.overwrite.file.set_len(2)
    }

    /// Has the folder judge the file.
    pub(crate) fn finish(&self) -> io::Result<()> {
        self.is_finished.store(true, Ordering::Release);
        self.overwrite.finish()
    }
}
