//! Reads all pages from time to time, so that damage is found while other members still have good copies.

use std::time::{Duration, Instant};

use crate::store::{ScrubPosition, Store};

/// The default time between two passes, in memory mode and in file mode.
const IN_MEMORY: Duration = Duration::from_secs(60 * 60);
const IN_FILES: Duration = Duration::from_secs(24 * 60 * 60);

/// A pass reads 4 MiB at a time, and at most 40 MiB in a second.
const PAGES_PER_STEP: usize = 1024;
const BETWEEN_STEPS: Duration = Duration::from_millis(100);

pub(super) struct Scrub {
    interval: Duration,
    /// None: never.
    next: Option<Instant>,
    position: Option<ScrubPosition>,
}

impl Scrub {
    /// An `interval` of zero turns the scrub off.
    pub(super) fn new(interval: Option<Duration>, store: &Store) -> Self {
        let interval = interval.unwrap_or(if store.is_in_files() { IN_FILES } else { IN_MEMORY });
        Self {
            interval,
            next: Instant::now().checked_add(interval).filter(|_| !interval.is_zero()),
            position: None,
        }
    }

    /// Returns when it is due again.
    pub(super) fn run(&mut self, store: &Store) -> Option<Instant> {
        if self.next? <= Instant::now() {
            self.position = store.scrub(self.position.take(), PAGES_PER_STEP);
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
