//! Converts between Rust's types and values of SQL.

use crate::ffi::RawValue;
use crate::value::{Value, ValueRef};

/// Makes a statement's parameters from values of different types: `params![1, "text", None::<f64>]`.
#[macro_export]
macro_rules! params {
    ($($value:expr),* $(,)?) => {
        &[$($crate::Value::from($crate::ToSql::to_sql(&$value))),*] as &[$crate::Value]
    };
}

/// A type that can be a parameter of a statement.
pub trait ToSql {
    /// Returns the value that SQLite gets.
    fn to_sql(&self) -> ValueRef<'_>;
}

/// A type that can be read from a column.
pub trait FromSql: Sized {
    /// Returns `None` if the value has another type or is out of range.
    fn from_sql(value: ValueRef<'_>) -> Option<Self>;
}

/// The results point into `values`.
pub(crate) fn raw_values<T: ToSql>(values: &[T]) -> Vec<RawValue> {
    values.iter().map(|value| value.to_sql().to_raw()).collect()
}

macro_rules! to_sql {
    ($($rust:ty),* => |$value:ident| $sql:expr) => {$(
        impl ToSql for $rust {
            fn to_sql(&self) -> ValueRef<'_> {
                let $value = self;
                $sql
            }
        }
    )*};
}

to_sql!(bool, i8, i16, i32, u8, u16, u32 => |value| ValueRef::Integer((*value).into()));
to_sql!(i64 => |value| ValueRef::Integer(*value));
to_sql!(f32 => |value| ValueRef::Real((*value).into()));
to_sql!(f64 => |value| ValueRef::Real(*value));
to_sql!(str, String => |value| ValueRef::Text(value.as_bytes()));
to_sql!([u8], Vec<u8> => |value| ValueRef::Blob(value));
to_sql!(ValueRef<'_> => |value| *value);
to_sql!(Value => |value| match value {
    Value::Null => ValueRef::Null,
    Value::Integer(integer) => integer.to_sql(),
    Value::Real(real) => real.to_sql(),
    Value::Text(text) => text.to_sql(),
    Value::Blob(blob) => blob.to_sql(),
});

impl<const N: usize> ToSql for [u8; N] {
    fn to_sql(&self) -> ValueRef<'_> {
        ValueRef::Blob(self)
    }
}

impl<T: ToSql + ?Sized> ToSql for &T {
    fn to_sql(&self) -> ValueRef<'_> {
        (**self).to_sql()
    }
}

impl<T: ToSql> ToSql for Option<T> {
    fn to_sql(&self) -> ValueRef<'_> {
        self.as_ref().map_or(ValueRef::Null, T::to_sql)
    }
}

macro_rules! integers_from_sql {
    ($($rust:ty),*) => {$(
        impl FromSql for $rust {
            fn from_sql(value: ValueRef<'_>) -> Option<Self> {
                i64::from_sql(value)?.try_into().ok()
            }
        }
    )*};
}

integers_from_sql!(i8, i16, i32, isize, u8, u16, u32, u64, usize);

impl FromSql for i64 {
    fn from_sql(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Integer(integer) => Some(integer),
            _ => None,
        }
    }
}

impl FromSql for bool {
    fn from_sql(value: ValueRef<'_>) -> Option<Self> {
        i64::from_sql(value).map(|integer| integer != 0)
    }
}

impl FromSql for f64 {
    fn from_sql(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Real(real) => Some(real),
            ValueRef::Integer(integer) => Some(integer as Self),
            _ => None,
        }
    }
}

/// Also takes a blob that is UTF-8, because a text with a NUL arrives as a blob.
impl FromSql for String {
    fn from_sql(value: ValueRef<'_>) -> Option<Self> {
        Self::from_utf8(Vec::from_sql(value)?).ok()
    }
}

impl FromSql for Vec<u8> {
    fn from_sql(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Text(bytes) | ValueRef::Blob(bytes) => Some(bytes.to_vec()),
            _ => None,
        }
    }
}

impl FromSql for Value {
    fn from_sql(value: ValueRef<'_>) -> Option<Self> {
        Some(value.into())
    }
}

impl<T: FromSql> FromSql for Option<T> {
    fn from_sql(value: ValueRef<'_>) -> Option<Self> {
        match value {
            ValueRef::Null => Some(None),
            _ => T::from_sql(value).map(Some),
        }
    }
}
