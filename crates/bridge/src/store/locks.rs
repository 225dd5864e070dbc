//! Implements SQLite's WAL index and its locks for a connection that has a WAL of its own.
//!
//! When SQLite takes a read lock, the connection gets a snapshot of the database, which SQLite sees as the database file. All
//! connections to a database share one write lock. When SQLite releases the write lock, the WAL frames that it has committed
//! become a transaction to replicate. This module relies on the order of the lock calls in SQLite's wal.c, so review it after an
//! update of SQLite. The simulator and the extension's differential tests check that order.

use std::ffi::c_int;
use std::ptr::NonNull;

use dqlitepy_core::store::{Busy, Connection};
use libsqlite3_sys as ffi;

use crate::pages::PAGE_SIZE;

const WRITE_LOCK: c_int = 0;

const REGION_WORDS: usize = (32 << 10) / 4;

/// The offsets, in 32-bit words, of the fields in the WAL index header (sqlite.org/walformat.html, 2.1). The header is stored
/// twice.
mod word {
    pub(super) const VERSION: usize = 0;
    pub(super) const CHANGE: usize = 2;
    pub(super) const FLAGS: usize = 3;
    pub(super) const LAST_FRAME: usize = 4;
    pub(super) const PAGES: usize = 5;
    pub(super) const CHECKSUM: usize = 10;
    pub(super) const HEADER: usize = 12;
    /// The offset of `nBackfill`, the number of WAL frames that count as copied to the database.
    pub(super) const BACKFILLED: usize = 2 * HEADER;
}

/// The number of frames that the WAL must have before SQLite may restart it. The value balances two costs: each restart clears 32
/// KiB of the WAL index, and appending a frame gets slower as the WAL grows.
const FRAMES_BEFORE_RESTART: u32 = 64;

#[derive(Default)]
pub(super) struct WalIndex {
    /// The memory regions of the WAL index. They are leaked boxes, because SQLite holds pointers to them.
    regions: Vec<NonNull<[u32; REGION_WORDS]>>,
    /// The number of frames at the start of the WAL that SQLite regards as already checkpointed. SQLite never reads these frames
    /// again, so the connection stores only the frames after them.
    pub(super) backfilled: u32,
    /// Whether SQLite is about to release and retake its read lock, because `begin_read` has changed the WAL index header to make
    /// SQLite drop its page cache.
    retries: bool,
    /// Whether the connection keeps its locks after a commit, so that several commits become one transaction.
    joins_commits: bool,
    /// Whether it has kept them.
    pub(super) has_joined_commits: bool,
    /// Whether SQLite has a read lock, from its own point of view.
    is_reading: bool,
    /// The same for the write lock.
    is_writing: bool,
}

impl WalIndex {
    /// Returns a region of the WAL index, allocating it if necessary. Returns None if memory is short.
    pub(super) fn map(&mut self, region: usize) -> Option<NonNull<[u32; REGION_WORDS]>> {
        while self.regions.len() <= region {
            let mut words = Vec::new();
            words.try_reserve_exact(REGION_WORDS).ok()?;
            words.resize(REGION_WORDS, 0);
            let words: Box<[u32; REGION_WORDS]> = words.into_boxed_slice().try_into().ok()?;
            self.regions.push(NonNull::from(Box::leak(words)));
            if self.regions.len() == 1 {
                let [low, high] = (PAGE_SIZE as u16).to_ne_bytes();
                let first = self.first()?;
                (first[word::VERSION], first[word::FLAGS]) = (3_007_000, u32::from_ne_bytes([1, 0, low, high]));
                seal(first);
            }
        }
        Some(self.regions[region])
    }

    fn first(&mut self) -> Option<&mut [u32; REGION_WORDS]> {
        // SAFETY: only this connection uses the region, and it is inside a call of the VFS.
        self.regions.first_mut().map(|region| unsafe { region.as_mut() })
    }

    /// Implements SQLite's `xShmLock`. When SQLite releases the write lock, this calls `deletes` to ask whether the transaction
    /// deletes the database.
    pub(super) fn lock(
        &mut self,
        connection: &mut Connection,
        (slot, count, flags): (c_int, c_int, c_int),
        deletes: impl FnOnce() -> bool,
    ) -> c_int {
        let (takes, is_exclusive) = (
            flags & ffi::SQLITE_SHM_LOCK != 0,
            flags & ffi::SQLITE_SHM_EXCLUSIVE != 0,
        );
        let Some((last_frame, pages)) = self.last_commit() else {
            return ffi::SQLITE_IOERR_SHMLOCK;
        };
        if !is_exclusive {
            self.is_reading = takes;
        }
        match (slot, takes) {
            (WRITE_LOCK, true) if self.has_joined_commits => self.is_writing = true,
            (WRITE_LOCK, true) => match connection.lock() {
                Ok(()) => self.is_writing = true,
                Err(Busy::Locked) => return ffi::SQLITE_BUSY,
                Err(Busy::Outdated) => return ffi::SQLITE_BUSY_SNAPSHOT,
            },
            (WRITE_LOCK, false) => {
                self.is_writing = false;
                self.unlock(connection, (last_frame, pages), deletes());
            }
            // All read locks at once: SQLite wants to begin the WAL again.
            (_, true) if is_exclusive && count > 1 => match last_frame < FRAMES_BEFORE_RESTART {
                true => return ffi::SQLITE_BUSY,
                false => self.backfilled = 0,
            },
            // SQLite sets a read mark, or changes its read lock within a write.
            _ if is_exclusive || connection.has_write_lock() => {}
            (_, true) => self.begin_read(connection),
            (_, false) if self.retries => {}
            (_, false) => self.end_read(connection, last_frame),
        }
        ffi::SQLITE_OK
    }

    /// Returns the last frame that SQLite has committed, and the database's page count after it.
    fn last_commit(&mut self) -> Option<(u32, u32)> {
        self.first().map(|first| (first[word::LAST_FRAME], first[word::PAGES]))
    }

    fn unlock(&mut self, connection: &mut Connection, (last_frame, pages): (u32, u32), deletes: bool) {
        let frames = last_frame.saturating_sub(self.backfilled) as usize;
        if self.joins_commits && frames > connection.committed_frames() {
            self.has_joined_commits = true;
            return;
        }
        connection.unlock(frames, pages, deletes);
        if std::mem::take(&mut self.has_joined_commits) {
            connection.drop_superseded_pages();
        }
    }

    /// Begins or ends a period whose commits become one transaction. Its end releases the locks that SQLite has released meanwhile.
    pub(super) fn join_commits(&mut self, connection: &mut Connection, begins: bool) {
        self.joins_commits = begins;
        if begins || !self.has_joined_commits || self.is_writing {
            return;
        }
        if let Some(commit) = self.last_commit() {
            self.unlock(connection, commit, false);
            if !self.is_reading {
                self.end_read(connection, commit.0);
            }
        }
    }

    fn begin_read(&mut self, connection: &mut Connection) {
        self.retries = !self.retries && connection.begin_read();
        // A changed header makes SQLite drop its cache.
        if self.retries
            && let Some(first) = self.first()
        {
            (first[word::CHANGE], first[word::PAGES]) = (first[word::CHANGE].wrapping_add(1), connection.size());
            seal(first);
        }
    }

    fn end_read(&mut self, connection: &mut Connection, last_frame: u32) {
        connection.end_read();
        self.backfilled = last_frame;
        // SQLite ignores a WAL whose frames are all in the database.
        if let Some(first) = self.first() {
            first[word::BACKFILLED] = last_frame;
        }
    }
}

/// Computes the checksum of the WAL index header, and writes the header's second copy.
fn seal(first: &mut [u32; REGION_WORDS]) {
    let (mut one, mut two) = (0_u32, 0_u32);
    for [left, right] in first[..word::CHECKSUM].as_chunks().0 {
        one = one.wrapping_add(*left).wrapping_add(two);
        two = two.wrapping_add(*right).wrapping_add(one);
    }
    (first[word::CHECKSUM], first[word::CHECKSUM + 1]) = (one, two);
    first.copy_within(..word::HEADER, word::HEADER);
}

impl Drop for WalIndex {
    fn drop(&mut self) {
        for region in &self.regions {
            // SAFETY: the region was leaked by `map`, and SQLite has unmapped it.
            drop(unsafe { Box::from_raw(region.as_ptr()) });
        }
    }
}
