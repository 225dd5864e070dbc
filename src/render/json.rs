//! Writes rows as a JSON array of objects.
//!
//! The output is always valid UTF-8 and loses nothing: an invalid byte becomes an escape from `\udc80` to `\udcff`,
//! which Python's surrogateescape turns back into that byte. Other parsers reject or change such an escape, and some round
//! large integers, so there is also an *exact* form without either.

use std::collections::{HashMap, HashSet};

use super::number::{integer, real, whole};
use super::text::{Text, copy};
use super::time::{Stamp, from_unix};
use crate::wire::{Malformed, Rows, Value};

/// A builder for the JSON array of a query result. It appends one protocol message of rows at a time to a single buffer.
#[derive(Default)]
pub(crate) struct JsonArray {
    out: Text,
    /// The JSON text that precedes each column's value, such as `,{"id":` for the first column and `,"name":` for the others.
    keys: Vec<Vec<u8>>,
    rows: u64,
    is_exact: bool,
}

/// The maximum number of bytes that are reserved in advance for the JSON text of a query result. This is about twice the usual
/// size of one ROWS message.
const EXPECTED: usize = 128 << 10;

impl JsonArray {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    /// Creates a builder for the form of dqlitepy_node_query_exact.
    pub(crate) fn exact() -> Self {
        Self {
            is_exact: true,
            ..Self::default()
        }
    }

    /// Tries to reserve memory for the JSON of `rows`, and returns false if that fails. The size is an estimate, which is too low
    /// for values that consist mostly of escapes.
    pub(crate) fn can_take(&mut self, rows: &Rows<'_>) -> bool {
        self.out.can_take(rows.body().len().saturating_mul(2))
    }

    /// Returns true if the JSON text is complete so far, and false if an allocation failed while writing it.
    pub(crate) fn is_whole(&self) -> bool {
        !self.out.is_cut()
    }

    /// Appends all rows of one protocol message to the JSON array. After an error the array must be discarded.
    pub(crate) fn part(&mut self, rows: &mut Rows<'_>) -> Result<(), Malformed> {
        if self.is_exact {
            return self.exact_part(rows);
        }
        // Every part repeats the names, which do not change within one result.
        if self.keys.len() != rows.columns() {
            let Some(keys) = keys(rows, key) else {
                self.out.cut();
                return Ok(());
            };
            self.keys = keys;
            // As JSON it is about as long. A single value may be longer than should be taken on suspicion.
            self.out.expect(rows.body().len().min(EXPECTED));
        }
        // Without columns there are no rows, but the end is to be read.
        while rows.next_row()? {
            for key in &self.keys {
                self.out.put(key);
                value(&mut self.out, rows.next_value()?);
            }
            self.out.push(b'}');
            self.rows += 1;
        }
        Ok(())
    }

    #[inline(never)]
    fn exact_part(&mut self, rows: &mut Rows<'_>) -> Result<(), Malformed> {
        let out = &mut self.out;
        if out.len() == 0 {
            out.put(br#"{"columns":["#);
            for (at, name) in rows.names().enumerate() {
                out.put(if at > 0 { b"," } else { b"" });
                exact_value(out, Value::Text(name));
            }
            out.put(br#"],"rows":["#);
        }
        while rows.next_row()? {
            out.put(if self.rows > 0 { b",[" } else { b"[" });
            for at in 0..rows.columns() {
                out.put(if at > 0 { b"," } else { b"" });
                exact_value(out, rows.next_value()?);
            }
            out.push(b']');
            self.rows += 1;
        }
        Ok(())
    }

    pub(crate) fn row_count(&self) -> u64 {
        self.rows
    }

    /// Returns the number of bytes written so far.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.out.len()
    }

    /// Returns the JSON text, or None if memory ran out.
    pub(crate) fn finish(mut self) -> Option<Vec<u8>> {
        match self.out.byte_mut(0) {
            Some(_) if self.is_exact => {}
            None if self.is_exact => self.out.put(br#"{"columns":[],"rows":["#),
            // The comma before the first row.
            Some(comma) => *comma = b'[',
            None => self.out.push(b'['),
        }
        self.out.put(if self.is_exact { b"]}" } else { b"]" });
        self.is_whole().then(|| self.out.into_vec())
    }
}

/// Formats a cluster's members, given as (id, address, role), as the JSON array that the Python package dqlitepy expects.
pub(crate) fn members<'a>(list: impl IntoIterator<Item = (u64, &'a str, u64)>) -> Vec<u8> {
    let mut out = Text::from(b"[");
    for (id, address, role) in list {
        if out.len() > 1 {
            out.put(b", ");
        }
        out.put(b"{\"id\": ");
        whole(&mut out, id);
        out.put(b", \"address\": ");
        string(&mut out, address.as_bytes());
        out.put(b", \"role\": ");
        whole(&mut out, role);
        out.push(b'}');
    }
    out.push(b']');
    out.into_vec()
}

/// Returns the `key` of each column, or None if memory runs out.
///
/// A parser keeps one value for each name. So the last column of a name keeps it, and the earlier ones become `id:1`, `id:2` and
/// so on, without the numbers that other columns have.
pub(super) fn keys(rows: &Rows<'_>, key: fn(&[u8], &str, bool) -> Option<Vec<u8>>) -> Option<Vec<Vec<u8>>> {
    // For a few columns, comparing all pairs is cheaper than hashing.
    let is_first = |(at, name): (usize, &[u8])| rows.names().take(at).all(|earlier| earlier != name);
    if rows.columns() <= 8 && rows.names().enumerate().all(is_first) {
        return rows.names().enumerate().map(|(at, it)| key(it, "", at == 0)).collect();
    }
    let mut last_and_number: HashMap<&[u8], (usize, u64)> = HashMap::new();
    last_and_number.try_reserve(rows.columns()).ok()?;
    last_and_number.extend(rows.names().enumerate().map(|(at, name)| (name, (at, 0))));
    let mut taken: HashSet<(&[u8], &[u8])> = HashSet::new();
    if last_and_number.len() < rows.columns() {
        taken.try_reserve(rows.columns()).ok()?;
        for name in rows.names() {
            let colon = name.iter().rposition(|&byte| byte == b':');
            taken.extend(colon.map(|at| name.split_at(at)));
        }
    }
    let mut keys = Vec::new();
    keys.try_reserve(rows.columns()).ok()?;
    for (at, name) in rows.names().enumerate() {
        let (last, number) = last_and_number.get_mut(name)?;
        let mut suffix = String::new();
        while at < *last && (suffix.is_empty() || taken.contains(&(name, suffix.as_bytes()))) {
            *number += 1;
            suffix = format!(":{number}");
        }
        keys.push(key(name, &suffix, at == 0)?);
    }
    Some(keys)
}

/// Returns the JSON that precedes a column's value, such as `,"name":`, or None if memory runs out. Allocation is fallible
/// because a column name may be as long as the SQL statement.
fn key(name: &[u8], suffix: &str, first: bool) -> Option<Vec<u8>> {
    let mut key = Text::default();
    if !key.can_take(name.len().saturating_mul(2)) {
        return None;
    }
    key.put(if first { b",{" } else { b"," });
    key.push(b'"');
    escaped(&mut key, name);
    key.put(suffix.as_bytes());
    key.put(b"\":");
    (!key.is_cut()).then(|| key.into_vec())
}

#[inline(always)]
fn value(out: &mut Text, value: Value<'_>) {
    match value {
        Value::Null => out.put(b"null"),
        Value::Integer(n) => integer(out, n),
        Value::Real(x) => real(out, x),
        Value::Text(bytes) | Value::Blob(bytes) => string(out, bytes),
        Value::Boolean(0) => out.put(b"false"),
        Value::Boolean(_) => out.put(b"true"),
        Value::UnixTime(seconds) => match from_unix(seconds) {
            Some(text) => {
                out.push(b'"');
                out.put(&text);
                out.push(b'"');
            }
            None => integer(out, seconds),
        },
        Value::Iso8601(bytes) => match Stamp::parse(bytes) {
            Some(stamp) => {
                out.push(b'"');
                stamp.write(out);
                out.push(b'"');
            }
            None => string(out, bytes),
        },
    }
}

/// Writes a value as it is stored. A value that some parser would change becomes an object such as `{"blob":"89ff"}`.
fn exact_value(out: &mut Text, value: Value<'_>) {
    let tagged = |out: &mut Text, tag: &[u8], write: &dyn Fn(&mut Text)| {
        out.push(b'{');
        string(out, tag);
        out.put(b":\"");
        write(out);
        out.put(b"\"}");
    };
    let hex = |out: &mut Text, bytes: &[u8]| bytes.iter().for_each(|&byte| out.put(&hex_digits(byte)));
    match value {
        Value::Null => out.put(b"null"),
        Value::Boolean(n) => exact_value(out, Value::Integer(n.cast_signed())),
        Value::Integer(n) | Value::UnixTime(n) if n.unsigned_abs() < 1 << f64::MANTISSA_DIGITS => integer(out, n),
        Value::Integer(n) | Value::UnixTime(n) => tagged(out, b"integer", &|out| integer(out, n)),
        Value::Real(x) if x.is_infinite() => tagged(out, b"real", &|out| real(out, x)),
        Value::Real(x) => real(out, x),
        Value::Text(bytes) | Value::Iso8601(bytes) if std::str::from_utf8(bytes).is_ok() => string(out, bytes),
        Value::Text(bytes) | Value::Iso8601(bytes) => tagged(out, b"text", &|out| hex(out, bytes)),
        Value::Blob(bytes) => tagged(out, b"blob", &|out| hex(out, bytes)),
    }
}

/// Returns the JSON document with each integer as a string of its digits, or None if memory runs out.
pub(crate) fn quote_integers(mut json: &[u8]) -> Option<Vec<u8>> {
    let mut out = Text::default();
    out.can_take(json.len().saturating_mul(2)).then_some(())?;
    let mut in_string = false;
    while let [first, ..] = json {
        let is_number = !in_string && matches!(first, b'-' | b'0'..=b'9');
        let length = match first {
            _ if is_number => json.iter().take_while(|byte| b"+-.0123456789eE".contains(byte)).count(),
            b'\\' => json.len().min(2),
            _ => 1,
        };
        in_string ^= *first == b'"';
        let (piece, rest) = json.split_at(length);
        if is_number && piece[1..].iter().all(u8::is_ascii_digit) {
            string(&mut out, piece);
        } else {
            out.put(piece);
        }
        json = rest;
    }
    (!out.is_cut()).then(|| out.into_vec())
}

#[inline]
pub(super) fn string(out: &mut Text, bytes: &[u8]) {
    if !is_plain(bytes) {
        out.push(b'"');
        escaped(out, bytes);
        out.push(b'"');
        return;
    }
    if let [open, inside @ .., close] = out.next(bytes.len() + 2) {
        *open = b'"';
        copy(inside, bytes);
        *close = b'"';
    }
}

/// Returns true if all bytes are ASCII characters that need no JSON escape. The loops have no early exit, so that the compiler
/// can vectorise them.
#[inline]
fn is_plain(bytes: &[u8]) -> bool {
    let (blocks, rest) = bytes.as_chunks::<16>();
    let plain = blocks.iter().fold(true, |plain, block| plain & all_plain(block));
    plain
        & match (
            bytes.last_chunk::<16>(),
            rest.last_chunk::<8>(),
            rest.first_chunk::<8>(),
        ) {
            _ if rest.is_empty() => true,
            (Some(last), ..) => all_plain(last),
            (_, Some(last), Some(first)) => all_plain(first) & all_plain(last),
            _ => rest.iter().fold(true, |plain, byte| plain & all_plain(&[*byte])),
        }
}

#[inline]
fn all_plain<const N: usize>(bytes: &[u8; N]) -> bool {
    bytes.iter().fold(true, |plain, &b| {
        plain & (0x20..0x80).contains(&b) & (b != b'"') & (b != b'\\')
    })
}

/// Writes `bytes` as the content of a JSON string, with escapes. This is not inlined, so that the loop over rows stays small.
#[inline(never)]
fn escaped(out: &mut Text, bytes: &[u8]) {
    // Looking at the whole first is several times faster than going chunk by chunk.
    if std::str::from_utf8(bytes).is_ok() {
        return valid(out, bytes);
    }
    for chunk in bytes.utf8_chunks() {
        valid(out, chunk.valid().as_bytes());
        for &b in chunk.invalid() {
            unicode_escape(out, *b"dc", b);
        }
    }
}

/// Writes `bytes`, which must be valid UTF-8, as the content of a JSON string, with escapes where needed.
fn valid(out: &mut Text, mut bytes: &[u8]) {
    while let Some(n) = first_special(bytes) {
        out.put(&bytes[..n]);
        match ESCAPE[usize::from(bytes[n])] {
            b'u' => unicode_escape(out, *b"00", bytes[n]),
            letter => out.put(&[b'\\', letter]),
        }
        bytes = &bytes[n + 1..];
    }
    out.put(bytes);
}

/// Returns the position of the first byte that needs a JSON escape. The first 16 bytes are checked one by one, because such a
/// byte is often near the start. The rest is checked in blocks of 16 bytes.
fn first_special(bytes: &[u8]) -> Option<usize> {
    let special = |b: &u8| ESCAPE[usize::from(*b)] != 0;
    let (near, far) = bytes.split_at(bytes.len().min(16));
    if let Some(n) = near.iter().position(special) {
        return Some(n);
    }
    let (blocks, _) = far.as_chunks::<16>();
    let clean = |block: &&[u8; 16]| {
        block
            .iter()
            .fold(true, |clean, &b| clean & (b >= 0x20) & (b != b'"') & (b != b'\\'))
    };
    let skip = blocks.iter().take_while(clean).count() * 16;
    let n = far[skip..].iter().position(special)?;
    Some(near.len() + skip + n)
}

fn hex_digits(byte: u8) -> [u8; 2] {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    [HEX[usize::from(byte >> 4)], HEX[usize::from(byte & 15)]]
}

fn unicode_escape(out: &mut Text, [a, b]: [u8; 2], byte: u8) {
    let [high, low] = hex_digits(byte);
    out.put(&[b'\\', b'u', a, b, high, low]);
}

/// The JSON escapes, indexed by byte. Each element is the character that follows the backslash, or 0 if the byte needs no escape.
/// The character `u` selects the `\u00XX` form.
const ESCAPE: [u8; 256] = {
    let mut table = [0; 256];
    let mut i = 0;
    while i < 0x20 {
        table[i] = b'u';
        i += 1;
    }
    table[b'\n' as usize] = b'n';
    table[b'\t' as usize] = b't';
    table[b'\r' as usize] = b'r';
    table[0x08] = b'b';
    table[0x0c] = b'f';
    table[b'"' as usize] = b'"';
    table[b'\\' as usize] = b'\\';
    table
};

#[cfg(test)]
mod tests;
