//! Decides when and where a program that has failed starts again.

use std::time::Duration;

const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);
/// A program that has worked for this time starts the count of its failures anew.
const STABLE: Duration = Duration::from_secs(60);
const ATTEMPTS: u32 = 3;

#[derive(Default)]
pub struct Restarts {
    failures: u32,
}

pub struct Restart {
    pub pause: Duration,
    /// The host releases the lease before the pause, so that another one can try.
    pub yields: bool,
}

impl Restarts {
    pub fn after_failure(&mut self, worked_for: Duration) -> Restart {
        let earlier = if worked_for >= STABLE { 0 } else { self.failures };
        self.failures = earlier.saturating_add(1);
        Restart {
            pause: (FIRST_PAUSE * 2_u32.saturating_pow(earlier)).min(LONGEST_PAUSE),
            yields: self.failures >= ATTEMPTS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_until_the_program_is_stable() {
        let mut restarts = Restarts::default();
        let mut fail = |worked_for| {
            let restart = restarts.after_failure(worked_for);
            (restart.pause.as_millis(), restart.yields)
        };
        let all = [Duration::ZERO; 99].map(&mut fail);
        assert_eq!(all[..3], [(500, false), (1000, false), (2000, true)]);
        assert_eq!((all[98], fail(STABLE)), ((30_000, true), (500, false)));
    }
}
