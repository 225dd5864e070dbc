//! Hashes SQL, so that statements which differ only in their literals get the same hash.
//!
//! This matters for applications that put values into the SQL text instead of binding parameters.

use dqlitepy_common::sql::{Class, Tokens, first};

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

/// Hashes `sql`. From the offset `at` on, only the type of a literal counts, until `passes` rejects one of the other tokens.
fn without_literals(sql: &[u8], mut at: usize, passes: impl Fn(Class, &[u8]) -> bool) -> u64 {
    let (mut hash, mut hashed) = (0, 0);
    while let Some((class, length)) = first(&sql[at..]) {
        if matches!(class, Class::String | Class::Blob | Class::Number) {
            (hash, hashed) = (add(hash, &sql[hashed..at]).rotate_left(class as u32), at + length);
        } else if !passes(class, &sql[at..at + length]) {
            break;
        }
        at += length;
    }
    add(hash, &sql[hashed..])
}

/// Hashes the exact text.
pub(super) fn exact(sql: &[u8]) -> u32 {
    add(0, sql) as u32
}

/// Hashes a statement together with its database name, ignoring its literals. Statements with the same hash usually take equally
/// long.
pub(crate) fn kind(sql: &[u8], database: &[u8]) -> u32 {
    // The tokens before the first digit or string need not be scanned, unless a name in quotes may contain that byte.
    let start = match sql.iter().position(|&byte| byte.is_ascii_digit() || byte == b'\'') {
        Some(at) if sql[..at].iter().any(|byte| matches!(byte, b'"' | b'`' | b'[')) => 0,
        Some(at) => sql[..at].iter().rposition(|&byte| byte == b' ').unwrap_or(0),
        None => sql.len(),
    };
    add(without_literals(sql, start, |_, _| true), database) as u32
}

/// Hashes a statement's *shape*: its text without the numbers, strings and blobs in the VALUES of an INSERT, up to the first
/// expression. Statements with the same shape compile to the same instructions.
pub(super) fn shape(sql: &[u8]) -> u64 {
    let mut tokens = Tokens::new(sql);
    let insert = tokens.next().filter(|verb| verb.is("INSERT") || verb.is("REPLACE"));
    let values = insert.and_then(|_| tokens.find(|token| token.is("VALUES")));
    without_literals(sql, values.map_or(sql.len(), |it| it.end()), |class, text| {
        class == Class::Blank || matches!(text, b"(" | b")" | b"," | b"-") || text.eq_ignore_ascii_case(b"NULL")
    })
}
