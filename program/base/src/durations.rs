//! Reads and writes durations such as "1h 30m".
//!
//! The lengths of the units are fixed: configuration files hold such texts, and hosts compare the written form with each other.

use std::time::Duration;

const SECOND: u128 = 1_000_000_000;
const DAY: u128 = 86_400 * SECOND;

/// Each unit's length in nanoseconds, and its names. `format` writes the first name.
const UNITS: [(u128, &[&str]); 10] = [
    (DAY * 36_525 / 100, &["year", "years", "yr", "yrs", "y"]),
    (DAY * 3044 / 100, &["month", "months", "M"]),
    (WEEK, &["week", "weeks", "wk", "wks", "w"]),
    (DAY, &["day", "days", "d"]),
    (3600 * SECOND, &["h", "hour", "hours", "hr", "hrs"]),
    (60 * SECOND, &["m", "minute", "minutes", "min", "mins"]),
    (SECOND, &["s", "second", "seconds", "sec", "secs"]),
    (1_000_000, &["ms", "msec", "millis"]),
    (1000, &["us", "usec", "µs"]),
    (1, &["ns", "nsec", "nanos"]),
];
const WEEK: u128 = 7 * DAY;

/// Returns the sum of numbers with their units, as in "1h 30m" or "1.5 hours". Only "0" needs no unit.
pub fn parse(text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let (mut rest, mut sum) = (text.trim(), 0_u128);
    loop {
        let (number, from_unit) = rest.split_at(rest.find(char::is_alphabetic)?);
        let (unit, others) =
            from_unit.split_at(from_unit.find(|c: char| !c.is_alphabetic()).unwrap_or(from_unit.len()));
        let (length, _) = UNITS.iter().find(|(_, names)| names.contains(&unit))?;
        sum = sum.checked_add(multiply(number.trim(), *length)?)?;
        if others.is_empty() {
            return Some(Duration::new(
                (sum / SECOND).try_into().ok()?,
                (sum % SECOND).try_into().ok()?,
            ));
        }
        rest = others;
    }
}

/// Multiplies `length` by a decimal number. Returns None unless the product is whole.
fn multiply(number: &str, length: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(length)?;
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    scaled.is_multiple_of(scale).then_some(scaled / scale)
}

/// Writes a duration exactly, in the largest units apart from weeks: "7days 12h".
pub fn format(duration: Duration) -> String {
    let (mut rest, mut parts) = (duration.as_nanos(), Vec::new());
    for (length, names) in UNITS.into_iter().filter(|(length, _)| *length != WEEK) {
        let count = rest / length;
        rest %= length;
        if count > 0 {
            let plural = if count > 1 && length >= DAY { "s" } else { "" };
            parts.push(format!("{count}{}{plural}", names[0]));
        }
    }
    if parts.is_empty() {
        "0s".to_owned()
    } else {
        parts.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_text_has_its_length_and_the_form_that_other_hosts_compare() {
        for (text, milliseconds, written) in [
            ("0", 0, "0s"),
            ("250ms", 250, "250ms"),
            ("1.5 s", 1500, "1s 500ms"),
            (" 30m1h ", 5_400_000, "1h 30m"),
            ("1.25hours", 4_500_000, "1h 15m"),
            ("24h", 86_400_000, "1day"),
            ("1w", 604_800_000, "7days"),
            ("31d", 2_678_400_000, "1month 13h 26m 24s"),
            ("2 months", 5_260_032_000, "2months"),
            ("1y 1000us", 31_557_600_001, "1year 1ms"),
        ] {
            let duration = Duration::from_millis(milliseconds);
            assert_eq!(
                (parse(text), parse(written)),
                (Some(duration), Some(duration)),
                "{text}"
            );
            assert_eq!(format(duration), written);
        }
        assert_eq!(parse(&format(Duration::MAX)), Some(Duration::MAX));
    }

    #[test]
    fn unclear_and_excessive_texts_are_refused() {
        let excessive = format!("{}y", "9".repeat(30));
        for wrong in [
            "", "7", "h", "1h 30", "1 30m", "-1s", "+1s", "1.s", ".5s", "1,5h", "1.2.3s", "0.5ns", "1é", &excessive,
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
