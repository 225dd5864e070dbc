//! Times and durations: reading them from file names, and writing them.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dqlitepy_base::timestamps::rfc3339;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Milliseconds since 1970 in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub u64);

impl Time {
    /// Reads the wall clock, rounded down to a millisecond.
    pub fn now() -> Self {
        Self(milliseconds(
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
        ))
    }

    /// The next millisecond.
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(milliseconds(duration)))
    }

    /// The duration from `earlier` to this time; zero if `earlier` is later.
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    fn from_rfc3339(text: &str) -> Option<Self> {
        let nanoseconds = OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
        u64::try_from(nanoseconds / 1_000_000).ok().map(Self)
    }

    /// The form for file names: "20260131T120000.000Z".
    pub fn compact(self) -> String {
        self.to_string().replace(['-', ':'], "")
    }

    pub fn from_compact(text: &str) -> Option<Self> {
        let (year, month, day_and_hour) = (text.get(..4)?, text.get(4..6)?, text.get(6..11)?);
        let (minute, second) = (text.get(11..13)?, text.get(13..)?);
        Self::from_rfc3339(&format!("{year}-{month}-{day_and_hour}:{minute}:{second}"))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&rfc3339(UNIX_EPOCH + Duration::from_millis(self.0)))
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Writes a duration in words, rounded: "3 minutes".
pub fn describe(duration: Duration) -> String {
    indicatif::HumanDuration(duration).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_written_and_read_back() {
        let time = Time(1_769_860_800_250);
        assert_eq!(time.to_string(), "2026-01-31T12:00:00.250Z");
        assert_eq!(Time::from_compact(&time.compact()), Some(time));
    }
}
