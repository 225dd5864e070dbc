//! Reads the times and durations that users write in options.

use std::time::Duration;

use crate::clock::Time;
use dqlitepy_base::durations;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const WEEKDAYS: &str = "MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY";
const MONTHS: &str = "JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
const FORMS: &str = "write a time with its zone, such as 2026-01-31T12:00:00Z, or as `date -u` or `date -R` print it";

/// Rewrites a duration such as "an Hour and 5 Minutes" for `durations::parse`. A lone "M" stays, because it is not "m" there.
pub fn plain_duration(text: &str) -> String {
    if text.split(|c: char| !c.is_ascii_alphabetic()).any(|unit| unit == "M") {
        return text.to_owned();
    }
    let text = text.to_ascii_lowercase();
    let words = text
        .split_whitespace()
        .filter(|word| *word != "and")
        .map(|word| match word {
            "a" | "an" | "one" => "1",
            _ => word
                .strip_suffix(',')
                .filter(|it| it.ends_with(char::is_alphabetic))
                .unwrap_or(word),
        });
    words.collect::<Vec<_>>().join(" ")
}

/// Reads a duration such as "90s", "10 minutes" or "1h 30m".
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let text = plain_duration(text);
    // "5M" would be five months, but is more likely a mistyped "5m".
    let duration = durations::parse(&text).filter(|_| !text.contains('M'));
    duration
        .filter(|duration| duration.as_secs() > 0)
        .ok_or_else(|| "write at least one second, as a number and a unit, such as 30s, 10m, 6h or 7d".to_owned())
}

/// Reads what `parse_date` does, and times that depend on the present: "now", "10 minutes ago" and "yesterday 12:00 UTC".
pub fn parse_time(text: &str) -> Result<Time, String> {
    let plain = plain_duration(text);
    match plain.trim().strip_suffix("ago") {
        Some(duration) => Ok(Time::now().minus(parse_duration(duration)?)),
        None if plain == "now" => Ok(Time::now()),
        None => read_date(text, Some(Time::now())).map_err(|advice| format!("{advice}; or write \"10 minutes ago\"")),
    }
}

/// Reads a date with its time and zone: RFC 3339, the forms of logs, or the output of `date -u` or `date -R` in English.
pub fn parse_date(text: &str) -> Result<Time, String> {
    read_date(text, None)
}

fn read_date(text: &str, now: Option<Time>) -> Result<Time, String> {
    let text = text.trim();
    let date = match text.strip_prefix('@') {
        Some(seconds) => seconds
            .parse()
            .ok()
            .and_then(|it| OffsetDateTime::from_unix_timestamp(it).ok()),
        None => match OffsetDateTime::parse(text, &Rfc3339) {
            Ok(date) => Some(date),
            Err(_) => Fields::read(&spelled_out(&text.to_ascii_uppercase()))?.date(now),
        },
    };
    let milliseconds = u64::try_from(date.ok_or(FORMS)?.unix_timestamp_nanos() / 1_000_000);
    milliseconds.map(Time).map_err(|_| "the time is before 1970".to_owned())
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Returns the position of a name that is written in full, or with at least three letters.
fn position(names: &str, word: &str) -> Option<usize> {
    names
        .split(' ')
        .position(|name| word.len() >= 3 && name.starts_with(word))
}

/// Splits the compact words of logs, such as "2026-01-31T12:00:00,5+0100" and "[31/JAN/2026:12:00:00", into those of `date`.
fn spelled_out(text: &str) -> String {
    let date = |word: &str| {
        let [first, month, rest] = word.splitn(3, ['-', '/', '.']).collect::<Vec<_>>()[..] else {
            return None;
        };
        let (last, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len()));
        // The order of 01/02/2026 depends on the country.
        let is_clear = first.len() == 4 || word[first.len()..].starts_with('.');
        let number = || month.parse::<usize>().ok()?.checked_sub(1).filter(|_| is_clear);
        let month = MONTHS.split(' ').nth(position(MONTHS, month).or_else(number)?)?;
        is_number(first).then(|| {
            (
                format!("{first} {month} {last}"),
                rest.trim_start_matches(['T', ':', '_']).to_owned(),
            )
        })
    };
    let split = |word: &str| {
        let word = with_separators(word).unwrap_or_else(|| word.to_owned());
        let (date, rest) = date(&word).unwrap_or((String::new(), word));
        if !rest.contains(':') {
            return format!("{date} {rest} ");
        }
        let end = rest.find(|c: char| c.is_ascii_alphabetic() || "+-".contains(c));
        let (clock, zone) = rest.split_at(end.unwrap_or(rest.len()));
        format!("{date} {} {zone} ", clock.trim_end_matches(',').replace(',', "."))
    };
    text.trim_matches(['[', ']']).split_whitespace().map(split).collect()
}

/// Expands "20260131T120000Z", as in the names of a store's files.
fn with_separators(word: &str) -> Option<String> {
    let (day, clock) = word.split_once('T')?;
    (day.len() == 8 && is_number(day) && is_number(clock.get(..6)?)).then(|| {
        format!(
            "{}-{}-{}T{}:{}:{}",
            &day[..4],
            &day[4..6],
            &day[6..],
            &clock[..2],
            &clock[2..4],
            &clock[4..]
        )
    })
}

/// The words of a date. Their order differs between locales, so each one is recognised by its form.
#[derive(Default)]
struct Fields {
    weekday: Option<String>,
    year: Option<String>,
    month: Option<String>,
    /// A number, "TODAY" or "YESTERDAY".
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
        // JavaScript and mail headers add the zone's name in brackets.
        let text = text
            .trim_end()
            .strip_suffix(')')
            .and_then(|it| it.rsplit_once('('))
            .map_or(text, |(before, _)| before);
        for word in text.split([' ', ',']).filter(|word| !["", "AT"].contains(word)) {
            let offset = ["UTC", "GMT"]
                .iter()
                .find_map(|it| word.strip_prefix(it))
                .filter(|it| it.starts_with(['+', '-']));
            let day = ["ST", "ND", "RD", "TH"]
                .iter()
                .find_map(|it| word.strip_suffix(it))
                .filter(|it| is_number(it));
            let word = offset.or(day).unwrap_or(word);
            let (field, value) = match (word, position(MONTHS, word), word.len()) {
                (_, Some(index), _) => (&mut fields.month, format!("{:02}", index + 1)),
                ("AM" | "PM", ..) => (&mut fields.half, word.to_owned()),
                ("TODAY" | "YESTERDAY", ..) => (&mut fields.day, word.to_owned()),
                // Go writes the zone's name after the offset.
                ("UTC" | "GMT", ..) if fields.offset.as_deref() == Some("+00:00") => continue,
                ("UTC" | "GMT" | "Z", ..) => (&mut fields.offset, "Z".to_owned()),
                _ if position(WEEKDAYS, word).is_some() => (&mut fields.weekday, word.to_owned()),
                _ if word.starts_with(['+', '-']) && word.is_ascii() => {
                    let digits = format!("{:0<5}", word.replace(':', ""));
                    let is_complete = matches!((word.len(), word.find(':')), (3 | 5, None) | (6, Some(3)));
                    let offset = is_complete.then(|| format!("{}:{}", &digits[..3], &digits[3..]));
                    (&mut fields.offset, offset.ok_or(FORMS)?)
                }
                (.., 4) if is_number(word) => (&mut fields.year, word.to_owned()),
                (.., 1 | 2) if is_number(word) => (&mut fields.day, format!("{word:0>2}")),
                _ if word.contains(':') => (&mut fields.clock, word.to_owned()),
                // CST, IST and BST each stand for several zones.
                (.., 3..=5) if word.ends_with('T') && word.bytes().all(|byte| byte.is_ascii_alphabetic()) => {
                    if fields.offset.as_ref().is_some_and(|it| it != "Z") {
                        continue;
                    }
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
    fn date(self, now: Option<Time>) -> Option<OffsetDateTime> {
        let (hour, rest) = self.clock.as_deref()?.split_once(':')?;
        let hour = match (hour.parse::<u8>().ok()?, self.half.as_deref()) {
            (hour, None) => hour,
            (hour @ 1..=12, Some(half)) => hour % 12 + if half == "PM" { 12 } else { 0 },
            _ => return None,
        };
        let (day, offset, seconds) = (self.day?, self.offset?, if rest.contains(':') { "" } else { ":00" });
        let on = |day: &str| OffsetDateTime::parse(&format!("{day}T{hour:02}:{rest}{seconds}{offset}"), &Rfc3339).ok();
        let date = match (self.year, self.month) {
            (None, None) if !is_number(&day) => {
                let (clock, back) = (on("1970-01-01")?, if day == "TODAY" { 0 } else { 86_400 });
                let then = OffsetDateTime::from_unix_timestamp(i64::try_from(now?.0 / 1000).ok()? - back).ok()?;
                then.checked_to_offset(clock.offset())?.replace_time(clock.time())
            }
            (year, month) => on(&format!("{}-{}-{day}", year?, month?))?,
        };
        let weekday = usize::from(date.weekday().number_days_from_monday());
        self.weekday
            .is_none_or(|named| position(WEEKDAYS, &named) == Some(weekday))
            .then_some(date)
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
