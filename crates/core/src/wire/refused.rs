//! Defines the error for a request that must not reach dqlite's C code.

use super::cursor::Malformed;

/// SQLITE_ERROR, for errors without a more specific code. [protocol 8]
pub(super) const ERROR: u64 = 1;
/// SQLITE_PROTOCOL, the error code for a request that asks for an unknown response format. [protocol 8]
pub(super) const PROTOCOL: u64 = 15;
/// dqlite's error code for a request that it cannot parse. [protocol 8]
pub(super) const PARSE: u64 = 1005;

/// The code and message of the FAILURE response to a request that must not reach dqlite's C code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The error code. It matches upstream dqlite's code for the same error, if there is one.
    pub code: u64,
    pub message: String,
}

impl Refused {
    pub(super) fn new(code: u64, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
        }
    }

    /// Creates the error for an unknown request type. The text is the same as in dqlite's C code, because other clients may match
    /// on it.
    pub(super) fn unknown_type() -> Self {
        Self::new(PARSE, "unrecognized request type")
    }

    /// Prefixes the message with the name of a field or request.
    pub(super) fn within(mut self, place: &str) -> Self {
        self.message.insert_str(0, ": ");
        self.message.insert_str(0, place);
        self
    }
}

impl From<Malformed> for Refused {
    fn from(malformed: Malformed) -> Self {
        Self::new(PARSE, malformed.to_string())
    }
}
