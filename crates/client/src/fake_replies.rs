//! Encodes replies for the fake servers in the tests of this crate and of the library.

use crate::wire::encode_failure;

pub fn message(kind: u8, fields: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut body = Vec::new();
    fields(&mut body);
    let mut out = ((body.len() / 8) as u32).to_le_bytes().to_vec();
    out.extend_from_slice(&[kind, 0, 0, 0]);
    out.extend(body);
    out
}

pub fn number(value: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(&value.to_le_bytes());
}

pub fn text(value: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(value.as_bytes());
    out.resize(
        out.len().next_multiple_of(8) + if value.len().is_multiple_of(8) { 8 } else { 0 },
        0,
    );
}

pub fn failure(code: u64, why: &str) -> Vec<u8> {
    let mut out = Vec::new();
    encode_failure(code, why, &mut out);
    out
}
