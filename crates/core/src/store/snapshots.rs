//! Produces the content of Raft's snapshot files, and loads it again. If the databases are stored in memory, a snapshot holds all
//! their pages. If they are stored on disk, a snapshot only records where their pages are in the page file (see `checkpoint`).

use std::collections::HashMap;
use std::io::Read;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Store;
use super::blocks::{Blocks, PageFile};
use super::checkpoint::{self, Checkpoint};
use super::disk::Disk;
use super::fault::{Fault, Result};
use super::image::{self, Export, Image, STAGED};
use super::node::Node;
use super::slots::Claim;
use super::space;
use super::tree::Tree;
use crate::pages::PAGE_SIZE;
use crate::variation::tunable;

/// The amount of unused disk space, in pages (64 MiB), at which the store reclaims that space. To reclaim it, the store takes an
/// extra snapshot or returns free blocks to the file system.
const MUCH: usize = 16 << 10;

pub(super) const RETRY_AFTER_MS: usize = 250;

/// How long the page file keeps an earlier version of a database that no client reads: usually, and on a nearly full disk.
const HISTORY_AGE: Duration = Duration::from_secs(15 * 60);
const HISTORY_AGE_WHEN_TIGHT: Duration = Duration::from_secs(2);
/// The same for the versions from before a database shrank, if no connection may still read them.
const OVERSIZED_AGE: Duration = Duration::from_secs(30);

/// The number of snapshots that a directory keeps.
const KEPT: u32 = 2;

#[derive(Default)]
pub(super) struct Snapshots {
    work: Mutex<Work>,
    /// The snapshot files that refer to pages in the page file and may still exist, oldest first. Each item holds the snapshot
    /// file's id and a reservation that keeps its pages from being overwritten.
    retained: Mutex<Vec<(u64, Arc<Claim>)>>,
    /// Whether a snapshot is being written, or the last attempt to write one has failed.
    is_behind: AtomicBool,
    /// Whether another program has shortened the page file. The next checkpoint extends it, which hides that from a start.
    was_cut: AtomicBool,
    /// The number of snapshots that must still be taken even if nothing is written. Such snapshots are needed after switching
    /// between memory and file storage, to make the repair of a damaged page durable, or to free disk space.
    pub(super) owed: AtomicU32,
}

#[derive(Default)]
struct Work {
    /// The databases that the snapshot in progress is saving, or None if no snapshot is in progress. The number counts the pages
    /// written since the previous snapshot.
    saving: Option<(Image, usize)>,
    /// The inner page tree nodes written by the snapshot in progress. The key is the node's position in the page file. None until
    /// the snapshot's pages are durable.
    nodes: Option<HashMap<u32, Node>>,
    /// Whether the databases were repaired after the snapshot in progress began. If so, that snapshot may still refer to the
    /// damaged blocks.
    is_outdated: bool,
    /// Whether the file of the snapshot in progress could not be stored.
    is_refused: bool,
    /// The databases of a snapshot that was loaded from disk or received from the leader. `restore` makes them the current ones.
    prepared: Option<Image>,
    last: Option<Checkpoint>,
    /// The total page count of the databases in the last checkpoint (the last snapshot that uses the page file).
    last_pages: u64,
    failure: Option<(Fault, Instant)>,
}

impl Store {
    /// Returns true if the store must not apply log entries until a checkpoint has written the changed pages to disk. `unsaved`
    /// is the number of changed pages that are only in memory.
    pub(super) fn waits_for_checkpoint(&self, unsaved: usize) -> bool {
        // The pages of a failed checkpoint count again, and must not stop the entries that were admitted meanwhile.
        let returned = || self.checkpoint_failure().map_or(0, |_| self.most_extra_unsaved());
        self.is_in_files()
            && unsaved >= self.most_unsaved
            && self.snapshots.is_behind.load(Relaxed)
            && unsaved - self.most_unsaved >= returned()
    }

    /// Returns true if a page counts as unsaved only once, however often it is written. While a checkpoint is pending or the disk
    /// is nearly full, each write counts, so that the limits for unsaved pages also bound the log.
    pub(super) fn counts_pages_once(&self) -> bool {
        self.is_in_files() && !self.snapshots.is_behind.load(Relaxed) && !self.is_tight()
    }

    /// Returns the number of pages that the next checkpoint has to write, or more.
    pub fn unsaved(&self) -> usize {
        self.catalog.lock().unsaved
    }

    /// Returns true if a leader must hold back its large transaction, because the disk is nearly full and a checkpoint is about to
    /// shorten the log.
    pub(super) fn is_making_room(&self) -> bool {
        self.is_tight() && self.snapshots.work.lock().saving.is_some()
    }

    /// Returns the error of the last attempt to write a snapshot.
    pub(super) fn checkpoint_failure(&self) -> Option<Fault> {
        let failure = || Some(self.snapshots.work.lock().failure.as_ref()?.0.clone());
        self.snapshots.is_behind.load(Relaxed).then(failure)?
    }

    /// Returns the number of pages that have changed since the last complete checkpoint.
    pub(super) fn all_unsaved(&self) -> usize {
        let catalog = self.catalog.lock();
        let work = self.snapshots.work.lock();
        let saving = work.saving.as_ref().filter(|_| work.nodes.is_none());
        catalog.unsaved + saving.map_or(0, |(_, pages)| *pages)
    }

    /// Returns true if the store needs a snapshot, regardless of the log's length. If `is_idle` is true, this includes snapshots
    /// that are not urgent, such as one that would free disk space.
    pub fn wants_snapshot(&self, is_idle: bool) -> bool {
        let is_owed = is_idle && self.snapshots.owed.load(Relaxed) > 0;
        if !self.is_in_files() {
            return is_owed;
        }
        let (unsaved, pages) = {
            let catalog = self.catalog.lock();
            (catalog.unsaved, catalog.pages)
        };
        self.watch_disk(0);
        let has_shrunk = || self.snapshots.work.lock().last_pages > pages + self.much() as u64;
        // Only a checkpoint that succeeds shows that the disk works again.
        let has_failed = || matches!(self.checkpoint_failure(), Some(Fault::DiskFull | Fault::Write(_)));
        let shortens_log = self.is_tight() && unsaved >= space::segment() / if is_idle { 16 } else { 4 };
        is_owed || unsaved >= self.unsaved_limit() || shortens_log || (is_idle && (has_shrunk() || has_failed()))
    }

    /// Returns the number of changed pages at which the store wants a checkpoint.
    pub fn unsaved_limit(&self) -> usize {
        self.most_unsaved / 2 + self.extra_unsaved()
    }

    /// Returns the number of unused blocks that are worth giving back.
    fn much(&self) -> usize {
        if self.is_tight() { 1 } else { tunable(MUCH) }
    }

    /// Starts a snapshot by capturing the current state of all databases. Returns false if no snapshot can be taken now.
    pub fn begin_snapshot(&self) -> bool {
        let mut catalog = self.catalog.lock();
        let mut work = self.snapshots.work.lock();
        let has_just_failed = work
            .failure
            .as_ref()
            .is_some_and(|(_, at)| at.elapsed().as_millis() < tunable(RETRY_AFTER_MS) as u128);
        if catalog.contains > catalog.applied.0 || has_just_failed {
            return false;
        }
        (work.saving, work.nodes) = (Some((catalog.image(), std::mem::take(&mut catalog.unsaved))), None);
        (work.is_outdated, work.is_refused) = (false, false);
        self.snapshots.is_behind.store(true, Relaxed);
        true
    }

    /// Records that damaged pages were repaired while a snapshot was being written. `end_snapshot` then keeps the repaired pages,
    /// instead of switching to the snapshot's copies, which may be damaged. The caller must hold the lock of `Store::catalog`.
    pub(super) fn outdate_snapshot(&self) {
        self.snapshots.work.lock().is_outdated = true;
    }

    /// Returns the content for the snapshot file `id`, from the state that `begin_snapshot` captured. If the databases are stored
    /// on disk, it first writes the changed pages to the page file, and blocks until they are durable.
    pub fn write_snapshot(&self, id: u64) -> Result<Export> {
        let saving = self.snapshots.work.lock().saving.clone();
        let (image, _) = saving.ok_or(Fault::Malformed("the order of calls"))?;
        let written = self.export(&image, id);
        let mut work = self.snapshots.work.lock();
        work.failure = written.as_ref().err().map(|fault| (fault.clone(), Instant::now()));
        let (export, nodes) = written.inspect_err(|_| self.wake())?;
        work.nodes = Some(nodes);
        Ok(export)
    }

    fn export(&self, image: &Image, id: u64) -> Result<(Export, HashMap<u32, Node>)> {
        let Some(file) = &self.blocks.file else {
            return Ok((Export::of_image(&self.blocks, image)?, HashMap::new()));
        };
        // A checkpoint would let raft delete the log, which holds the only durable copy of the newest writes.
        if file.disk.is_missing() {
            return Err(space::missing_file());
        }
        self.release_deleted_snapshots();
        let previous = self.snapshots.work.lock().last.clone();
        if previous
            .as_ref()
            .is_some_and(|it| file.disk.slots().is_ok_and(|slots| slots < it.end()))
        {
            self.snapshots.was_cut.store(true, Relaxed);
        }
        let (checkpoint, nodes) = Checkpoint::write(&self.blocks, image, previous.as_ref())?;
        if let Some(previous) = previous {
            let mut unused = previous.claim.0.lock().clone();
            unused.remove_all(&checkpoint.claim.0.lock());
            // The previous snapshot keeps these slots until one more replaces it.
            if unused.count() >= self.much() {
                self.snapshots.owed.store(KEPT, Relaxed);
            }
        }
        self.snapshots.retained.lock().push((id, Arc::clone(&checkpoint.claim)));
        let record = checkpoint.record();
        space::draw(&*file.disk, record.len() / PAGE_SIZE);
        let export = Export::of_bytes(record);
        self.set_last(checkpoint);
        Ok((export, nodes))
    }

    fn set_last(&self, checkpoint: Checkpoint) {
        let mut work = self.snapshots.work.lock();
        let databases = checkpoint.image.iter().filter(|(name, _)| !name.ends_with(STAGED));
        work.last_pages = databases.map(|(_, tree)| u64::from(tree.size)).sum();
        work.last = Some(checkpoint);
    }

    /// Records that the snapshot in progress has no file, so that it is still owed.
    pub fn note_refused_snapshot(&self) {
        self.snapshots.work.lock().is_refused = true;
    }

    /// Ends the snapshot in progress, whether it succeeded or not. If the databases are stored on disk, this frees the memory of
    /// the saved pages.
    pub fn end_snapshot(&self) {
        let mut catalog = self.catalog.lock();
        let mut work = self.snapshots.work.lock();
        let (saving, nodes) = (work.saving.take(), work.nodes.take());
        self.snapshots.is_behind.store(work.failure.is_some(), Relaxed);
        let Some(nodes) = nodes.filter(|_| !work.is_outdated) else {
            catalog.unsaved += saving.map_or(0, |(_, unsaved)| unsaved);
            return;
        };
        let owed = &self.snapshots.owed;
        let is_paid = !work.is_refused && owed.fetch_update(Relaxed, Relaxed, |owed| owed.checked_sub(1)).is_ok();
        if is_paid || self.is_in_files() {
            self.blocks.damage.wake();
        }
        let Some(last) = &work.last else { return };
        for (name, database) in &catalog.databases {
            let Some(holding) = last.databases.get(name) else {
                continue;
            };
            let saved = [last.image.get(name), last.image.get([name, STAGED].concat().as_slice())];
            let adopt = |tree: &mut Tree| {
                saved.iter().flatten().for_each(|saved| tree.adopt(saved, &nodes));
                tree.renew_claims(&holding.claim);
            };
            let inner = &mut *database.inner.lock();
            adopt(&mut Arc::make_mut(&mut inner.state).tree);
            inner.staged.iter_mut().for_each(|staged| adopt(&mut staged.tree));
        }
    }

    /// Reads a leader's snapshot that contains all database pages, and returns the databases as of log index `index`.
    pub fn receive(&self, from: &mut dyn Read, index: u64) -> Result<Image> {
        match format_of(from)? {
            image::FORMAT => image::import(&self.blocks, from, index),
            _ => Err(Fault::Malformed("the snapshot's format")),
        }
    }

    /// Prepares to install `image`, the databases received from the leader: remembers them for `restore`, and returns the content
    /// that the caller must write to the snapshot file `id`.
    pub fn install(&self, image: Image, id: u64) -> Result<Export> {
        let (export, _) = self.export(&image, id)?;
        let mut work = self.snapshots.work.lock();
        work.prepared = Some(work.last.as_ref().map_or(image, |last| last.image.clone()));
        Ok(export)
    }

    /// Keeps the blocks of an existing snapshot from being overwritten. Call it for every snapshot before the first write to the
    /// page file. Does nothing for a snapshot that does not use the page file.
    pub fn retain(&self, id: u64, from: &mut dyn Read) {
        if format_of(from) == Ok(checkpoint::FORMAT)
            && let Ok(checkpoint) = record(from).and_then(|record| Checkpoint::read(&self.blocks, &record))
        {
            self.snapshots.retained.lock().push((id, checkpoint.claim));
        }
    }

    /// Reads a Raft snapshot from `from`, and keeps its databases until `restore` installs them.
    ///
    /// The callbacks are used only if this node keeps its databases in memory, but the snapshot refers to pages in a separate
    /// file. `pages` opens that file, and `admit` checks that databases of the given size in bytes fit into memory.
    pub fn load(
        &self,
        from: &mut dyn Read,
        index: u64,
        pages: &dyn Fn() -> Result<Arc<dyn Disk>>,
        admit: &dyn Fn(u64) -> Result<()>,
    ) -> Result<()> {
        // A recovery loads the directory twice.
        self.snapshots.work.lock().prepared = None;
        let format = format_of(from)?;
        let image = match format {
            image::FORMAT => image::import(&self.blocks, from, index)?,
            checkpoint::FORMAT if self.is_in_files() => {
                let checkpoint = Checkpoint::read(&self.blocks, &record(from)?)?;
                checkpoint.check_file(&self.blocks)?;
                self.set_last(checkpoint.clone());
                checkpoint.image
            }
            checkpoint::FORMAT => {
                let (blocks, checkpoint) = open_checkpoint(pages()?, from)?;
                admit(image::bytes_of(&checkpoint.image))?;
                image::copy(&checkpoint.image, &blocks, &self.blocks, index)?
            }
            _ => return Err(Fault::Malformed("the snapshot's format")),
        };
        if self.is_in_files() != (format == checkpoint::FORMAT) {
            self.owe_snapshots();
        }
        self.snapshots.work.lock().prepared = Some(image);
        Ok(())
    }

    /// Schedules enough new snapshots to replace all existing ones in the directory.
    pub fn owe_snapshots(&self) {
        self.snapshots.owed.store(KEPT, Relaxed);
    }

    /// Returns true if a snapshot is being written, or the last one could not be stored.
    pub fn is_saving(&self) -> bool {
        self.snapshots.is_behind.load(Relaxed) || self.snapshots.work.lock().is_refused
    }

    /// Compares the page file with the last checkpoint, as a start does.
    pub fn check_page_file(&self) -> Result<()> {
        let last = self.snapshots.work.lock().last.clone();
        last.map_or(Ok(()), |it| it.check_file(&self.blocks))?;
        match self.snapshots.was_cut.load(Relaxed) {
            true => Err(Fault::DamagedNode),
            false => Ok(()),
        }
    }

    pub fn owes_snapshots(&self) -> bool {
        self.snapshots.owed.load(Relaxed) > 0
    }

    /// Replaces all databases by those that `load` or `install` has prepared. Returns false if there are none.
    pub fn restore(&self, index: u64, term: u64) -> bool {
        let Some(image) = self.snapshots.work.lock().prepared.take() else {
            return false;
        };
        let mut catalog = self.catalog.lock();
        catalog.replace(image, index, |tree| self.state_of(tree));
        (catalog.applied, catalog.unsaved) = ((index, term), 0);
        self.serves_from.store(0, Relaxed);
        true
    }

    fn release_deleted_snapshots(&self) {
        let Some(file) = &self.blocks.file else { return };
        // The lock is held while the files are listed, so that no snapshot is written in between.
        let mut retained = self.snapshots.retained.lock();
        if let (Ok(on_disk), Some((newest, _))) = (file.disk.snapshots(), retained.last().cloned()) {
            retained.retain(|(id, _)| *id == newest || on_disk.contains(id));
        }
    }

    /// Releases the disk space of unreferenced blocks to the file system. May wait for disk I/O.
    pub fn release_space(&self) {
        self.release_deleted_snapshots();
        self.catalog.lock().trim_history(Instant::now);
        if let Some(file) = &self.blocks.file {
            self.expire_history(Instant::now());
            self.blocks.damage.drop_unused_nodes();
            file.slots.reclaim();
            let discard = |run: std::ops::Range<u32>| file.disk.discard(run.start, run.end - run.start);
            file.slots.discard_idle(self.much(), discard);
            self.refill_reserve();
        }
    }

    pub(super) fn expire_history(&self, now: Instant) {
        // A deletion shortens the log first, so the disk may no longer be full while the history has all deleted pages.
        let age = if self.is_tight() {
            HISTORY_AGE_WHEN_TIGHT
        } else {
            HISTORY_AGE
        };
        let catalog = &mut *self.catalog.lock();
        let databases = &catalog.databases;
        catalog.history.expire_oversized(OVERSIZED_AGE, now, |name, index| {
            databases
                .get(name)
                .is_some_and(|it| it.inner.lock().may_be_read_at(0..index))
        });
        catalog.history.expire(age, now);
    }

    /// Returns when `release_space` can free what a database had before it shrank, or has kept for a reader.
    pub fn next_release(&self) -> Option<Instant> {
        let history = &self.catalog.lock().history;
        let oversized = history.oversized_since().map(|since| since + OVERSIZED_AGE);
        oversized.into_iter().chain(history.next_end_of_grace()).min()
    }
}

pub(super) fn format_of(from: &mut dyn Read) -> Result<u64> {
    let mut word = [0; 8];
    let read = from.read_exact(&mut word).map_err(|_| Fault::Malformed("the snapshot"));
    read.map(|()| u64::from_le_bytes(word))
}

/// Returns all bytes of a snapshot file that holds no pages itself and only refers to the page file. The caller has already read
/// the format number from `from`, so this function puts that number back at the start of the result.
pub(super) fn record(from: &mut dyn Read) -> Result<Vec<u8>> {
    let mut record = checkpoint::FORMAT.to_le_bytes().to_vec();
    let read = from
        .read_to_end(&mut record)
        .map_err(|_| Fault::Malformed("the snapshot"));
    read.map(|_| record)
}

fn open_checkpoint(disk: Arc<dyn Disk>, from: &mut dyn Read) -> Result<(Blocks, Checkpoint)> {
    let blocks = Blocks {
        file: Some(PageFile::new(disk, 1 << 20)),
        ..Blocks::default()
    };
    let checkpoint = Checkpoint::read(&blocks, &record(from)?)?;
    checkpoint.check_file(&blocks)?;
    Ok((blocks, checkpoint))
}

/// Validates a checkpoint offline, with the same checks as at startup. A checkpoint is a snapshot whose pages are stored in the
/// page file on `disk`. `from` reads the snapshot file, and must be positioned after the format number.
pub fn check_checkpoint(disk: Arc<dyn Disk>, from: &mut dyn Read) -> Result<()> {
    open_checkpoint(disk, from).map(drop)
}
