//! Times and durations: reading them from arguments and file names, and writing them.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Milliseconds since 1970 in UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Time(pub(super) u64);

impl Time {
    /// Rounded down.
    pub(super) fn now() -> Self {
        Self(milliseconds(
            SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
        ))
    }

    /// The next millisecond.
    pub(super) fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    pub(super) fn minus(self, duration: Duration) -> Self {
        Self(self.0.saturating_sub(milliseconds(duration)))
    }

    /// Zero if `earlier` is later.
    pub(super) fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }

    /// Reads RFC 3339, or a duration followed by "ago".
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let time = match text.trim().strip_suffix("ago") {
            Some(duration) => parse_duration(duration).ok().map(|ago| Self::now().minus(ago)),
            None => Self::from_rfc3339(text.trim()),
        };
        time.ok_or_else(|| "write a time with its zone, such as 2026-01-31T12:00:00Z, or \"10 minutes ago\"".to_owned())
    }

    fn from_rfc3339(text: &str) -> Option<Self> {
        let nanoseconds = OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos();
        u64::try_from(nanoseconds / 1_000_000).ok().map(Self)
    }

    /// The form for file names: "20260131T120000.000Z".
    pub(super) fn compact(self) -> String {
        self.to_string().replace(['-', ':'], "")
    }

    pub(super) fn from_compact(text: &str) -> Option<Self> {
        let (year, month, day_and_hour) = (text.get(..4)?, text.get(4..6)?, text.get(6..11)?);
        let (minute, second) = (text.get(11..13)?, text.get(13..)?);
        Self::from_rfc3339(&format!("{year}-{month}-{day_and_hour}:{minute}:{second}"))
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = OffsetDateTime::from_unix_timestamp_nanos(i128::from(self.0) * 1_000_000);
        let time = time.unwrap_or(OffsetDateTime::UNIX_EPOCH);
        let (hour, minute, second, millisecond) = time.to_hms_milli();
        write!(f, "{}T{hour:02}:{minute:02}:{second:02}.{millisecond:03}Z", time.date())
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Reads "90s", "10 minutes" or "1h 30m".
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    match seconds(text.trim()) {
        Some(seconds) if seconds > 0 => Ok(Duration::from_secs(seconds)),
        _ => Err("write a whole number above 0 and a unit, such as 30s, 10m, 6h or 7d".to_owned()),
    }
}

fn seconds(mut text: &str) -> Option<u64> {
    let mut total: u64 = 0;
    while !text.is_empty() {
        let (number, rest) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
        let (unit, rest) = rest.split_at(rest.find(|c: char| c.is_ascii_digit()).unwrap_or(rest.len()));
        let unit = match unit.trim() {
            "s" | "sec" | "second" | "seconds" => 1,
            "m" | "min" | "minute" | "minutes" => 60,
            "h" | "hour" | "hours" => 3600,
            "d" | "day" | "days" => 86_400,
            "w" | "week" | "weeks" => 604_800,
            _ => return None,
        };
        total = total.checked_add(number.parse::<u64>().ok()?.checked_mul(unit)?)?;
        text = rest;
    }
    Some(total)
}

/// A duration for people: "3 minutes".
pub(super) fn describe(duration: Duration) -> String {
    indicatif::HumanDuration(duration).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_with_their_zone() {
        let time = Time(1_769_860_800_250);
        assert_eq!(Time::parse("2026-01-31T13:00:00.2509+01:00"), Ok(time));
        assert_eq!(time.to_string(), "2026-01-31T12:00:00.250Z");
        assert_eq!(Time::from_compact(&time.compact()), Some(time));
        for wrong in [
            "2026-01-31T12:00:00",
            "10 minutes",
            "ago",
            "-1 s ago",
            "1969-01-01T00:00:00Z",
            "é",
        ] {
            assert!(Time::parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn durations_need_a_unit() {
        assert_eq!(parse_duration("1h 30 minutes"), Ok(Duration::from_secs(5400)));
        for wrong in [
            "",
            "7",
            "0s",
            "1.5h",
            "h",
            "1M",
            "99999999999999999999d",
            "9999999999999999w",
        ] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }
}
