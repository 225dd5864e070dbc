//! Judges one start of the program by the results of its checks.

use std::mem::replace;
use std::time::Duration;

/// A shorter wait for the cluster is ordinary work, and explains no failed check.
const LONG_WAIT: Duration = Duration::from_secs(2);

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
    /// How much of that time the cluster has held the program up, and until when.
    excused: (Duration, Duration),
    /// The cluster was still holding the program up at the last call of `excuse`.
    was_held: bool,
    /// A whole check has been excused without proof.
    has_guessed: bool,
}

impl Health {
    pub fn record(&mut self, has_passed: bool, now: Duration) {
        let extended = |span: Option<(Duration, _)>| Some((span.map_or(now, |(first, _)| first), now));
        if has_passed {
            (self.passed, self.failed) = (extended(self.passed), None);
        } else if self.passed.is_some() {
            if self.failed.is_none() {
                (self.excused, self.was_held, self.has_guessed) = ((Duration::ZERO, now), false, false);
            }
            self.failed = extended(self.failed);
        }
    }

    /// Subtracts a wait for the cluster that has lasted for `held` until `now`. No moment counts twice.
    pub fn excuse(&mut self, held: Duration, now: Duration) {
        let (sum, until) = self.excused;
        let (since, is_held) = (now.saturating_sub(until), held >= LONG_WAIT);
        let has_ended = replace(&mut self.was_held, is_held) && !(is_held && held >= since);
        // The wait seen last time has ended, perhaps only at the end of this check, so the whole check is excused. Only one check
        // gets this benefit, or other processes' waits would protect a hung program.
        if has_ended && !replace(&mut self.has_guessed, true) {
            self.excused = (sum + since, now);
        } else if is_held {
            self.excused = (sum + held.min(since), now);
        }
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
            .is_some_and(|(first, last)| last.saturating_sub(first + self.excused.0) >= limit)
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
    fn only_the_time_of_long_waits_is_subtracted() {
        let restart = |held_ms: fn(u64) -> u64| {
            let mut health = Health::default();
            health.record(true, Duration::ZERO);
            (0..99).find(|&at| {
                health.record(false, Duration::from_secs(at));
                health.excuse(Duration::from_millis(held_ms(at)), Duration::from_secs(at));
                health.has_failed_for(Duration::from_secs(5))
            })
        };
        assert_eq!(restart(|_| 900), Some(5));
        assert_eq!(
            restart(|at| if (2..=22).contains(&at) { (at - 2) * 1000 } else { 0 }),
            Some(26)
        );
        assert_eq!(restart(|at| at * 1000), None);
    }

    #[test]
    fn a_wait_that_ends_just_after_a_check_excuses_it() {
        let (mut health, seconds) = (Health::default(), Duration::from_secs);
        health.record(true, seconds(0));
        for (at, held, has_failed) in [(6, 5, false), (12, 0, false), (18, 0, true)] {
            health.record(false, seconds(at));
            health.excuse(seconds(held), seconds(at));
            assert_eq!(health.has_failed_for(seconds(3)), has_failed);
        }
    }

    #[test]
    fn a_series_of_other_waits_does_not_protect_a_hung_program() {
        let (mut health, seconds) = (Health::default(), Duration::from_secs);
        health.record(true, seconds(0));
        let restart = (0..999).step_by(6).find(|&at| {
            health.record(false, seconds(at));
            health.excuse(Duration::from_millis(2500), seconds(at));
            health.has_failed_for(seconds(30))
        });
        assert_eq!(restart, Some(60));
    }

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
        health.excuse(seconds(2), seconds(99));
        assert!(!health.has_failed_for(seconds(5)));
        assert_eq!(
            (health.condition(), health.worked_for(seconds(200))),
            (Condition::Failing, seconds(2))
        );
    }
}
