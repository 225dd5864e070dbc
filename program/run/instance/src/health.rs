//! Judges one start of the program by the results of its checks.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// No check has passed yet. The program may be migrating its databases.
    Starting,
    Passing,
    Failing,
}

#[derive(Default)]
pub struct Health {
    /// The times of the first and the last check that passed.
    passed: Option<(Duration, Duration)>,
    /// The times of the first and the last check that have failed since then.
    failed: Option<(Duration, Duration)>,
}

impl Health {
    pub fn record(&mut self, has_passed: bool, now: Duration) {
        let extended = |span: Option<(Duration, _)>| Some((span.map_or(now, |(first, _)| first), now));
        if has_passed {
            (self.passed, self.failed) = (extended(self.passed), None);
        } else if self.passed.is_some() {
            self.failed = extended(self.failed);
        }
    }

    /// Counts the failures from now on, because the program has had to wait for the cluster.
    pub fn excuse(&mut self, now: Duration) {
        self.failed = self.failed.map(|_| (now, now));
    }

    pub fn condition(&self) -> Condition {
        match (self.passed, self.failed) {
            (None, _) => Condition::Starting,
            (_, None) => Condition::Passing,
            _ => Condition::Failing,
        }
    }

    pub fn has_failed_for(&self, limit: Duration) -> bool {
        self.failed
            .is_some_and(|(first, last)| last.saturating_sub(first) >= limit)
    }

    pub fn worked_for(&self, now: Duration) -> Duration {
        let end = |last| if self.failed.is_some() { last } else { now };
        self.passed
            .map_or(Duration::ZERO, |(first, last)| end(last).saturating_sub(first))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unbroken_failures_after_a_success_count() {
        let (mut health, seconds) = (Health::default(), Duration::from_secs);
        for (at, has_passed) in [
            (0, false),
            (90, false),
            (91, true),
            (92, false),
            (93, true),
            (94, false),
            (98, false),
        ] {
            health.record(has_passed, seconds(at));
            assert!(!health.has_failed_for(seconds(5)));
        }
        health.record(false, seconds(99));
        assert!(health.has_failed_for(seconds(5)));
        health.excuse(seconds(99));
        assert!(!health.has_failed_for(seconds(5)));
        assert_eq!(
            (health.condition(), health.worked_for(seconds(200))),
            (Condition::Failing, seconds(2))
        );
    }
}
