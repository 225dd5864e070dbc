//! Keeps memory and disk in proportion to the data: weighs the log, and decides how much of it stays behind a snapshot.
//!
//! The engine would keep 8192 entries of any size, up to 8 GB, and read them at every start. Useful are only a part for members
//! that are a little behind, and on the disk the log from the previous snapshot to this one, in case this one is damaged.

use super::schedule::{LAST_ROOM, MB, SEGMENT, Sizes};

/// The bytes that an entry takes beside its content.
const ENTRY_ON_DISK: u64 = 32;
const ENTRY_IN_MEMORY: u64 = 256;
/// The log in memory is trimmed after so many bytes.
const TRIM_STEP: u64 = MB / 2;
/// Less memory or disk than this is not worth a timer.
const MUCH: u64 = 8 * MB;
/// In file mode the log between two checkpoints is a share of the data, within these bounds. A start loads and replays that log.
const LEAST_BETWEEN_CHECKPOINTS: u64 = 16 * MB;
const MOST_BETWEEN_CHECKPOINTS: u64 = 96 * MB;
const DATA_SHARE: u64 = 3;
/// The disk holds two such intervals, which must not take the room of a large transaction.
const DISK_SHARE: u64 = 16;
/// The log in memory is a share of the data, within these bounds.
const TRAILING_SHARE: u64 = 16;
const LEAST_TRAILING: u64 = 32 * MB;
const MOST_TRAILING: u64 = 256 * MB;

#[derive(Default)]
#[repr(C)]
pub struct Growth {
    sizes: Sizes,
    /// The sizes when the snapshot that is being written was taken.
    begun: Sizes,
    /// The index of the newest snapshot on the disk.
    on_disk: u64,
    /// The bytes of log since it was trimmed.
    untrimmed: u64,
    /// The most data since memory was given back.
    peak: u64,
}

/// The circumstances in which a node considers a snapshot.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Occasion {
    /// The number of entries between snapshots if the application has set it, or 0.
    threshold: u64,
    /// The applied entries behind raft's last snapshot.
    entries: u64,
    is_wanted_by_store: bool,
    is_in_files: bool,
    /// In file mode, the bytes of the pages that the next checkpoint has to write, and those at which the store wants one.
    unsaved: u64,
    unsaved_limit: u64,
    /// In file mode, the bytes by which the databases may grow on the disk, or 0 if that is unknown.
    spare_disk: u64,
    /// The timer asks, some seconds after a write.
    is_timed: bool,
}

impl Growth {
    /// Takes the size of the databases, and the bytes that a start may hold in memory beside them.
    pub fn measure(&mut self, data: u64, allowance: u64) {
        (self.sizes.data, self.sizes.allowance) = (data, allowance);
        self.peak = self.peak.max(data);
    }

    /// Counts an applied entry of `size` bytes. Returns true if it is time to trim the log in memory.
    pub fn count_entry(&mut self, size: u64) -> bool {
        self.sizes.log += size + ENTRY_ON_DISK;
        self.sizes.entries += 1;
        self.untrimmed += size + ENTRY_IN_MEMORY;
        let trims = self.untrimmed >= TRIM_STEP;
        if trims {
            self.untrimmed = 0;
        }
        trims
    }

    pub fn is_worth_tidying(&self) -> bool {
        self.sizes.snapshot + self.sizes.log + self.sizes.older >= MUCH
    }

    /// Returns true if deleted data has left memory that the kernel should get back.
    pub fn has_shrunk(&self) -> bool {
        self.peak - self.sizes.data >= MUCH
    }

    pub fn note_memory_returned(&mut self) {
        self.peak = self.sizes.data;
    }

    pub fn is_snapshot_due(&self, occasion: &Occasion) -> bool {
        if occasion.is_wanted_by_store
            || (occasion.is_in_files && self.sizes.log >= self.log_between_checkpoints(occasion))
        {
            true
        } else if occasion.threshold != 0 {
            occasion.entries >= occasion.threshold
        } else {
            !occasion.is_in_files && (self.sizes.is_due() || (occasion.is_timed && self.sizes.frees_disk()))
        }
    }

    /// A longer log lets a checkpoint write each index page once for many changes.
    ///
    /// A checkpoint closes the open segment, and wastes the zeros in the rest of it. So it is due just before a segment is full,
    /// and before the store would ask for it in the middle of the next one.
    fn log_between_checkpoints(&self, occasion: &Occasion) -> u64 {
        let Sizes {
            data, log, allowance, ..
        } = self.sizes;
        if occasion.unsaved_limit < SEGMENT {
            return occasion.unsaved_limit;
        }
        let until_store_asks = log.saturating_mul(occasion.unsaved_limit) / occasion.unsaved.max(1);
        let affordable = (data / DATA_SHARE).min(occasion.spare_disk / DISK_SHARE).min(allowance);
        let longest = affordable.min(until_store_asks).min(MOST_BETWEEN_CHECKPOINTS);
        longest.max(occasion.unsaved_limit.min(LEAST_BETWEEN_CHECKPOINTS)) / SEGMENT * SEGMENT - LAST_ROOM
    }

    pub fn note_snapshot_begun(&mut self) {
        self.begun = self.sizes;
    }

    pub fn note_snapshot_written(&mut self, index: u64) {
        let Self { sizes, begun, .. } = self;
        (sizes.older, sizes.snapshot) = (sizes.snapshot + begun.log, begun.data);
        sizes.log = sizes.log.saturating_sub(begun.log);
        sizes.entries = sizes.entries.saturating_sub(begun.entries);
        self.on_disk = index;
    }

    /// A snapshot has replaced the databases, which were measured since.
    pub fn note_restored(&mut self, index: u64) {
        let sizes = &mut self.sizes;
        (sizes.older, sizes.snapshot) = (sizes.snapshot, sizes.data);
        (sizes.log, sizes.entries) = (0, 0);
        self.on_disk = index;
    }

    /// Returns the number of entries up to a new `snapshot` that stay on the disk. The application's number holds unless the disk
    /// is nearly full. Otherwise the result is never 0, which would replace the whole log.
    pub fn trailing_entries(&self, snapshot: u64, configured: Option<u32>, is_disk_tight: bool) -> u32 {
        let between = u32::try_from(snapshot.saturating_sub(self.on_disk).max(1)).unwrap_or(u32::MAX);
        configured.filter(|_| !is_disk_tight).unwrap_or(between)
    }
}

/// Returns the bytes of applied entries that stay in memory. In file mode the size of the data says nothing about the memory.
pub fn trailing_bytes(data: u64, allowance: u64, is_in_files: bool) -> u64 {
    let share = if is_in_files { 0 } else { data / TRAILING_SHARE };
    share.clamp(LEAST_TRAILING, MOST_TRAILING).min(allowance / 2)
}

/// Returns true if more may become free without a write. Readers keep `surplus` bytes, and members that catch up keep pages and log.
pub fn may_free_later(members_catch_up: bool, surplus: u64) -> bool {
    members_catch_up || surplus >= MUCH
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restored(data: u64) -> Growth {
        let mut growth = Growth::default();
        growth.measure(data, u64::MAX);
        growth.note_restored(100);
        growth
    }

    #[test]
    fn entries_during_a_snapshot_count_towards_the_next_one() {
        let (mut growth, in_files) = (
            restored(MB),
            Occasion {
                is_in_files: true,
                unsaved_limit: 16 * MB,
                ..Occasion::default()
            },
        );
        growth.count_entry(16 * MB);
        assert!(growth.is_snapshot_due(&in_files));
        growth.note_snapshot_begun();
        growth.count_entry(15 * MB);
        growth.note_snapshot_written(101);
        assert!(!growth.is_snapshot_due(&in_files));
        growth.count_entry(MB);
        assert!(growth.is_snapshot_due(&in_files));
        growth.note_restored(200);
        assert!(!growth.is_snapshot_due(&in_files));
    }

    /// Returns the MiB of log at the first checkpoint, if one of `rewrites` written pages is new. All sizes are in MiB.
    fn interval([data, spare_disk, memory_limit, rewrites, threshold]: [u64; 5]) -> u64 {
        let mut growth = Growth::default();
        growth.measure(data * MB, memory_limit * MB / 16);
        let due = (1..=4000).find(|quarters| {
            growth.count_entry(MB / 4);
            growth.is_snapshot_due(&Occasion {
                threshold,
                is_in_files: true,
                unsaved: quarters * MB / 4 / rewrites,
                unsaved_limit: (memory_limit * MB / 20).min(16 * MB),
                spare_disk: spare_disk * MB,
                ..Occasion::default()
            })
        });
        due.unwrap().div_ceil(4)
    }

    #[test]
    fn checkpoints_follow_the_data_as_far_as_memory_and_disk_allow() {
        const AMPLE: u64 = 1 << 20;
        let by_data = [0, 30, 100, 300, AMPLE].map(|data| interval([data, AMPLE, AMPLE, 100, 0]));
        assert_eq!(by_data, [16, 16, 32, 96, 96]);
        let by_disk = [0, 300, 512].map(|spare| interval([AMPLE, spare, AMPLE, 100, 0]));
        assert_eq!(by_disk, [16, 16, 32]);
        let by_memory = [60, 200, 320, 512].map(|limit| interval([AMPLE, AMPLE, limit, 100, 0]));
        assert_eq!(by_memory, [3, 8, 16, 32]);
        let by_new_pages = [1, 2, 3].map(|rewrites| interval([AMPLE, AMPLE, AMPLE, rewrites, 0]));
        assert_eq!(by_new_pages, [16, 32, 48]);
        assert_eq!(interval([AMPLE, AMPLE, AMPLE, 100, u64::MAX]), 96);
    }

    #[test]
    fn only_the_store_overrules_a_configured_threshold() {
        let mut growth = restored(0);
        growth.count_entry(1000 * MB);
        let is_due = |entries, is_wanted_by_store| {
            growth.is_snapshot_due(&Occasion {
                threshold: 8,
                entries,
                is_wanted_by_store,
                ..Occasion::default()
            })
        };
        assert_eq!(
            [is_due(7, false), is_due(8, false), is_due(0, true)],
            [false, true, true]
        );
    }

    #[test]
    fn a_node_shrinks_without_writes_and_then_rests() {
        let (mut growth, timed) = (
            restored(30 * MB),
            Occasion {
                is_timed: true,
                ..Occasion::default()
            },
        );
        growth.measure(MB, u64::MAX);
        assert!(growth.has_shrunk() && !growth.is_snapshot_due(&Occasion::default()));
        growth.note_memory_returned();
        for _ in 0..2 {
            assert!(growth.is_worth_tidying() && growth.is_snapshot_due(&timed));
            growth.note_snapshot_begun();
            growth.note_snapshot_written(101);
        }
        assert!(!growth.has_shrunk() && !growth.is_worth_tidying() && !growth.is_snapshot_due(&timed));
        assert!(!may_free_later(false, MB) && may_free_later(true, 0) && may_free_later(false, 8 * MB));
    }

    #[test]
    fn empty_entries_are_trimmed_too() {
        let mut growth = Growth::default();
        assert_eq!((0..3 * 2048).filter(|_| growth.count_entry(0)).count(), 3);
    }

    #[test]
    fn the_log_on_the_disk_reaches_back_to_the_previous_snapshot() {
        let growth = restored(0);
        let kept = [99, 100, 150, u64::MAX].map(|snapshot| growth.trailing_entries(snapshot, None, false));
        assert_eq!(kept, [1, 1, 50, u32::MAX]);
        assert_eq!(
            [false, true].map(|is_tight| growth.trailing_entries(150, Some(900), is_tight)),
            [900, 50]
        );
    }

    #[test]
    fn the_log_in_memory_follows_the_data_and_the_limit() {
        assert_eq!(
            [0, 1600, 99_000].map(|data| trailing_bytes(data * MB, u64::MAX, false) / MB),
            [32, 100, 256]
        );
        assert_eq!(trailing_bytes(1600 * MB, u64::MAX, true), 32 * MB);
        assert_eq!(trailing_bytes(1600 * MB, 10 * MB, false), 5 * MB);
    }
}
