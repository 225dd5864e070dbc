//! Counts and logs the failed attempts to deliver a step, and pauses between them.

use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};

use super::metrics::Metrics;

const FIRST_PAUSE: Duration = Duration::from_millis(250);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// One wrong answer must not stop the delivery for good.
const LONGEST_REQUESTED_PAUSE: Duration = Duration::from_secs(3600);
/// How often `--once` tries without progress.
const ATTEMPTS_ONCE: u32 = 4;

pub(super) struct Retries<'a> {
    step: u64,
    gives_up: bool,
    metrics: &'a Metrics,
    failures: u32,
}

impl<'a> Retries<'a> {
    pub(super) fn new(step: u64, gives_up: bool, metrics: &'a Metrics) -> Self {
        Self {
            step,
            gives_up,
            metrics,
            failures: 0,
        }
    }

    pub(super) fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns when the next attempt is due, or fails if there is none. `requested` is the pause that the consumer asks for.
    pub(super) fn wait(&mut self, problem: String, requested: Option<Duration>) -> Result<()> {
        self.metrics.count_failed_delivery();
        let pause = LONGEST_PAUSE.min(FIRST_PAUSE * 2_u32.saturating_pow(self.failures));
        let pause = requested.unwrap_or_default().clamp(pause, LONGEST_REQUESTED_PAUSE);
        self.failures = self.failures.saturating_add(1);
        if self.gives_up && self.failures == ATTEMPTS_ONCE {
            return Err(Failure::new(problem));
        }
        log::warn!("step {} was not delivered: {problem}; retrying in {pause:?}", self.step);
        thread::sleep(pause);
        Ok(())
    }
}
