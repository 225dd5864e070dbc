//! Values of SQL.

use std::ptr::null;
use std::slice;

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

impl Value {
    /// Borrows the bytes of `self`.
    pub(crate) fn to_raw(&self) -> RawValue {
        let bytes = |kind, bytes: &[u8]| RawValue {
            kind,
            data: bytes.as_ptr().cast(),
            size: bytes.len() as u64,
            ..RawValue::default()
        };
        match self {
            Self::Null => RawValue::default(),
            Self::Integer(integer) => RawValue {
                kind: ffi::INTEGER,
                integer: *integer,
                ..RawValue::default()
            },
            Self::Real(real) => RawValue {
                kind: ffi::FLOAT,
                real: *real,
                ..RawValue::default()
            },
            Self::Text(text) => bytes(ffi::TEXT, text.as_bytes()),
            Self::Blob(blob) => bytes(ffi::BLOB, blob),
        }
    }

    /// Copies a value of the library.
    ///
    /// # Safety
    /// `data` points to `size` readable bytes, or one of them is 0.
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
            ffi::TEXT | ffi::ISO8601 => match str::from_utf8(bytes) {
                Ok(text) => Self::Text(text.to_owned()),
                Err(_) => Self::Blob(bytes.to_owned()),
            },
            ffi::BLOB => Self::Blob(bytes.to_owned()),
            _ => Self::Null,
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
