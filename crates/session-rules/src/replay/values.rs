//! Stores the values of a record: each is a tag, a word, and as many bytes as the word says if it is a text or a blob.

use crate::wire::Value;

const NULL: u8 = 0;
const INTEGER: u8 = 1;
const REAL: u8 = 2;
const UNIX_TIME: u8 = 3;
const BOOLEAN: u8 = 4;
const TEXT: u8 = 5;
const ISO8601: u8 = 6;
const BLOB: u8 = 7;

/// Returns the tag with the word, and the bytes.
#[inline]
pub(super) fn encode(value: Value<'_>) -> ([u8; 9], &[u8]) {
    let (tag, word, bytes): (u8, u64, &[u8]) = match value {
        Value::Null => (NULL, 0, &[]),
        Value::Integer(number) => (INTEGER, number.cast_unsigned(), &[]),
        Value::Real(number) => (REAL, number.to_bits(), &[]),
        Value::UnixTime(seconds) => (UNIX_TIME, seconds.cast_unsigned(), &[]),
        Value::Boolean(number) => (BOOLEAN, number, &[]),
        Value::Text(bytes) => (TEXT, bytes.len() as u64, bytes),
        Value::Iso8601(bytes) => (ISO8601, bytes.len() as u64, bytes),
        Value::Blob(bytes) => (BLOB, bytes.len() as u64, bytes),
    };
    let mut head = [tag; 9];
    head[1..].copy_from_slice(&word.to_le_bytes());
    (head, bytes)
}

/// The values of one step.
#[derive(Clone)]
pub struct Values<'a>(pub(super) &'a [u8]);

impl<'a> Iterator for Values<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        let (&[tag, ref word @ ..], rest) = self.0.split_first_chunk::<9>()?;
        let word = u64::from_le_bytes(*word);
        let (bytes, rest) = rest.split_at_checked(if tag >= TEXT { word as usize } else { 0 })?;
        self.0 = rest;
        Some(match tag {
            INTEGER => Value::Integer(word.cast_signed()),
            REAL => Value::Real(f64::from_bits(word)),
            UNIX_TIME => Value::UnixTime(word.cast_signed()),
            BOOLEAN => Value::Boolean(word),
            TEXT => Value::Text(bytes),
            ISO8601 => Value::Iso8601(bytes),
            BLOB => Value::Blob(bytes),
            _ => Value::Null,
        })
    }
}
