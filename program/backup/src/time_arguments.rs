//! Reads the times and durations that users write in options.

use std::time::Duration;

use crate::clock::Time;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const WEEKDAYS: [&str; 7] = ["MON", "TUE", "WED", "THU", "FRI", "SAT", "SUN"];
const MONTHS: [&str; 12] = [
    "JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC",
];
const FORMS: &str = "write a time with its zone, such as 2026-01-31T12:00:00Z, or as `date -u` or `date -R` print it";

/// Reads a duration such as "90s", "10 minutes" or "1h 30m".
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    // The crate reads "5M" as five months, which is more likely a mistyped "5m".
    let duration = humantime::parse_duration(text.trim())
        .ok()
        .filter(|_| !text.contains('M'));
    duration
        .filter(|duration| duration.as_secs() > 0)
        .ok_or_else(|| "write at least one second, as a number and a unit, such as 30s, 10m, 6h or 7d".to_owned())
}

/// Reads a date with its time and zone, or a duration followed by "ago".
pub fn parse_time(text: &str) -> Result<Time, String> {
    match text.trim().strip_suffix("ago") {
        Some(duration) => Ok(Time::now().minus(parse_duration(duration)?)),
        None => parse_date(text).map_err(|advice| format!("{advice}; or write \"10 minutes ago\"")),
    }
}

/// Reads a date with its time and zone: RFC 3339, the forms of logs, or the output of `date -u` or `date -R` in English.
pub fn parse_date(text: &str) -> Result<Time, String> {
    let date = match OffsetDateTime::parse(text.trim(), &Rfc3339) {
        Ok(date) => date,
        Err(_) => Fields::read(&spelled_out(&text.trim().to_ascii_uppercase()))?
            .date()
            .ok_or(FORMS)?,
    };
    let milliseconds = u64::try_from(date.unix_timestamp_nanos() / 1_000_000);
    milliseconds.map(Time).map_err(|_| "the time is before 1970".to_owned())
}

/// Splits the compact words of logs, such as "2026-01-31T12:00:00,5+0100" and "[31/JAN/2026:12:00:00", into those of `date`.
fn spelled_out(text: &str) -> String {
    let date = |word: &str| {
        let (date, rest) = word.split_at_checked(if word.get(2..3)? == "/" { 11 } else { 10 })?;
        let words = match date.split(['-', '/']).collect::<Vec<_>>()[..] {
            [day, month, year] if MONTHS.contains(&month) => [year, month, day],
            [year, month, day] if year.len() == 4 => {
                [year, *MONTHS.get(month.parse::<usize>().ok()?.checked_sub(1)?)?, day]
            }
            _ => return None,
        };
        Some((words.join(" "), rest.trim_start_matches(['T', ':']).to_owned()))
    };
    let split = |word: &str| {
        let (date, rest) = date(word).unwrap_or_else(|| (String::new(), word.to_owned()));
        if !rest.contains(':') {
            return format!("{date} {rest} ");
        }
        let (clock, zone) = rest.split_at(rest.find(['+', '-', 'Z']).unwrap_or(rest.len()));
        format!("{date} {} {zone} ", clock.trim_end_matches(',').replace(',', "."))
    };
    text.trim_matches(['[', ']']).split(' ').map(split).collect()
}

/// The words of a date. Their order differs between locales, so each one is recognised by its form.
#[derive(Default)]
struct Fields {
    weekday: Option<String>,
    year: Option<String>,
    month: Option<String>,
    day: Option<String>,
    clock: Option<String>,
    /// "AM" or "PM".
    half: Option<String>,
    /// In the form of RFC 3339.
    offset: Option<String>,
}

impl Fields {
    fn read(text: &str) -> Result<Self, String> {
        let mut fields = Self::default();
        for word in text.split([' ', ',']).filter(|word| !word.is_empty()) {
            let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
            let month = MONTHS.iter().position(|month| *month == word);
            let (field, value) = match (word, month, word.len()) {
                (_, Some(index), _) => (&mut fields.month, format!("{:02}", index + 1)),
                ("AM" | "PM", ..) => (&mut fields.half, word.to_owned()),
                ("UTC" | "GMT" | "Z", ..) => (&mut fields.offset, "Z".to_owned()),
                _ if WEEKDAYS.contains(&word) => (&mut fields.weekday, word.to_owned()),
                _ if word.starts_with(['+', '-']) && word.is_ascii() => {
                    let digits = format!("{:0<5}", word.replace(':', ""));
                    let is_complete = matches!(word.len(), 3 | 5 | 6);
                    let offset = is_complete.then(|| format!("{}:{}", &digits[..3], &digits[3..]));
                    (&mut fields.offset, offset.ok_or(FORMS)?)
                }
                (.., 4) if is_number(word) => (&mut fields.year, word.to_owned()),
                (.., 1 | 2) if is_number(word) => (&mut fields.day, format!("{word:0>2}")),
                _ if word.contains(':') => (&mut fields.clock, word.to_owned()),
                // CST, IST and BST each stand for several zones.
                (.., 3..=5) if word.ends_with('T') && word.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
                    return Err(format!(
                        "names of zones such as {word} are ambiguous: write UTC or an offset such as +0100, as `date -R` does"
                    ));
                }
                _ => return Err(FORMS.to_owned()),
            };
            if field.replace(value).is_some() {
                return Err(FORMS.to_owned());
            }
        }
        Ok(fields)
    }

    /// Returns None if a field is missing or out of range, or if the weekday contradicts the date.
    fn date(self) -> Option<OffsetDateTime> {
        let (hour, rest) = self.clock.as_deref()?.split_once(':')?;
        let hour = match (hour.parse::<u8>().ok()?, self.half.as_deref()) {
            (hour, None) => hour,
            (hour @ 1..=12, Some(half)) => hour % 12 + if half == "PM" { 12 } else { 0 },
            _ => return None,
        };
        let (year, month, day, offset) = (self.year?, self.month?, self.day?, self.offset?);
        let date = OffsetDateTime::parse(&format!("{year}-{month}-{day}T{hour:02}:{rest}{offset}"), &Rfc3339).ok()?;
        let weekday = WEEKDAYS.get(usize::from(date.weekday().number_days_from_monday()))?;
        self.weekday.is_none_or(|named| named == *weekday).then_some(date)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_with_their_zone() {
        for text in [
            "2026-01-31T13:00:00.0009+01:00",
            "2026-01-31 12:00:00+00:00",
            "Sat, 31 Jan 2026 06:30:00 -0530",
            "Sat Jan 31 12:00:00 UTC 2026",
            "2026-01-31 12:00:00 UTC",
            "Sat 2026-01-31 12:00:00 UTC",
            "2026-01-31T13:00:00+0100",
            "2026-01-31 11:00:00,000 -01:00",
            "2026/01/31 13:00:00+01",
            "[31/Jan/2026:13:00:00 +0100]",
            "Sat Jan 31 12:00:00 PM UTC 2026",
            "Sat 31 Jan 2026 12:00:00 AM -12",
            "Sun Feb  1 01:00:00 +13 2026",
        ] {
            assert_eq!(parse_time(text), Ok(Time(1_769_860_800_000)), "{text}");
        }
        for wrong in [
            "2026-01-31T12:00:00",
            "Sat Jan 31 12:00:00 2026",
            "Fri Jan 31 12:00:00 UTC 2026",
            "Sat Jan 31 13:00:00 PM UTC 2026",
            "Sat Jan 31 12:00:00 UTC +0100 2026",
            "Sat Jan 31 12:00:00 +1 2026",
            "Sat, 31 Jan 2026 12:00:00 CST",
            "10 minutes",
            "ago",
            "2026-01-31 12:00:00",
            "01/02/2026 12:00:00 UTC",
            "2026-13-01 12:00:00 UTC",
            "-1 s ago",
            "1969-01-01T00:00:00Z",
            "+é",
        ] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn durations_keep_the_meaning_that_they_have_in_release_0_2() {
        for (units, seconds) in [
            ("s sec second seconds", 1),
            ("m min minute minutes", 60),
            ("h hour hours", 3600),
            ("d day days", 86_400),
            ("w week weeks", 604_800),
        ] {
            for unit in units.split(' ') {
                for text in [
                    format!("2{unit}"),
                    format!(" 1 {unit} 01{unit} "),
                    format!("1{unit}1{unit}"),
                ] {
                    assert_eq!(parse_duration(&text), Ok(Duration::from_secs(2 * seconds)), "{text}");
                }
            }
        }
        for wrong in ["", "0", "7", "0s", "5ms", "h", "1M", "9999999999999999w"] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }
}
