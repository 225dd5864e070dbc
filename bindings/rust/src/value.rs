//! Values of SQL.

use std::ptr::null;
use std::{fmt, slice};

use crate::ffi::{self, RawValue};

/// A value of SQL, as a parameter or in a row.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// NULL
    Null,
    /// An integer, also of a BOOLEAN column, or seconds since 1970 of a DATETIME column.
    Integer(i64),
    /// A floating-point number.
    Real(f64),
    /// A text.
    Text(String),
    /// A blob, or a text that is not UTF-8.
    Blob(Vec<u8>),
}

/// A value of SQL that borrows its bytes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ValueRef<'a> {
    /// NULL
    Null,
    /// An integer, also of a BOOLEAN column, or seconds since 1970 of a DATETIME column.
    Integer(i64),
    /// A floating-point number.
    Real(f64),
    /// A text. It is UTF-8 unless somebody stored other bytes.
    Text(&'a [u8]),
    /// A blob, or a text that contains a NUL.
    Blob(&'a [u8]),
}

impl ValueRef<'_> {
    /// The result points to the bytes that `self` borrows.
    pub(crate) fn to_raw(self) -> RawValue {
        let mut raw = RawValue::default();
        match self {
            Self::Null => {}
            Self::Integer(integer) => (raw.kind, raw.integer) = (ffi::INTEGER, integer),
            Self::Real(real) => (raw.kind, raw.real) = (ffi::FLOAT, real),
            Self::Text(bytes) => {
                (raw.kind, raw.data, raw.size) = (ffi::TEXT, bytes.as_ptr().cast(), bytes.len() as u64);
            }
            Self::Blob(bytes) => {
                (raw.kind, raw.data, raw.size) = (ffi::BLOB, bytes.as_ptr().cast(), bytes.len() as u64);
            }
        }
        raw
    }

    /// Borrows a value of the library.
    ///
    /// # Safety
    /// `data` points to `size` bytes that stay unchanged while the result lives, or one of the two is 0.
    pub(crate) unsafe fn from_raw(raw: &RawValue) -> Self {
        let bytes = if raw.data.is_null() || raw.size == 0 {
            &[]
        } else {
            // SAFETY: the caller's promise; what lies in memory has a size that fits.
            unsafe { slice::from_raw_parts(raw.data.cast::<u8>(), raw.size as usize) }
        };
        match raw.kind {
            ffi::INTEGER | ffi::UNIXTIME | ffi::BOOLEAN => Self::Integer(raw.integer),
            ffi::FLOAT => Self::Real(raw.real),
            ffi::TEXT | ffi::ISO8601 => Self::Text(bytes),
            ffi::BLOB => Self::Blob(bytes),
            _ => Self::Null,
        }
    }
}

/// Writes nothing for NULL, and replacement characters for bytes that are not UTF-8.
impl fmt::Display for ValueRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Null => Ok(()),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Real(number) => write!(f, "{number}"),
            Self::Text(bytes) | Self::Blob(bytes) => f.write_str(&String::from_utf8_lossy(bytes)),
        }
    }
}

impl Default for RawValue {
    fn default() -> Self {
        Self {
            kind: ffi::NULL,
            integer: 0,
            real: 0.0,
            data: null(),
            size: 0,
        }
    }
}

impl From<ValueRef<'_>> for Value {
    fn from(value: ValueRef<'_>) -> Self {
        match value {
            ValueRef::Null => Self::Null,
            ValueRef::Integer(integer) => Self::Integer(integer),
            ValueRef::Real(real) => Self::Real(real),
            ValueRef::Text(bytes) => str::from_utf8(bytes).map_or_else(|_| Self::Blob(bytes.to_owned()), Self::from),
            ValueRef::Blob(bytes) => Self::Blob(bytes.to_owned()),
        }
    }
}

// With a second type of integer here, `5_000_000_000.into()` would no longer compile. `params!` takes the other types.
impl From<i64> for Value {
    fn from(value: i64) -> Self {
        Self::Integer(value)
    }
}

impl From<f64> for Value {
    fn from(value: f64) -> Self {
        Self::Real(value)
    }
}

impl From<bool> for Value {
    fn from(value: bool) -> Self {
        Self::Integer(value.into())
    }
}

impl From<&str> for Value {
    fn from(value: &str) -> Self {
        Self::Text(value.to_owned())
    }
}

impl From<String> for Value {
    fn from(value: String) -> Self {
        Self::Text(value)
    }
}

impl From<Vec<u8>> for Value {
    fn from(value: Vec<u8>) -> Self {
        Self::Blob(value)
    }
}

impl<T: Into<Self>> From<Option<T>> for Value {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}
