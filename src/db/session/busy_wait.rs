//! Waits for another session's transaction to end.

use std::time::{Duration, Instant};

use crate::fork;

/// The pause before the first retry. Later pauses double up to `LONGEST`.
const FIRST: Duration = Duration::from_millis(1);
const LONGEST: Duration = Duration::from_millis(100);

/// Exponential backoff for a statement that found the database locked.
pub(super) struct BusyWait {
    pub(super) began: Instant,
    until: Instant,
    pause: Duration,
}

impl BusyWait {
    /// Begins to wait for a locked database. The wait ends after the busy timeout `busy` or at `deadline`, whichever is earlier.
    pub(crate) fn new(busy: Duration, deadline: Instant) -> Self {
        let began = Instant::now();
        Self {
            began,
            until: deadline.min(began + busy),
            pause: FIRST,
        }
    }

    /// Returns the pause before the next attempt, or None if the time is up. The pause doubles each time. Random jitter shortens
    /// it by up to half, so that waiting sessions do not retry together.
    pub(crate) fn next(&mut self) -> Option<Duration> {
        let random = fork::random() as u32;
        let half = self.pause / 2;
        let pause = half + half.mul_f64(f64::from(random) / f64::from(u32::MAX));
        self.pause = (self.pause * 2).min(LONGEST);
        (Instant::now() + pause < self.until).then_some(pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_and_end() {
        let now = Instant::now();
        assert_eq!(BusyWait::new(Duration::ZERO, now + LONGEST).next(), None);
        assert_eq!(BusyWait::new(LONGEST, now).next(), None);
        let mut patience = BusyWait::new(LONGEST * 100, now + LONGEST * 100);
        let pauses: Vec<Duration> = (0..12).map(|_| patience.next().unwrap()).collect();
        assert!(pauses[0] <= FIRST && pauses[0] >= FIRST / 2);
        assert!(pauses.iter().all(|pause| *pause <= LONGEST));
        assert!(pauses[11] >= LONGEST / 2);
    }
}
