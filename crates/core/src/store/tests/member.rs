//! Simulates how dqlite's C code drives one store: starts the store from a directory, applies the log, and takes snapshots.

use std::sync::Arc;

use super::directory::{Directory, Files, SnapshotFile};
use super::holders::Holders;
use super::model::{Log, NAMES, Stamp, assert_same, below, chance, note, one_of, stamp_of};
use crate::pages::PAGE_SIZE;
use crate::store::blocks::Access;
use crate::store::image::STAGED;
use crate::store::salvage::NoLimit;
use crate::store::tree::Tree;
use crate::store::{Answer, CHECKPOINT_FORMAT, Committed, Disk, Export, Fault, FileMode, Image, Result, Store, Wait};

/// Runs `operation` in non-blocking mode, as dqlite's event loop does. If `operation` would block, runs it again in blocking
/// mode, as dqlite's thread pool does.
pub(super) fn patiently<T>(mut operation: impl FnMut(Wait) -> Result<T>) -> Result<T> {
    match operation(Wait::No) {
        Err(Fault::WouldBlock) => operation(Wait::Repair),
        result => result,
    }
}

pub(super) fn bytes_of(store: &Store, answer: &Answer) -> Result<Vec<u8>> {
    let mut room = vec![0; answer.most];
    let size = patiently(|wait| answer.write(store, &mut room, wait))?;
    room.truncate(size);
    Ok(room)
}

pub(super) fn joined(export: &Export) -> Vec<u8> {
    export.pieces().collect::<Vec<_>>().concat()
}

/// Reads all pages of `tree`, and returns the `Stamp` that identifies each page's test content. Bypasses the caches and the
/// repaired copies of damaged pages.
pub(super) fn stamps_in(store: &Store, tree: &Tree) -> Vec<Stamp> {
    let (blocks, access) = (&store.blocks, Access::once(Wait::Disk));
    let (mut stamps, mut page) = (Vec::new(), [0; PAGE_SIZE]);
    let walked = tree.walk((blocks, access), 1, &|_| true, &mut |number, entry| {
        if entry.sum == 0 && chance(95) {
            stamps.push(0);
            return Ok(true);
        }
        assert!(
            blocks.read_original(entry, number, &mut page, access)?,
            "page {number} is damaged"
        );
        stamps.push(stamp_of(number, &page));
        Ok(true)
    });
    walked.unwrap();
    stamps
}

/// The progress of the snapshot that the member is taking.
pub(super) enum Saving {
    No,
    Begun { index: u64 },
    Written(SnapshotFile),
    Stored,
}

pub(super) struct Member {
    pub(super) store: Arc<Store>,
    pub(super) directory: Arc<Directory>,
    pub(super) applied: u64,
    /// The log index of the last copy of the databases that `Store::replace` installed on this member. Starting the member or
    /// installing a snapshot resets it to 0.
    pub(super) replaced: u64,
    pub(super) saving: Saving,
    pub(super) holders: Holders,
    last_id: u64,
}

impl Member {
    /// Starts a simulated member from the newest snapshot in `files`, without applying the log entries after that snapshot.
    pub(super) fn start(files: Files, is_in_files: bool, log: &Log) -> Self {
        let snapshots = files.snapshots.clone();
        let directory = Arc::new(Directory(files.into()));
        let disk = || Arc::clone(&directory) as Arc<dyn Disk>;
        let store = Store::new(is_in_files.then(|| FileMode {
            disk: disk(),
            cache: one_of(&[0, 8, 200]) * PAGE_SIZE,
            most_unsaved: one_of(&[8, 100, 10_000]) * PAGE_SIZE,
        }));
        let store = store.unwrap();
        for snapshot in snapshots.iter().filter(|_| is_in_files) {
            store.retain(snapshot.id, &mut &snapshot.content[..]);
        }
        if let Some(SnapshotFile { index, content, .. }) = snapshots.last() {
            store
                .load(&mut &content[..], *index, &|| Ok(disk()), &|_| Ok(()))
                .unwrap();
            assert!(store.restore(*index, log.at(*index).term));
            if is_checkpoint(content) != is_in_files {
                note(if is_in_files {
                    "switch to files"
                } else {
                    "switch to memory"
                });
                assert!(store.wants_snapshot(true));
            }
        }
        Self {
            store,
            directory,
            applied: snapshots.last().map_or(0, |snapshot| snapshot.index),
            replaced: 0,
            saving: Saving::No,
            holders: Holders::default(),
            last_id: snapshots.last().map_or(0, |snapshot| snapshot.id),
        }
    }

    /// Returns the log index that the databases' content corresponds to.
    pub(super) fn index(&self) -> u64 {
        self.applied.max(self.replaced)
    }

    /// Applies the next log entry, `bytes`. `own` is the number of transactions in the entry that this member proposed itself and
    /// still holds as uncommitted.
    pub(super) fn apply(&mut self, bytes: &[u8], term: u64, own: usize) {
        let (index, mut checksum, mut wait) = (self.applied + 1, self.store.checksum(), Wait::No);
        while !bytes.is_empty() {
            match self.store.apply(
                &Committed {
                    index,
                    bytes,
                    own,
                    wait,
                },
                term,
                &NoLimit,
            ) {
                Ok(Some(_)) => break,
                Ok(None) => {
                    note("entry waits");
                    self.continue_snapshot().unwrap();
                }
                Err(Fault::WouldBlock) if wait == Wait::No => {
                    note("entry needs the disk");
                    let loaded = bytes_of(&self.store, &self.store.load_for(bytes).unwrap());
                    assert!(matches!(loaded, Ok(_) | Err(Fault::DamagedNode)));
                    wait = Wait::Disk;
                }
                Err(Fault::DamagedNode) if self.store.give_up_nodes(bytes, false) => {
                    note("node given up");
                    checksum = self.store.checksum();
                }
                Err(fault) => panic!("entry {index}: {fault}"),
            }
            assert_eq!(
                self.store.checksum(),
                checksum,
                "an entry that was not applied has changed something"
            );
        }
        self.store.advance(index, term);
        self.applied = index;
        if matches!(self.saving, Saving::No) && self.store.wants_snapshot(false) {
            self.continue_snapshot().unwrap();
        }
    }

    pub(super) fn apply_up_to(&mut self, log: &Log, last: u64) {
        while self.applied < last {
            let entry = log.at(self.applied + 1);
            self.apply(&entry.bytes, entry.term, 0);
            log.check_checksum(self.index(), self.store.checksum().1);
        }
    }

    /// Takes the next step of a snapshot, or begins one.
    pub(super) fn continue_snapshot(&mut self) -> Result<()> {
        match std::mem::replace(&mut self.saving, Saving::No) {
            Saving::No if self.store.begin_snapshot() => {
                if self.store.image().keys().any(|name| name.ends_with(STAGED)) {
                    note("snapshot with parts");
                }
                self.saving = Saving::Begun { index: self.applied };
            }
            Saving::No => assert!(self.replaced > self.applied),
            Saving::Begun { index } => {
                self.last_id += 1;
                let written = self.store.write_snapshot(self.last_id);
                let content = Arc::new(joined(&written.inspect_err(|_| self.store.end_snapshot())?));
                let id = self.last_id;
                self.saving = Saving::Written(SnapshotFile { id, index, content });
            }
            Saving::Written(snapshot) => {
                self.directory.0.lock().add_snapshot(snapshot);
                self.saving = Saving::Stored;
            }
            Saving::Stored => self.store.end_snapshot(),
        }
        Ok(())
    }

    pub(super) fn finish_snapshot(&mut self) -> Result<()> {
        while !matches!(self.saving, Saving::No) {
            self.continue_snapshot()?;
        }
        Ok(())
    }

    pub(super) fn take_snapshot(&mut self) -> Result<()> {
        self.finish_snapshot()?;
        self.continue_snapshot()?;
        self.finish_snapshot()
    }

    /// Simulates an idle node: takes snapshots until the store asks for no more. Panics if the store keeps asking.
    pub(super) fn take_owed_snapshots(&mut self) {
        self.finish_snapshot().unwrap();
        for _ in 0..5 {
            if !self.store.wants_snapshot(true) {
                return;
            }
            self.take_snapshot().unwrap();
        }
        panic!("the store wants snapshots without end");
    }

    /// Replaces this member's databases with `image`, the leader's databases at log index `index`, and saves them as a snapshot.
    pub(super) fn install(&mut self, image: Image, index: u64, log: &Log) {
        self.finish_snapshot().unwrap();
        self.last_id += 1;
        let id = self.last_id;
        let content = Arc::new(joined(&self.store.install(image, id).unwrap()));
        if chance(50) {
            self.release_space();
        }
        self.directory
            .0
            .lock()
            .add_snapshot(SnapshotFile { id, index, content });
        assert!(self.store.restore(index, log.at(index).term));
        (self.applied, self.replaced) = (index, 0);
    }

    pub(super) fn release_space(&self) {
        self.store.release_space();
        let mut files = self.directory.0.lock();
        if !self.store.is_in_files() && !files.snapshots.iter().any(|snapshot| is_checkpoint(&snapshot.content)) {
            files.remove_page_file();
        }
    }

    /// Asserts that all of this member's databases have the content that `log` predicts for the member's applied index.
    pub(super) fn check(&self, log: &Log) {
        let (image, expected) = (self.store.image(), &log.at(self.index()).after);
        for (name, expected) in NAMES.iter().zip(expected) {
            let found = image.get(*name).map(|tree| stamps_in(&self.store, tree));
            assert_same(&found.unwrap_or_default(), expected, "the applied state");
        }
        let pages: usize = expected.iter().map(|stamps| stamps.len()).sum();
        assert_eq!(self.store.bytes(), (pages * PAGE_SIZE) as u64);
        assert_eq!(self.store.is_sound(), self.applied >= self.replaced);
        log.check_checksum(self.index(), self.store.checksum().1);
    }

    /// Checks crash recovery: starts a new member from each simulated power loss that was recorded since the last call, and
    /// compares its databases with the model.
    pub(super) fn check_crashes(&self, log: &Log) {
        let crashes = self.directory.0.lock().crashes.as_mut().map(std::mem::take);
        for mut files in crashes.unwrap_or_default() {
            note("crash");
            // A start falls back to the snapshot before the newest if that is unreadable.
            if files.snapshots.len() > 1 && chance(40) {
                files.snapshots.pop();
            }
            let mut member = Self::start(files, chance(75), log);
            member.check(log);
            member.apply_up_to(log, log.last().min(member.applied + 1 + below(30) as u64));
            member.check(log);
        }
    }
}

fn is_checkpoint(snapshot: &[u8]) -> bool {
    snapshot.starts_with(&CHECKPOINT_FORMAT.to_le_bytes())
}
