//! Writes readings of the wall clock for logs, messages and file names.

use std::time::{SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;

/// Writes a time as RFC 3339 in UTC: "2026-01-31T12:00:00.250Z". A time before 1970 or after 9999 appears as the start of 1970.
pub fn rfc3339(time: SystemTime) -> String {
    let since_1970 = time
        .duration_since(UNIX_EPOCH)
        .ok()
        .and_then(|since| since.try_into().ok());
    let time = since_1970.and_then(|since| OffsetDateTime::UNIX_EPOCH.checked_add(since));
    let time = time.unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let (hour, minute, second, millisecond) = time.to_hms_milli();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{millisecond:03}Z", time.date())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn any_time_of_a_file_can_be_written() {
        let (known, far) = (Duration::from_millis(1_769_860_800_250), Duration::from_secs(1 << 40));
        assert_eq!(rfc3339(UNIX_EPOCH + known), "2026-01-31T12:00:00.250Z");
        for time in [UNIX_EPOCH - known, UNIX_EPOCH + far] {
            assert_eq!(rfc3339(time), "1970-01-01T00:00:00.000Z");
        }
    }
}
