//! Connects the page store (`dqlitepy_core::store`) to dqlite's C code, to SQLite and to the data directory.
//!
//! vendor/glue/rust_functions.h declares the `extern "C"` functions as hidden, so the library does not export them. The C code
//! passes only pointers that are valid for the call, so these functions can soundly take references.

mod applying;
mod catch_up;
pub mod failures;
pub mod files;
mod heap;
mod kernel_cache;
pub mod lease_functions;
mod locks;
mod outcome;
mod requests;
mod reserve;
mod snapshots;
pub mod transactions;
mod vfs;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use dqlitepy_core::store::{self, CHECKPOINT_FORMAT, FileMode, Store};
use parking_lot::Mutex;

use crate::error::{Error, Result};
use crate::memory::Budget;
use crate::pages::{DiskState, PAGE_SIZE};
use files::PageFile;

/// Where a node keeps the pages of its databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageMode {
    Memory,
    File,
}

impl StorageMode {
    /// Parses "memory" or "file". `setting` names the value's origin in the error message.
    pub fn parse(text: &str, setting: &str) -> Result<Self> {
        match text {
            "memory" => Ok(Self::Memory),
            "file" => Ok(Self::File),
            _ => Err(Error::invalid(format!(
                "{setting} is {text:?}; it must be memory or file"
            ))),
        }
    }
}

/// Lets the node's program refuse all commits.
pub struct WriteRefusal {
    /// The message of the error, or an empty text while the node may commit.
    pub reason: Arc<Mutex<String>>,
    /// The one database that is never refused.
    pub exempt: &'static str,
}

/// A node's page store, with its memory budget and its directory.
pub struct Storage {
    pub store: Arc<Store>,
    pub budget: Budget,
    pub failures: Arc<failures::Failures>,
    pub write_refusal: OnceLock<WriteRefusal>,
    heap: heap::Heap,
    dir: PathBuf,
    /// The file that holds the databases' pages. None if the node keeps them in memory.
    file: Option<Arc<PageFile>>,
    /// The log index and term of the snapshot that was loaded or received and is about to be restored.
    prepared: Mutex<(u64, u64)>,
    catch_up: Mutex<catch_up::CatchUp>,
    /// The writer ids of the last sessions that an operator or a limit has ended, newest first.
    ended_writers: Mutex<VecDeque<u64>>,
    /// Whether this node's dqlite instance has stopped. The data directory must not be accessed afterwards, because another node
    /// may be using it.
    is_closed: AtomicBool,
    has_lost_entries: AtomicBool,
}

impl Storage {
    /// Creates an empty store without changing any file. If `mode` is None, the mode is detected from the files in `dir`. `limit`
    /// is the node's memory limit in bytes.
    pub fn new(
        address: &str,
        dir: &Path,
        mode: Option<StorageMode>,
        limit: Option<u64>,
        keeps_reserve: bool,
    ) -> Result<Arc<Self>> {
        const MOST_CACHED: u64 = 64 << 20;
        const MOST_UNSAVED: u64 = 32 << 20;
        const MOST_EXTRA_UNSAVED: u64 = 32 << 20;
        let mut budget = Budget::new(address, limit);
        let limit = budget.figures().limit.unwrap_or(u64::MAX);
        let extra_unsaved = MOST_EXTRA_UNSAVED.min((limit / 20).saturating_sub(MOST_UNSAVED / 2));
        let is_in_files = mode.map_or_else(|| files::is_in_file_mode(dir), |mode| mode == StorageMode::File);
        let file = is_in_files.then(|| Arc::new(PageFile::new(dir).with_reserve(keeps_reserve)));
        let files = file.clone().map(|disk| {
            let (cache, most_unsaved) = (MOST_CACHED.min(limit / 16), MOST_UNSAVED.min(limit / 10));
            // The pages of a checkpoint stay in memory until it ends.
            budget.keep_data_in_files(2 * cache + most_unsaved * 3 / 2 + extra_unsaved);
            FileMode {
                disk,
                cache: cache as usize,
                most_unsaved: most_unsaved as usize,
            }
        });
        let store = Store::new(files).map_err(|_| crate::memory::none_for(4 << 20, "the first pages"))?;
        store.allow_extra_unsaved(extra_unsaved as usize / crate::pages::PAGE_SIZE);
        Ok(Self::of_parts(store, budget, dir, file))
    }

    /// Wraps a store that has a disk of its own, or none. It has no directory and no memory limit.
    pub fn bare(store: Arc<Store>) -> Arc<Self> {
        Self::of_parts(store, Budget::unlimited(), Path::new(""), None)
    }

    fn of_parts(store: Arc<Store>, budget: Budget, dir: &Path, file: Option<Arc<PageFile>>) -> Arc<Self> {
        Arc::new(Self {
            failures: failures::Failures::new(dir, &store),
            write_refusal: OnceLock::new(),
            heap: heap::Heap::default(),
            store,
            budget,
            dir: dir.to_owned(),
            file,
            prepared: Mutex::default(),
            catch_up: Mutex::default(),
            ended_writers: Mutex::default(),
            is_closed: AtomicBool::new(false),
            has_lost_entries: AtomicBool::new(false),
        })
    }

    /// If the databases are stored on disk, opens the file that holds their pages, and protects the blocks that existing
    /// snapshots use from being overwritten. The caller must hold the data directory's lock.
    pub fn open_files(&self) -> Result<()> {
        if self.dir.join(files::OUTVOTED).exists() {
            self.store.mark_unsound();
        }
        // A switch of the mode may have been interrupted after its first snapshot.
        let is_of_other_mode = |snapshot: &files::SnapshotFile| {
            let format = snapshot.format();
            format.is_ok_and(|format| (format == CHECKPOINT_FORMAT) != self.file.is_some())
        };
        if files::snapshots_in(&self.dir).is_ok_and(|snapshots| snapshots.iter().any(is_of_other_mode)) {
            self.store.owe_snapshots();
        }
        let Some(file) = &self.file else { return Ok(()) };
        let failed = |error| Error::internal(format!("opening {}: {error}", self.dir.join(files::PAGES).display()));
        file.open(true).map_err(failed)?;
        let snapshots = files::snapshots_in(&self.dir).map_err(failed)?;
        let newest = snapshots.iter().map(|it| (it.term, it.index, it.id)).max();
        for it in snapshots {
            match it.open_if_regular() {
                Ok(mut content) => self.store.retain(it.id, &mut content),
                // If the error passed, the start would load a snapshot whose blocks nothing protects.
                Err(error) if error.raw_os_error().is_some() && newest == Some((it.term, it.index, it.id)) => {
                    return Err(Error::internal(format!("reading {}: {error}", it.path.display())));
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    /// Frees a part of the reserve if the disk is too full for a start.
    pub fn make_room_for_start(&self) {
        store::draw_for_start(&PageFile::new(&self.dir));
    }

    /// Measures the disk, and returns its state. May block.
    pub fn check_disk(&self) -> DiskState {
        const SEGMENT: usize = (8 << 20) / PAGE_SIZE;
        self.failures.check_recovery();
        // raft tries to allocate a segment again only when it needs one.
        if self.store.disk_state() == DiskState::Full
            && reserve::space_of(&self.dir).is_none_or(|space| space.free > SEGMENT)
        {
            self.store.note_full_log(false);
        }
        self.store.disk_state()
    }

    /// Writes the file `pages` again after it was deleted, from the content that the node still has open.
    pub fn restore_page_file(&self) -> std::io::Result<()> {
        self.file.as_ref().map_or(Ok(()), |file| file.write_again())
    }

    /// Reports the current size of the databases to the memory budget.
    pub fn count_data(&self) {
        self.budget.set_data(self.store.bytes());
    }
}
