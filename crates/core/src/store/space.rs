//! Keeps a full disk usable in file mode, and reports the disk's state.
//!
//! A deletion needs space before it frees any: in the log, and for its pages in the next checkpoint. So the node refuses other
//! writes while some is left, and keeps a *reserve* allocated. Another program can take only the part that the node has
//! just released for a write. All sizes count blocks.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::Store;
use super::disk::{Disk, Space};
use super::fault::{Fault, Result};
use super::written::{Demand, Need, is_large};
use crate::pages::DiskState;
use crate::variation::tunable;

/// With this much space to spare (1 GiB), small writes rely on a measurement for the time `PLENTY_LASTS`.
pub(super) const PLENTY: usize = 1 << 18;
const PLENTY_LASTS: Duration = Duration::from_millis(100);

/// The reserve for more unsaved pages is this share of the data.
const DATA_SHARE: usize = 8;

/// The databases in which `dqlitepy run` must write to start its program, to delete a file and to purge it.
const CATALOGS: [&[u8]; 2] = [b"dqlitepy-run", b"dqlitepy-instance"];

/// Returns the size of a log segment (8 MiB), which raft allocates at once.
pub(super) fn segment() -> usize {
    tunable(2048)
}

/// Returns the part of the reserve (1 MiB) that only a start may use.
fn for_starts() -> usize {
    segment().div_ceil(8)
}

impl Space {
    fn full_reserve(&self) -> usize {
        (4 * segment()).min(self.capacity / 5)
    }

    /// Returns the space that a transaction may use while `unsaved` pages wait for a checkpoint.
    fn available(&self, demand: Demand, unsaved: usize) -> usize {
        let usable = (self.free + self.reserved).saturating_sub(unsaved + for_starts());
        match demand {
            Demand::Grows => usable.saturating_sub(self.full_reserve() + segment() + self.unprepared),
            Demand::Rewrites => usable.saturating_sub(self.full_reserve() / 2),
            // The log has prepared segments, and only a deletion can make the next checkpoint smaller.
            Demand::Frees => usable.max(segment() / 4),
        }
    }
}

/// Shrinks the reserve until `blocks` are free, but not below `least`. Returns true if it has released any.
fn draw_down_to(disk: &dyn Disk, blocks: usize, least: usize) -> bool {
    let left = disk.space().and_then(|space| {
        let left = (space.reserved + space.free).checked_sub(blocks)?;
        (least..space.reserved).contains(&left).then_some(left)
    });
    left.inspect(|left| disk.set_reserve(*left)).is_some()
}

/// Takes from the reserve what is missing for `blocks` and some small files. Returns true if a failed write may succeed now.
pub fn draw(disk: &dyn Disk, blocks: usize) -> bool {
    draw_down_to(disk, blocks + for_starts() / 4, for_starts())
}

/// Takes from the reserve what is missing for the small files that a start writes.
pub fn draw_for_start(disk: &dyn Disk) {
    draw_down_to(disk, for_starts() / 4, 0);
}

pub(super) fn missing_file() -> Fault {
    Fault::Write("the file `pages` was deleted or replaced. Do not stop the node, which still has its content".into())
}

#[derive(Default)]
pub(super) struct Watch {
    plenty_until: Mutex<Option<Instant>>,
    spare: AtomicUsize,
    /// The further pages that may wait for a checkpoint. The memory allows `most_extra`, and the reserve now covers `extra`.
    most_extra: AtomicUsize,
    extra: AtomicUsize,
    /// The last index of the log that the node had at its start.
    replays_until: AtomicU64,
    is_tight: AtomicBool,
    is_full: AtomicBool,
    is_missing: AtomicBool,
    lacks_log: AtomicBool,
    is_log_full: AtomicBool,
    directory: Mutex<DiskState>,
    is_majority_full: AtomicBool,
    /// The pages that `admits_small` has let pass since the disk became full.
    small_writes: AtomicUsize,
    /// The pages by which `CATALOGS` have grown although there was no room.
    catalog_growth: AtomicUsize,
}

impl Watch {
    /// Lets transactions of up to 64 KiB pass on a full disk, 1 MiB in all. Programs need a few to start and to delete data.
    fn admits_small(&self, pages: usize, demand: Demand) -> bool {
        // A writer that keeps adding rows must leave a part for deletions.
        let most = segment() / if demand == Demand::Grows { 16 } else { 8 };
        let add = |used: usize| Some(used + pages).filter(|sum| *sum <= most);
        pages <= segment() / 128 && self.small_writes.fetch_update(Relaxed, Relaxed, add).is_ok()
    }
}

impl Store {
    /// Measures the disk, and wakes the background thread if its state has changed. Also returns the number of unsaved pages.
    fn measure_disk(&self) -> Option<(Space, usize)> {
        let (disk, watch) = (&self.blocks.file.as_ref()?.disk, &self.watch);
        let set = |flag: &AtomicBool, value| {
            let has_changed = flag.swap(value, Relaxed) != value;
            if has_changed {
                self.wake();
            }
            has_changed && value
        };
        set(&watch.is_missing, disk.is_missing());
        let (space, unsaved) = (disk.space()?, self.all_unsaved());
        let spare = space.available(Demand::Grows, unsaved);
        watch.spare.store(spare, Relaxed);
        let covered = space.reserved.saturating_sub(space.full_reserve());
        watch.extra.store(covered.min(self.wanted_extra()), Relaxed);
        *watch.plenty_until.lock() = (spare >= PLENTY).then(|| Instant::now() + PLENTY_LASTS);
        set(&watch.is_full, spare < segment() / 2);
        if !self.is_full() {
            watch.small_writes.store(0, Relaxed);
        }
        if set(&watch.is_tight, spare < 4 * segment()) {
            self.owe_snapshots();
        }
        Some((space, unsaved))
    }

    /// Lets this many more pages wait for a checkpoint while the data is large and the disk has plenty of space. The reserve grows
    /// by as much first, so that the checkpoint succeeds even if another program fills the disk.
    pub fn allow_extra_unsaved(&self, pages: usize) {
        self.watch.most_extra.store(pages, Relaxed);
    }

    /// Keeps the larger reserve of the previous run until this entry is applied, because the log has pages that count on it.
    pub fn expect_replay(&self, last_index: u64) {
        self.watch.replays_until.store(last_index, Relaxed);
    }

    pub(super) fn most_extra_unsaved(&self) -> usize {
        self.watch.most_extra.load(Relaxed)
    }

    pub(super) fn extra_unsaved(&self) -> usize {
        self.watch.extra.load(Relaxed)
    }

    fn wanted_extra(&self) -> usize {
        if self.spare_blocks() < tunable(PLENTY) {
            return 0;
        }
        let share = self.catalog.lock().pages as usize / DATA_SHARE;
        (share / segment() * segment()).min(self.most_extra_unsaved())
    }

    /// Measures the disk, unless it had plenty of space a moment ago and `needed` is small.
    pub(super) fn watch_disk(&self, needed: usize) -> Option<(Space, usize)> {
        let has_plenty = || {
            self.watch
                .plenty_until
                .lock()
                .is_some_and(|until| Instant::now() < until)
        };
        (self.is_in_files() && (needed > PLENTY / 2 || !has_plenty())).then(|| self.measure_disk())?
    }

    /// Fails if the disks have no room for a transaction that enlarges `database` by `growth` pages, or this node cannot store it.
    pub fn admit(&self, database: &[u8], need: Need, growth: u32) -> Result<()> {
        // Zeros take no room in the page file, and pass through the log's prepared segments if no entry exceeds one.
        let passes = || !is_large(need.pages) || self.check_large_transactions().is_ok();
        let pages = match need.demand {
            Demand::Frees if passes() => need.pages - need.zeros,
            _ => need.pages,
        };
        let checked = self.check_room(pages, need.demand);
        if !CATALOGS.contains(&database) {
            return checked;
        }
        let grown = &self.watch.catalog_growth;
        let add = |used: usize| Some(used + growth as usize).filter(|sum| *sum <= segment() / 8);
        match checked {
            Err(_) if grown.fetch_update(Relaxed, Relaxed, add).is_ok() => self.check_room(pages, Demand::Frees),
            Ok(()) if growth > 0 && !self.is_full() => {
                grown.store(0, Relaxed);
                Ok(())
            }
            checked => checked,
        }
    }

    pub(super) fn check_room(&self, pages: usize, demand: Demand) -> Result<()> {
        if self.watch.lacks_log.load(Relaxed) {
            return Err(Fault::Write(
                "files of the log were deleted or cut off. Do not stop the node, which is storing its databases again"
                    .into(),
            ));
        }
        if demand == Demand::Grows && self.watch.is_majority_full.load(Relaxed) {
            return Err(Fault::Refused(
                "database or disk is full: too few voters have room on their disks; dqlitepy status names them. Free some, or \
                 delete data and run VACUUM. Under dqlitepy run, deleted files keep their space until dqlitepy folder purge"
                    .into(),
            ));
        }
        if !self.is_in_files() {
            return Ok(());
        }
        // Checkpoints shorten the log while a large transaction passes through it.
        let needed = pages + pages.min(8 * segment());
        let measured = self.watch_disk(needed);
        if self.watch.is_missing.load(Relaxed) {
            return Err(missing_file());
        }
        if measured.is_some_and(|(space, unsaved)| needed > space.available(demand, unsaved))
            && !self.watch.admits_small(pages, demand)
        {
            return Err(Fault::DiskFull);
        }
        let most = self.most_unsaved / if demand == Demand::Frees { 1 } else { 2 };
        let failure = self
            .checkpoint_failure()
            .filter(|_| self.catalog.lock().unsaved >= most);
        failure.map_or(Ok(()), Err)
    }

    /// Measures the disk, and returns its state.
    pub fn disk_state(&self) -> DiskState {
        self.measure_disk();
        let directory = *self.watch.directory.lock();
        match self.checkpoint_failure() {
            _ if self.lacks_page_file() || self.watch.lacks_log.load(Relaxed) => DiskState::Missing,
            Some(Fault::Write(_) | Fault::Sync(_)) => DiskState::Failing,
            _ if directory != DiskState::Ok => directory,
            Some(Fault::DiskFull) => DiskState::Full,
            _ if self.is_full() || self.watch.is_log_full.load(Relaxed) => DiskState::Full,
            _ => DiskState::Ok,
        }
    }

    /// Returns the blocks by which the databases could grow when the disk was last measured, or 0 if it never was.
    pub fn spare_blocks(&self) -> usize {
        self.watch.spare.load(Relaxed)
    }

    /// Returns true if the disk was nearly full when it was last measured. The node then gives space back as early as it can.
    pub fn is_tight(&self) -> bool {
        self.watch.is_tight.load(Relaxed)
    }

    /// Returns true if the databases could hardly grow when the disk was last measured.
    pub fn is_full(&self) -> bool {
        self.watch.is_full.load(Relaxed)
    }

    /// Records what the recent operations on any file of the data directory say about the disk.
    pub fn note_directory(&self, state: DiskState) {
        if std::mem::replace(&mut *self.watch.directory.lock(), state) != state {
            self.wake();
        }
    }

    pub fn lacks_page_file(&self) -> bool {
        self.watch.is_missing.load(Relaxed)
    }

    /// Records whether a start would lack files of the log or the snapshots.
    pub fn note_lost_log(&self, is_lost: bool) {
        self.watch.lacks_log.store(is_lost, Relaxed);
    }

    /// Records whether the disk lacks room for the next log segment.
    pub fn note_full_log(&self, is_full: bool) {
        if self.watch.is_log_full.swap(is_full, Relaxed) != is_full {
            self.wake();
        }
    }

    /// Records whether this leader needs a voter with a full disk to commit.
    pub fn note_full_majority(&self, is_full: bool) {
        self.watch.is_majority_full.store(is_full, Relaxed);
    }

    /// Refills the reserve as far as that leaves room for a log segment, and releases the part that no unsaved pages need.
    pub(super) fn refill_reserve(&self) {
        // Check this before the measurement, so that the measurement includes all pages of a replay that has ended.
        let is_replaying = self.catalog.lock().applied.0 < self.watch.replays_until.load(Relaxed);
        if let (Some(file), Some((space, unsaved))) = (&self.blocks.file, self.measure_disk()) {
            let in_use = match is_replaying {
                true => usize::MAX,
                false => unsaved.saturating_sub(self.most_unsaved / 2),
            };
            let kept = in_use.min(space.reserved.saturating_sub(space.full_reserve()));
            let wanted = (space.full_reserve() + self.wanted_extra().max(kept))
                .min(space.reserved + space.free.saturating_sub(segment() + for_starts()));
            // A file system may allocate a little more than was asked for.
            let differs = wanted > space.reserved || wanted + segment() / 2 < space.reserved;
            if differs && !self.watch.is_missing.load(Relaxed) {
                file.disk.set_reserve(wanted);
            }
        }
    }
}
