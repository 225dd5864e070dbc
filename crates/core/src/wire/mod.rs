//! Encodes and decodes the protocol between a client and a node, without I/O.
//!
//! A connection starts with one word (8 bytes), the [`VERSION`]. After it every message is a [`Header`] of one word and a body of
//! whole words. Integers are little-endian. The client sends a [`Request`] and reads the answer, a [`Response`], before it sends
//! the next one.
//!
//! | file | holds |
//! | --- | --- |
//! | `table` | the definition of each request: type, name, layout versions, fields, who may send it |
//! | `fields` | the field types that `table` uses, and their validation |
//! | `request`, `params` | encoding requests, and checking those from the network |
//! | `response`, `rows`, `files` | decoding answers |
//! | `profile`, `setup` | the self-description that a node can append to its answer to LEADER |
//! | `sessions`, `statements` | the lists of a node's sessions, followers and statements |
//! | `zone` | the time zone that a client can append to OPEN |
//! | `link` | checking raft's messages between nodes, and sending their pages as deltas |
//! | `value`, `cursor` | SQL values, and the primitive fields that encode them |
//!
//! All input is untrusted. A decoder never reads past the body it was given, never panics and never allocates more than a small
//! multiple of that body's size.
//!
//! A tag such as `[protocol 4.1]` names the section of docs/internals/protocol.md that the line depends on.

mod cursor;
mod fields;
mod files;
pub mod fuzz;
pub mod link;
mod params;
mod profile;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod refusals;
mod refused;
mod release;
mod report;
mod request;
mod response;
mod rows;
mod sessions;
mod setup;
mod statements;
mod store;
mod table;
#[cfg(test)]
mod tests;
mod value;
#[cfg(test)]
mod vectors;
pub mod zone;

pub use crate::pages::Fingerprint;
pub use cursor::Malformed;
pub use files::{Files, Piece};
pub use params::Params;
pub use profile::{LeaderPriority, Location, Profile, WorkerTerms};
pub use refused::Refused;
pub use release::{Compatibility, Release};
pub use report::ConnectionReport;
pub use request::{When, encode_empty, encode_failure, encode_metrics, encode_more};
pub use response::{Changes, Response, Role, Update, Writer};
pub use rows::{End, Rows};
pub use sessions::{Follower, Process, SESSION_ENDED, SessionInfo, State, has_host_mark, host_mark};
pub use setup::{Setup, SharedSetting};
pub use statements::{StatementLine, Subject, Totals};
pub use store::StoreReport;
pub use table::Request;
pub use value::Value;
#[cfg(test)]
use {
    response::{File, Member, Status},
    table::{Spec, request_name, spec},
};

/// The protocol version, which a client sends as the first 8 bytes of a connection. [protocol 1]
pub const VERSION: u64 = 1;

/// The protocol version that clients sent before dqlite 1.0. Nodes still accept it. [protocol 1]
pub const VERSION_LEGACY: u64 = 0x8610_4dd7_6043_3fe5;

/// The size of a message header in bytes. [protocol 2]
pub const HEADER_LEN: usize = 8;

/// The maximum size of a request body that may reach dqlite's C code, in bytes. A body of 2 GiB would make a 32-bit buffer size
/// in that code overflow to zero. The code would then loop forever. [protocol 11]
pub const MAX_REQUEST_BODY: u64 = (1 << 31) - 8;

/// The header that precedes every body. [protocol 2]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// Length of the body in words of 8 bytes.
    pub words: u32,
    /// The message type. Requests and responses are numbered separately.
    pub kind: u8,
    /// The version of the layout of this message type.
    pub schema: u8,
}

impl Header {
    /// Parses a header. Any 8 bytes are valid; the last two are ignored.
    pub fn parse(bytes: &[u8; HEADER_LEN]) -> Self {
        let [a, b, c, d, kind, schema, _, _] = *bytes;
        Self {
            words: u32::from_le_bytes([a, b, c, d]),
            kind,
            schema,
        }
    }

    /// Returns true if the header is that of a FAILURE after which the transaction is known to be open.
    pub fn keeps_transaction(bytes: &[u8; HEADER_LEN]) -> bool {
        matches!(*bytes, [.., response::FAILURE, _, flags, _] if flags & 1 != 0)
    }

    /// Length of the body in bytes.
    pub fn body_len(self) -> u64 {
        u64::from(self.words) * 8
    }

    /// Returns true if this header belongs to a FAILURE response.
    pub fn is_failure(self) -> bool {
        self.kind == response::FAILURE
    }
}
