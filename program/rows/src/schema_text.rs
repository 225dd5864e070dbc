//! Keeps the names and statements of a schema in strings, although SQLite allows bytes in them that are not UTF-8.
//!
//! Each such byte is escaped as one of the last 128 code points. Where these occur themselves, their bytes are escaped too.

use std::borrow::Cow;

use crate::value::{Encoding, Value};

/// A byte's escape is this code point plus the byte.
const BASE: u32 = 0x10_ff00;
/// The first byte of every escape in UTF-8.
const LEADING_BYTE: u8 = 0xf4;

pub fn is_escape(c: char) -> bool {
    u32::from(c) >= BASE + 0x80
}

/// Returns None if the value is no text.
pub fn from_value(value: &Value) -> Option<String> {
    let bytes = matches!(value, Value::Text(_) | Value::InvalidText(_)).then(|| value.parts().2)?;
    let escape = |byte: u8| char::from_u32(BASE + u32::from(byte));
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            match is_escape(c) {
                true => text.extend(c.encode_utf8(&mut [0; 4]).bytes().filter_map(escape)),
                false => text.push(c),
            }
        }
        text.extend(chunk.invalid().iter().copied().filter_map(escape));
    }
    Some(text)
}

pub fn to_value(text: &str) -> Value {
    Encoding::Utf8.decode(&to_bytes(text))
}

pub fn to_bytes(text: &str) -> Cow<'_, [u8]> {
    if !text.as_bytes().contains(&LEADING_BYTE) {
        return text.as_bytes().into();
    }
    let mut bytes = Vec::with_capacity(text.len());
    for c in text.chars() {
        match is_escape(c) {
            true => bytes.push((u32::from(c) - BASE) as u8),
            false => bytes.extend(c.encode_utf8(&mut [0; 4]).bytes()),
        }
    }
    bytes.into()
}

/// Returns the text for people and for JSON, with U+FFFD in place of invalid bytes.
pub fn readable(text: &str) -> String {
    String::from_utf8_lossy(&to_bytes(text)).into_owned()
}
