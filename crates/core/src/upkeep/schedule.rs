//! Decides when a node writes a snapshot, unless the application has configured a fixed number of entries between snapshots.
//!
//! At startup a node loads the last snapshot and all later log entries into memory. To bound that memory, a new snapshot is due
//! when their total size exceeds 120% of the database size plus some *slack*. Larger databases thus get rarer snapshots, so the
//! average snapshot cost per write does not grow with the database.

pub(super) const MB: u64 = 1 << 20;

/// The size of a log segment. A snapshot closes the open segment, which wastes its remaining preallocated space.
pub(super) const SEGMENT: u64 = 8 * MB;

/// The free space in bytes below which a log segment counts as full.
pub(super) const LAST_ROOM: u64 = MB / 4;

/// A new snapshot is due when `last snapshot + log > 1.2 * database size + slack`. This is the maximum of `slack`, in bytes. Small
/// databases get less slack, so that they start quickly.
const MOST_BASE: u64 = 32 * MB;
/// The minimum slack in bytes. Slack is extra log growth that is allowed before a snapshot is due (see `MOST_BASE`).
const LEAST_BASE: u64 = 4 * MB;

/// A log with fewer entries than this replays quickly at startup. Such a log may therefore grow by the largest margin (`MOST_BASE`)
/// before a snapshot is due.
const FEW_ENTRIES: u64 = 1024;

/// A snapshot is always due once the log has this many bytes and is at least as large as the last snapshot, because a log loads
/// more slowly than a snapshot. Insert-only workloads need this rule, because their databases grow as fast as the log. For them,
/// snapshot and log together never exceed 120% of the databases' size, which is the usual trigger for a snapshot.
const LEAST_GROWTH: u64 = 64 * MB;

/// The sizes that decide whether a snapshot is due, in uncompressed bytes (`entries` is a count).
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub(super) struct Sizes {
    /// All databases now, and at the newest snapshot on the disk.
    pub(super) data: u64,
    pub(super) snapshot: u64,
    /// What was applied behind that snapshot.
    pub(super) log: u64,
    pub(super) entries: u64,
    /// The snapshot before it and the log between the two, as far as this process knows them.
    pub(super) older: u64,
    /// What a start may hold in memory beside the data.
    pub(super) allowance: u64,
}

impl Sizes {
    fn excess(&self) -> u64 {
        (self.snapshot + self.log).saturating_sub(self.data)
    }

    fn allowed_excess(&self) -> u64 {
        let base = match self.entries < FEW_ENTRIES {
            true => MOST_BASE,
            false => self.data.clamp(LEAST_BASE, MOST_BASE),
        };
        (self.data / 5 + base).min(self.allowance)
    }

    pub(super) fn is_due(&self) -> bool {
        let segment_is_full = self.log % SEGMENT >= SEGMENT - LAST_ROOM;
        let patience = if segment_is_full { 0 } else { SEGMENT };
        self.excess() >= self.allowed_excess().saturating_add(patience) || self.log >= self.snapshot.max(LEAST_GROWTH)
    }

    /// Returns true if a snapshot is worth taking to free disk space. That is the case if the last snapshot plus the log is much
    /// larger than the current databases. The directory keeps two snapshots, so it is also the case if the older one is much larger
    /// than the databases.
    pub(super) fn frees_disk(&self) -> bool {
        let has_halved = self.snapshot + self.log >= 2 * self.data + 2 * SEGMENT;
        let usual_older = self.data + self.data / 4 + self.data.min(MOST_BASE) + 2 * SEGMENT;
        has_halved || self.older > usual_older
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ENTRY: u64 = 4200;

    fn after_snapshot(data: u64) -> Sizes {
        Sizes {
            data,
            snapshot: data,
            allowance: u64::MAX,
            ..Sizes::default()
        }
    }

    #[test]
    fn small_writes_fill_whole_segments_and_cost_the_same_at_any_size() {
        for data in [0, MB, 10 * MB, 100 * MB, 1000 * MB, 10_000 * MB] {
            let mut sizes = after_snapshot(data);
            while !sizes.is_due() {
                sizes.log += ENTRY;
                sizes.entries += 1;
            }
            assert!(data / sizes.entries <= 5 * ENTRY, "{data}");
            assert!(sizes.log <= data / 5 + MOST_BASE + SEGMENT, "{data}");
            assert!(sizes.log % SEGMENT >= SEGMENT - LAST_ROOM, "{data}");
            let next = Sizes {
                older: data + sizes.log,
                ..after_snapshot(data)
            };
            assert!(!next.is_due() && !next.frees_disk(), "{data}");
        }
    }

    #[test]
    fn deleted_data_causes_two_snapshots() {
        for data in [0, 5 * MB, 400 * MB] {
            let before = 3 * data + 20 * MB;
            let deleted = Sizes {
                snapshot: before,
                ..after_snapshot(data)
            };
            let first = Sizes {
                older: before,
                ..after_snapshot(data)
            };
            let second = Sizes {
                older: data,
                ..after_snapshot(data)
            };
            assert!(
                deleted.frees_disk() && first.frees_disk() && !second.frees_disk(),
                "{data}"
            );
        }
    }
}
