//! Hashes SQL with FNV-1a, so that statements which differ only in their literals get the same hash.
//!
//! This matters for applications that put values into the SQL text instead of binding parameters.

use memchr::memchr;

use super::text::{has_prefix, is_word, skip_spaces, split_while};

const START_32: u32 = 2_166_136_261;
const START_64: u64 = 14_695_981_039_346_656_037;

fn add_32(hash: u32, bytes: &[u8]) -> u32 {
    bytes
        .iter()
        .fold(hash, |hash, &byte| (hash ^ u32::from(byte)).wrapping_mul(16_777_619))
}

fn add_64(hash: u64, bytes: &[u8]) -> u64 {
    bytes.iter().fold(hash, |hash, &byte| {
        (hash ^ u64::from(byte)).wrapping_mul(1_099_511_628_211)
    })
}

/// Hashes the exact text.
pub(super) fn exact(sql: &[u8]) -> u32 {
    add_32(START_32, sql)
}

/// Hashes a statement together with its database name, ignoring digits and single-quoted strings. Statements with the same hash
/// usually take equally long.
pub(crate) fn kind(mut sql: &[u8], database: &[u8]) -> u32 {
    let mut hash = START_32;
    while let [byte, rest @ ..] = sql {
        let (byte, rest) = match byte {
            b'0'..=b'9' => (b'0', split_while(rest, |byte| byte.is_ascii_digit()).1),
            b'\'' => match memchr(b'\'', rest) {
                Some(end) => (b'\'', &rest[end + 1..]),
                None => break,
            },
            _ => (*byte, rest),
        };
        hash = add_32(hash, &[byte]);
        sql = rest;
    }
    add_32(hash, database)
}

/// Hashes a statement's *shape*: its text without the numbers, strings and blobs in the VALUES of an INSERT. Statements with the
/// same shape compile to the same instructions.
pub(super) fn shape(sql: &[u8]) -> u64 {
    let Some((head, mut values)) = split_at_values(sql) else {
        return add_64(START_64, sql);
    };
    let mut hash = add_64(START_64, head);
    while let Some((stand_in, rest)) = split_value(values) {
        hash = add_64(hash, stand_in);
        values = rest;
    }
    add_64(hash, values)
}

/// Splits an INSERT at the keyword VALUES. Returns None for other statements, or if the keyword may be inside a string or a
/// comment.
fn split_at_values(sql: &[u8]) -> Option<(&[u8], &[u8])> {
    if !["INSERT", "REPLACE"]
        .iter()
        .any(|verb| has_prefix(skip_spaces(sql), verb))
    {
        return None;
    }
    let mut rest = sql;
    loop {
        rest = match rest {
            [] | [b'\'' | b'[' | b'-' | b'/', ..] => return None,
            [quote @ (b'"' | b'`'), name @ ..] => &name[memchr(*quote, name)? + 1..],
            [other, after @ ..] if !is_word(*other) => after,
            _ => match split_while(rest, is_word) {
                (word, after) if word.eq_ignore_ascii_case(b"VALUES") => {
                    return Some((&sql[..sql.len() - rest.len()], after));
                }
                (_, after) => after,
            },
        };
    }
}

/// Takes one token from the start of `values`: a literal, a punctuation mark or a whitespace byte. Returns the bytes to hash and
/// the remaining text. Returns None if `values` starts with anything else. A number, string or blob is hashed as a placeholder
/// for its type.
fn split_value(values: &[u8]) -> Option<(&[u8], &[u8])> {
    Some(match values {
        [b'-', b'-', ..] => return None,
        [b' ' | b'\t' | b'\r' | b'\n' | b'(' | b')' | b',' | b'-', ..] => values.split_at(1),
        [b'0'..=b'9', ..] => (b"0", split_while(values, |byte| is_word(byte) || byte == b'.').1),
        [b'\'', string @ ..] => (b"'", skip_string(string)),
        [b'x' | b'X', b'\'', blob @ ..] => (b"x", skip_string(blob)),
        _ => Some(split_while(values, is_word)).filter(|(word, _)| word.eq_ignore_ascii_case(b"NULL"))?,
    })
}

/// Returns the text after the quote that closes a string.
fn skip_string(mut string: &[u8]) -> &[u8] {
    while let Some(quote) = memchr(b'\'', string) {
        match &string[quote + 1..] {
            [b'\'', rest @ ..] => string = rest,
            rest => return rest,
        }
    }
    &[]
}
