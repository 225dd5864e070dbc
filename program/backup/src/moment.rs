//! A reading of two clocks: the wall clock, which labels states for `--time`, and a monotonic one, which measures durations.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use crate::clock::Time;

/// If the two clocks disagree about an interval by more than this, the wall clock was set.
const JUMP_MS: i64 = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// Milliseconds of the monotonic clock. They mean nothing to another process.
    pub steady: i64,
    pub wall: Time,
}

#[cfg(test)]
thread_local! {
    /// What `Moment::now` returns on this thread instead of reading the system's clocks.
    pub static SIMULATED: std::cell::Cell<Option<Moment>> = const { std::cell::Cell::new(None) };
}

impl Moment {
    pub fn now() -> Self {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        #[cfg(test)]
        if let Some(moment) = SIMULATED.get() {
            return moment;
        }
        Self {
            steady: START.elapsed().as_millis() as i64,
            wall: Time::now(),
        }
    }

    /// The time that has passed between `earlier` and this moment; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(u64::try_from(self.steady - earlier.steady).unwrap_or(0))
    }

    pub fn elapsed(self) -> Duration {
        Self::now().since(self)
    }

    pub fn minus(self, duration: Duration) -> Self {
        Self {
            steady: self.steady - duration.as_millis().min(1 << 60) as i64,
            wall: self.wall.minus(duration),
        }
    }

    pub fn is_before(self, other: Self) -> bool {
        self.steady < other.steady
    }

    /// Whether the wall clock was set between the two moments.
    pub fn has_jump_to(self, other: Self) -> bool {
        let wall = other.wall.0 as i64 - self.wall.0 as i64;
        (wall - (other.steady - self.steady)).abs() > JUMP_MS
    }

    /// This moment, with the time that the wall clock would have shown if it had been set as it is at `later`.
    pub fn by_clock_of(self, later: Self) -> Self {
        if self.has_jump_to(later) {
            later.minus(later.since(self))
        } else {
            self
        }
    }
}
