//! Reads all pages from time to time, so that damage is found while other members still have good copies.

use std::time::{Duration, Instant, SystemTime};

use crate::store::{ScrubPosition, ScrubRecord, Store};

/// The default time between two scans of all pages for damage. `IN_MEMORY` applies to databases that are stored in memory, and
/// `IN_FILES` to those stored in files.
const IN_MEMORY: Duration = Duration::from_secs(60 * 60);
const IN_FILES: Duration = Duration::from_secs(24 * 60 * 60);

/// The number of pages (4 MiB) verified in one step. Together with the pause `BETWEEN_STEPS`, this limits a scan to 40 MiB per
/// second.
const PAGES_PER_STEP: usize = 1024;
const BETWEEN_STEPS: Duration = Duration::from_millis(100);

/// A scan that is due at a start leaves the disk to the first statements for this long.
const AFTER_START: Duration = Duration::from_secs(3);

fn unix_seconds() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

pub(super) struct Scrub {
    interval: Duration,
    /// When the next batch of pages is checked for damage. None if these periodic checks are off.
    next: Option<Instant>,
    position: Option<ScrubPosition>,
}

impl Scrub {
    /// Schedules the first scan of all pages for damage. `interval` is the time between scans: None selects the default, and zero
    /// turns the scans off.
    pub(super) fn new(interval: Option<Duration>, store: &Store) -> Self {
        let interval = interval.unwrap_or(if store.is_in_files() { IN_FILES } else { IN_MEMORY });
        // Memory mode has no record, because its start verifies all pages.
        let record = store.scrub_record().unwrap_or_else(|| {
            let record = ScrubRecord {
                time: unix_seconds(),
                position: None,
            };
            store.record_scrub(&record);
            record
        });
        // A record from the future counts as old, or a wrong clock could put the scan off for ever.
        let passed = unix_seconds()
            .checked_sub(record.time)
            .filter(|_| record.position.is_none());
        let left = interval.saturating_sub(passed.map_or(interval, Duration::from_secs));
        Self {
            interval,
            next: Instant::now()
                .checked_add(left.max(AFTER_START.min(interval)))
                .filter(|_| !interval.is_zero()),
            position: record.position,
        }
    }

    /// Verifies the next batch of pages if it is time to do so. Returns the time of the next batch, or None if the periodic scans
    /// for damage are off.
    pub(super) fn run(&mut self, store: &Store) -> Option<Instant> {
        if self.next? <= Instant::now() {
            self.position = store.scrub(self.position.take(), PAGES_PER_STEP);
            store.record_scrub(&ScrubRecord {
                time: unix_seconds(),
                position: self.position.clone(),
            });
            let pause = if self.position.is_some() {
                BETWEEN_STEPS
            } else {
                self.interval
            };
            self.next = Instant::now().checked_add(pause);
        }
        self.next
    }
}
