//! Encodes and decodes one SQL value, as a parameter or in a row. [protocol 4.3]

use super::cursor::{Cursor, Malformed, put_blob, put_text, put_u64};

/// The type code of an integer value. The constants below hold the other type codes. Every code must fit into 4 bits, because a
/// row header stores two codes per byte.
const INTEGER: u8 = 1;
const FLOAT: u8 = 2;
const TEXT: u8 = 3;
const BLOB: u8 = 4;
const NULL: u8 = 5;
const UNIXTIME: u8 = 9;
const ISO8601: u8 = 10;
const BOOLEAN: u8 = 11;

/// A borrowed SQL value. A text has no NUL, but need not be valid UTF-8.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    Null,
    Integer(i64),
    Real(f64),
    Text(&'a [u8]),
    Blob(&'a [u8]),
    /// An INTEGER from a column declared DATETIME, DATE or TIMESTAMP. It occurs only in rows, because a node cannot bind it as a
    /// parameter.
    UnixTime(i64),
    /// A TEXT or NULL from a column declared DATETIME, DATE or TIMESTAMP. NULL arrives as empty text. As a parameter, it is bound
    /// as TEXT.
    Iso8601(&'a [u8]),
    /// An INTEGER or NULL from a column declared BOOLEAN. The integer may have any value. NULL arrives as 0.
    Boolean(u64),
}

impl<'a> Value<'a> {
    /// Reads a value of the type `code`.
    #[inline(always)]
    pub(super) fn read(code: u8, from: &mut Cursor<'a>) -> Result<Self, Malformed> {
        Ok(match code {
            INTEGER => Self::Integer(from.u64("integer value")?.cast_signed()),
            FLOAT => Self::Real(f64::from_bits(from.u64("float value")?)),
            TEXT => Self::Text(from.text("text value")?),
            BLOB => Self::Blob(from.blob("blob value")?),
            NULL => {
                from.u64("null value")?;
                Self::Null
            }
            UNIXTIME => Self::UnixTime(from.u64("unix time value")?.cast_signed()),
            ISO8601 => Self::Iso8601(from.text("time text value")?),
            BOOLEAN => Self::Boolean(from.u64("boolean value")?),
            _ => return from.malformed("value of an unknown type"),
        })
    }

    /// Appends the value without its type code.
    pub(super) fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Integer(value) | Self::UnixTime(value) => put_u64(value.cast_unsigned(), out),
            Self::Real(value) => put_u64(value.to_bits(), out),
            Self::Text(text) | Self::Iso8601(text) => put_text(text, out),
            Self::Blob(blob) => put_blob(blob, out),
            // NULL takes a word too: every value of a tuple has a place.
            Self::Null => put_u64(0, out),
            Self::Boolean(value) => put_u64(value, out),
        }
    }

    /// Returns an upper bound of the value's encoded size, including its type code and padding.
    pub(super) fn room(&self) -> usize {
        match self {
            Self::Text(bytes) | Self::Iso8601(bytes) | Self::Blob(bytes) => bytes.len() + 24,
            _ => 16,
        }
    }

    pub fn code(&self) -> u8 {
        match self {
            Self::Integer(_) => INTEGER,
            Self::Real(_) => FLOAT,
            Self::Text(_) => TEXT,
            Self::Blob(_) => BLOB,
            Self::Null => NULL,
            Self::UnixTime(_) => UNIXTIME,
            Self::Iso8601(_) => ISO8601,
            Self::Boolean(_) => BOOLEAN,
        }
    }
}
