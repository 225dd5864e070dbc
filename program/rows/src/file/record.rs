//! Decodes records, the payloads of cells.

use crate::value::{Encoding, Value};

/// Takes a variable-length integer from the front of `bytes`.
pub(super) fn varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for _ in 0..8 {
        let byte = *bytes.split_off_first()?;
        value = (value << 7) | u64::from(byte & 0x7f);
        if byte < 0x80 {
            return Some(value);
        }
    }
    Some((value << 8) | u64::from(*bytes.split_off_first()?))
}

/// Returns the first `most` fields, or all if there are fewer. Returns None if the record is malformed.
pub(crate) fn decode(record: &[u8], most: usize, encoding: Encoding) -> Option<Vec<Value>> {
    let header_bytes = usize::try_from(varint(&mut &*record)?).ok()?;
    let (mut header, mut body) = record.split_at_checked(header_bytes)?;
    varint(&mut header)?;
    let mut fields = Vec::with_capacity(most.min(header.len()));
    while !header.is_empty() && fields.len() < most {
        let serial_type = varint(&mut header)?;
        let size = match serial_type {
            0..=4 => serial_type,
            5 => 6,
            6 | 7 => 8,
            8 | 9 => 0,
            10 | 11 => return None,
            _ => (serial_type - 12) / 2,
        };
        let bytes = body.split_off(..usize::try_from(size).ok()?)?;
        fields.push(match serial_type {
            0 => Value::Null,
            1..=6 => {
                let sign = i64::from(bytes.first()?.cast_signed() >> 7);
                Value::Integer(bytes.iter().fold(sign, |value, byte| (value << 8) | i64::from(*byte)))
            }
            7 => match f64::from_be_bytes(*bytes.first_chunk()?) {
                real if real.is_nan() => Value::Null,
                real => Value::Real(real),
            },
            8 => Value::Integer(0),
            9 => Value::Integer(1),
            _ if serial_type & 1 == 0 => Value::Blob(bytes.to_vec()),
            _ => encoding.decode(bytes),
        });
    }
    Some(fields)
}
