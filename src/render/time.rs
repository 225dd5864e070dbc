//! Formats dates and times as Go's JSON encoder does, because users of the Python package dqlitepy rely on that format.

use time::{Date, Month, UtcDateTime};

use super::text::Text;

/// Formats a Unix time as `YYYY-MM-DDThh:mm:ssZ`. Returns None for a year that RFC 3339 cannot represent.
pub(super) fn from_unix(seconds: i64) -> Option<[u8; 20]> {
    let time = UtcDateTime::from_unix_timestamp(seconds).ok()?;
    let ((year, month, day), (hour, minute, second)) = (time.to_calendar_date(), time.as_hms());
    let mut out = *b"0000-00-00T00:00:00Z";
    put(&mut out[0..4], u16::try_from(year).ok()?);
    for (at, number) in [(5, month.into()), (8, day), (11, hour), (14, minute), (17, second)] {
        put(&mut out[at..at + 2], number.into());
    }
    Some(out)
}

/// Formats a time as go-dqlite stores it: `YYYY-MM-DD hh:mm:ss.fffffffff+00:00`, without trailing zeros in the fraction.
pub(crate) fn sql_time(seconds: i64, nanoseconds: u32) -> Option<Vec<u8>> {
    if nanoseconds >= 1_000_000_000 {
        return None;
    }
    let mut text = from_unix(seconds)?.to_vec();
    text[10] = b' ';
    text.pop();
    if nanoseconds > 0 {
        let fraction = format!(".{nanoseconds:09}");
        text.extend_from_slice(fraction.trim_end_matches('0').as_bytes());
    }
    text.extend_from_slice(b"+00:00");
    Some(text)
}

fn put(digits: &mut [u8], mut number: u16) {
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + (number % 10) as u8;
        number /= 10;
    }
}

/// A parsed and validated timestamp, split into the text fragments needed to write it as RFC 3339.
pub(super) struct Stamp<'a> {
    date: &'a [u8],
    hour: [u8; 2],
    /// The minutes as the text `:mm`, or `:mm:ss` if the input has seconds.
    minute_second: &'a [u8],
    fraction: &'a [u8],
    offset: &'a [u8],
}

impl<'a> Stamp<'a> {
    /// Parses the time formats of dqlite and its clients: `YYYY-MM-DD[ hh:mm[:ss[.fraction][±hh:mm]]]`, where brackets mark
    /// optional parts. A `T` may replace the space. A final `Z` is ignored, and the fraction is truncated to nine digits.
    pub(super) fn parse(text: &'a [u8]) -> Option<Self> {
        let text = text.strip_suffix(b"Z").unwrap_or(text);
        let (date, rest) = text.split_at_checked(10)?;
        if !is_date(date) {
            return None;
        }
        let midnight = Self {
            date,
            hour: *b"00",
            minute_second: b":00:00",
            fraction: b"",
            offset: b"",
        };
        let time = match rest {
            [] => return Some(midnight),
            [b' ' | b'T', time @ ..] => time,
            _ => return None,
        };
        let (hour, rest) = hour(time)?;
        let minutes_end = if colon_pair(rest, 60) { 3 } else { return None };
        if rest.len() == minutes_end {
            return Some(Self {
                hour,
                minute_second: rest,
                ..midnight
            });
        }
        if !colon_pair(&rest[minutes_end..], 60) {
            return None;
        }
        let (minute_second, rest) = rest.split_at(6);
        let (fraction, offset) = fraction(rest);
        is_offset(offset).then_some(Self {
            date,
            hour,
            minute_second,
            fraction,
            offset,
        })
    }

    /// Writes the time as RFC 3339, without trailing zeros in the fraction.
    pub(super) fn write(&self, out: &mut Text) {
        out.put(self.date);
        out.push(b'T');
        out.put(&self.hour);
        out.put(self.minute_second);
        if self.minute_second.len() == 3 {
            out.put(b":00");
        }
        if !self.fraction.is_empty() {
            out.push(b'.');
            out.put(self.fraction);
        }
        match self.offset {
            [] | [_, b'0', b'0', _, b'0', b'0'] => out.push(b'Z'),
            offset => out.put(offset),
        }
    }
}

fn is_date(text: &[u8]) -> bool {
    let &[y1, y2, y3, y4, b'-', m1, m2, b'-', d1, d2] = text else {
        return false;
    };
    let (Some(century), Some(year), Some(month), Some(day)) = (two(y1, y2), two(y3, y4), two(m1, m2), two(d1, d2))
    else {
        return false;
    };
    let year = i32::from(century) * 100 + i32::from(year);
    Month::try_from(month).is_ok_and(|month| Date::from_calendar_date(year, month, day).is_ok())
}

/// Parses an hour of one or two digits at the start of `time`. Returns it as two ASCII digits, with the remaining input.
fn hour(time: &[u8]) -> Option<([u8; 2], &[u8])> {
    let (hour, rest) = match time {
        [tens @ b'0'..=b'9', ones @ b'0'..=b'9', rest @ ..] => ([*tens, *ones], rest),
        [ones @ b'0'..=b'9', rest @ ..] => ([b'0', *ones], rest),
        _ => return None,
    };
    two(hour[0], hour[1]).filter(|h| *h < 24).map(|_| (hour, rest))
}

/// Returns true if `text` begins with a colon and a two-digit number below `limit`.
fn colon_pair(text: &[u8], limit: u8) -> bool {
    matches!(text, &[b':', tens, ones, ..] if two(tens, ones).is_some_and(|n| n < limit))
}

fn fraction(text: &[u8]) -> (&[u8], &[u8]) {
    let [b'.' | b',', digits @ ..] = text else {
        return (b"", text);
    };
    let length = digits.iter().position(|b| !b.is_ascii_digit()).unwrap_or(digits.len());
    if length == 0 {
        return (b"", text);
    }
    let (digits, rest) = digits.split_at(length);
    let kept = &digits[..length.min(9)];
    let zeros = kept.iter().rev().take_while(|b| **b == b'0').count();
    (&kept[..kept.len() - zeros], rest)
}

fn is_offset(text: &[u8]) -> bool {
    match text {
        [] => true,
        &[b'+' | b'-', tens, ones, ref minutes @ ..] => {
            two(tens, ones).is_some_and(|h| h < 24) && minutes.len() == 3 && colon_pair(minutes, 60)
        }
        _ => false,
    }
}

fn two(tens: u8, ones: u8) -> Option<u8> {
    (tens.is_ascii_digit() && ones.is_ascii_digit()).then(|| (tens - b'0') * 10 + ones - b'0')
}

#[cfg(test)]
mod tests;
