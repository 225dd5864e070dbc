//! Hashes SQL, so that statements which differ only in their literals get the same hash.
//!
//! This matters for applications that put values into the SQL text instead of binding parameters.

use std::cell::Cell;

use dqlitepy_common::sql::{Class, first};

/// Mixes `bytes` into `hash`, eight at a time.
#[inline]
fn add(hash: u64, bytes: &[u8]) -> u64 {
    let mix = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15;
        product as u64 ^ (product >> 64) as u64
    };
    let (words, rest) = bytes.as_chunks::<8>();
    let hash = words
        .iter()
        .fold(hash, |hash, word| mix(hash, u64::from_le_bytes(*word)));
    mix(hash, rest.iter().fold(1, |word, &byte| word << 8 | u64::from(byte)))
}

/// Hashes the exact text.
pub(crate) fn exact(sql: &[u8]) -> u32 {
    add(0, sql) as u32
}

/// Hashes a statement with only the types of its literals. Statements with the same hash usually take equally long.
pub(crate) fn kind(sql: &[u8]) -> u32 {
    thread_local! {
        /// The last text's exact hash and its kind. One call asks up to four times, and that hash is much cheaper than a scan.
        static LAST: Cell<Option<(u64, u32)>> = const { Cell::new(None) };
    }
    let exact = add(0, sql);
    let known = LAST.get().filter(|(last, _)| *last == exact);
    let kind = known.map_or_else(|| scan(sql), |(_, kind)| kind);
    LAST.set(Some((exact, kind)));
    kind
}

fn scan(sql: &[u8]) -> u32 {
    // The tokens before the first digit or string need not be scanned, unless a name in quotes may contain that byte.
    let mut at = match sql.iter().position(|&byte| byte.is_ascii_digit() || byte == b'\'') {
        Some(at) if sql[..at].iter().any(|byte| matches!(byte, b'"' | b'`' | b'[')) => 0,
        Some(at) => sql[..at].iter().rposition(|&byte| byte == b' ').unwrap_or(0),
        None => sql.len(),
    };
    let (mut hash, mut hashed) = (0, 0);
    while let Some((class, length)) = first(&sql[at..]) {
        if matches!(class, Class::String | Class::Blob | Class::Number) {
            (hash, hashed) = (add(hash, &sql[hashed..at]).rotate_left(class as u32), at + length);
        }
        at += length;
    }
    add(hash, &sql[hashed..]) as u32
}
