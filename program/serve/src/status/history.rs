//! Keeps the newest metrics of the page's own node, and its failures of the last minutes.

use std::time::{Duration, Instant};

use super::figures::Figures;

pub(super) const KEPT: Duration = Duration::from_secs(15 * 60);

#[derive(Default)]
pub(super) struct History {
    /// The newest reading, and its time.
    pub(super) figures: Figures,
    read: Option<Instant>,
    /// The times of the last readings at which these counters had grown.
    memory_refusal: Option<Instant>,
    snapshot_failure: Option<Instant>,
}

impl History {
    pub(super) fn is_older_than(&self, age: Duration) -> bool {
        self.read.is_none_or(|read| read.elapsed() >= age)
    }

    pub(super) fn add(&mut self, figures: Figures) {
        let now = Instant::now();
        for (name, time) in [
            ("memory_refusals_total", &mut self.memory_refusal),
            ("snapshot_failures_total", &mut self.snapshot_failure),
        ] {
            // A counter that the last reading lacks counts as 0, because the node may have started between the readings.
            if figures.value(name) > Some(self.figures.value(name).unwrap_or(0.0)) {
                *time = Some(now);
            }
        }
        (self.figures, self.read) = (figures, Some(now));
    }

    pub(super) fn has_memory_refusal(&self) -> bool {
        self.memory_refusal.is_some_and(|time| time.elapsed() < KEPT)
    }

    pub(super) fn has_snapshot_failure(&self) -> bool {
        self.snapshot_failure.is_some_and(|time| time.elapsed() < KEPT)
    }
}
