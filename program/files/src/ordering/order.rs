//! What the mount's threads share with the thread that stores the files: their turns, and the changes since the last cut.

use std::collections::{HashMap, HashSet};
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use dqlitepy_folder::lock;

use crate::file::entry::{Content, Entry};
use crate::file::patch::Marks;
use crate::ordering::busy::Busy;
use crate::ordering::turns::{Admission, Flow, Turns};

/// A file's device and inode.
pub(crate) type FileId = (u64, u64);
/// A file's size and modification time. They reveal a write that has bypassed the mount.
pub(crate) type Shape = (i64, i64);

pub(crate) fn file_id(found: &Metadata) -> FileId {
    (found.dev(), found.ino())
}

pub(crate) fn shape(found: &Metadata) -> Shape {
    (found.len() as i64, Entry::of(found, Content::default()).modified)
}

/// All edits that have led from one shape of a file to another.
pub(crate) struct Trail {
    pub(crate) from: Shape,
    pub(crate) to: Shape,
    pub(crate) marks: Marks,
}

#[derive(Default)]
pub(crate) struct Edited {
    /// The files with SQLite's header that were synced while open. They are ordinary files until they can be imported.
    pub(crate) synced: HashSet<FileId>,
    /// None if the whole file has to be compared.
    pub(crate) trails: HashMap<FileId, Option<Trail>>,
    /// How many cuts have begun. It never falls, because the mount compares it with the count at a file's creation.
    pub(crate) cuts: u64,
}

impl Edited {
    pub(crate) fn forget_files(&mut self) {
        self.synced.clear();
        self.trails.clear();
    }
}

#[derive(Default)]
pub(crate) struct Order {
    turns: Mutex<Turns>,
    changed: Condvar,
    /// Is locked during an edit, so that the blocks which it marks are those which it changes.
    pub(crate) edited: Mutex<Edited>,
    pub(crate) busy: Mutex<Busy>,
}

/// Keeps the mount from changing the folder.
pub(crate) struct Pause<'a>(&'a Order);

impl Order {
    pub(crate) fn update<T>(&self, change: impl FnOnce(&mut Turns) -> T) -> T {
        let result = change(&mut lock(&self.turns));
        self.changed.notify_all();
        result
    }

    pub(crate) fn flow(&self) -> Flow {
        lock(&self.turns).flow
    }

    pub(crate) fn set_flow(&self, flow: Flow) {
        self.update(|turns| turns.flow = flow);
    }

    pub(crate) fn is_on(&self) -> bool {
        self.flow() != Flow::Off
    }

    pub(crate) fn has_edits(&self) -> bool {
        !lock(&self.edited).trails.is_empty()
    }

    /// Waits for a turn. Returns false if the cluster has not answered for too long, and None after the timeout.
    pub(crate) fn begin(&self, adds: bool, timeout: Duration) -> Option<bool> {
        let mut answer = Admission::Wait;
        drop(self.changed.wait_timeout_while(lock(&self.turns), timeout, |turns| {
            answer = turns.begin(adds);
            answer == Admission::Wait
        }));
        (answer != Admission::Wait).then_some(answer == Admission::Go)
    }

    /// Waits until the folder rests, as long as `proceed` allows it.
    pub(crate) fn pause<E>(&self, proceed: impl Fn() -> Result<(), E>) -> Result<Pause<'_>, E> {
        let pause = Pause(self);
        let mut turns = lock(&self.turns);
        while !turns.pause() {
            proceed()?;
            let waited = self.changed.wait_timeout(turns, Duration::from_millis(100));
            turns = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        Ok(pause)
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.update(|turns| turns.is_paused = false);
    }
}
