//! Limits the time for which SELECTs run in the calls that submit them. The caller's event loop stands still meanwhile.

use std::collections::VecDeque;
use std::time::Duration;

use crate::statements::hash;

/// The time after which an attempt is abandoned, and a thread runs the statement.
pub(super) const LONGEST: Duration = Duration::from_millis(1);
/// The most time for all attempts between two polls.
const BETWEEN_POLLS: Duration = Duration::from_millis(2);
/// How often a text goes straight to a thread after its attempt was abandoned. Attempts then add 3 % to a slow statement.
const SKIPS: u8 = 32;
const MOST_SLOW_TEXTS: usize = 32;

/// The attempts of one queue.
#[derive(Default)]
pub(super) struct Budget {
    /// The time of the attempts since the last poll. A running attempt counts with `LONGEST`, because several threads may submit.
    spent: Duration,
    /// The hashes of texts without their literals, each with its remaining skips.
    slow: VecDeque<(u32, u8)>,
}

impl Budget {
    /// Returns true if `sql` gets an attempt, which the caller must `settle`.
    pub(super) fn allow(&mut self, sql: &str) -> bool {
        if self.spent + LONGEST > BETWEEN_POLLS || self.skips(sql) {
            return false;
        }
        self.spent += LONGEST;
        true
    }

    pub(super) fn settle(&mut self, sql: &str, took: Duration, is_answered: bool) {
        self.spent = self.spent.saturating_sub(LONGEST) + took;
        if took >= LONGEST && !is_answered {
            self.slow.truncate(MOST_SLOW_TEXTS - 1);
            self.slow.push_front((hash::kind(sql.as_bytes()), SKIPS));
        }
    }

    pub(super) fn note_poll(&mut self) {
        self.spent = Duration::ZERO;
    }

    fn skips(&mut self, sql: &str) -> bool {
        if self.slow.is_empty() {
            return false;
        }
        let key = hash::kind(sql.as_bytes());
        let Some((_, left)) = self.slow.iter_mut().find(|(it, _)| *it == key) else {
            return false;
        };
        *left -= 1;
        self.slow.retain(|(_, left)| *left > 0);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attempts_between_two_polls_stay_within_their_time() {
        for took in [1, 7, 400, 999, 1000].map(Duration::from_micros) {
            let mut budget = Budget::default();
            for _ in 0..2 {
                let mut spent = Duration::ZERO;
                while spent <= BETWEEN_POLLS && budget.allow("SELECT 1") {
                    budget.settle("SELECT 1", took, true);
                    spent += took;
                }
                assert!(spent > LONGEST && spent <= BETWEEN_POLLS, "{took:?}: {spent:?}");
                budget.note_poll();
            }
        }
        let mut shared = Budget::default();
        assert_eq!([(); 3].map(|()| shared.allow("SELECT 1")), [true, true, false]);
    }

    #[test]
    fn a_slow_text_gets_few_attempts_and_delays_no_other() {
        let (mut budget, mut attempts) = (Budget::default(), 0);
        for number in 0..330 {
            let slow = format!("SELECT count(*) FROM t WHERE a > {number}");
            if budget.allow(&slow) {
                budget.settle(&slow, LONGEST, false);
                attempts += 1;
            }
            budget.note_poll();
            assert!(budget.allow("SELECT a FROM t"));
            // An attempt that lacks a page fails early, and the next one may succeed.
            budget.settle("SELECT a FROM t", Duration::from_micros(5), false);
        }
        assert_eq!(attempts, 10);
    }
}
