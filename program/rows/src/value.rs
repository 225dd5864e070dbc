//! Values of SQL, and the encodings of text.

use std::hash::{Hash, Hasher};

/// A stored value. Two values are equal only if their types and all their bits are.
#[derive(Clone, Debug)]
pub enum Value {
    Null,
    Integer(i64),
    Real(f64),
    Text(String),
    /// The bytes of a text that is not valid in the database's encoding.
    InvalidText(Vec<u8>),
    Blob(Vec<u8>),
}

impl Value {
    /// Returns the content of a valid text.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::Text(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the type's rank in SQLite's order, the bits of a number, and the bytes of a text or blob.
    pub(crate) fn parts(&self) -> (u8, u64, &[u8]) {
        match self {
            Self::Null => (0, 0, &[]),
            Self::Integer(integer) => (1, integer.cast_unsigned(), &[]),
            Self::Real(real) => (2, real.to_bits(), &[]),
            Self::Text(text) => (3, 0, text.as_bytes()),
            Self::InvalidText(bytes) => (4, 0, bytes),
            Self::Blob(bytes) => (5, 0, bytes),
        }
    }

    /// Returns the bytes of memory that the value takes.
    pub fn memory(&self) -> usize {
        size_of::<Self>() + self.parts().2.len()
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for Value {}

impl Hash for Value {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.parts().hash(state);
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Encoding {
    #[default]
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl Encoding {
    /// Returns a `Text`, or an `InvalidText`.
    pub fn decode(self, bytes: &[u8]) -> Value {
        let utf16 = |unit: fn([u8; 2]) -> u16| match bytes.as_chunks() {
            (units, []) => char::decode_utf16(units.iter().copied().map(unit))
                .map(Result::ok)
                .collect(),
            _ => None,
        };
        let text = match self {
            Self::Utf8 => str::from_utf8(bytes).ok().map(str::to_owned),
            Self::Utf16Le => utf16(u16::from_le_bytes),
            Self::Utf16Be => utf16(u16::from_be_bytes),
        };
        text.map_or_else(|| Value::InvalidText(bytes.to_vec()), Value::Text)
    }

    pub fn encode(self, text: &str) -> Vec<u8> {
        match self {
            Self::Utf8 => text.into(),
            Self::Utf16Le => text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            Self::Utf16Be => text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        }
    }
}
