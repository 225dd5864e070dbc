//! Encodes requests, and checks those that come from the network.

use super::cursor::{Cursor, begin, finish, put_blob, put_text, put_u64};
use super::params::Params;
use super::refused::{PARSE, Refused};
use super::response::{EMPTY, FAILURE, METRICS};
use super::table::{Request, request_name, spec};
use super::{Header, MAX_REQUEST_BODY};

/// An upper bound of a request's size in bytes without its variable-length data: the header, the fixed-size fields and the
/// padding.
const LEAST: usize = 128;

/// The offset of the header's two unused bytes. [protocol 2]
const EXTRA: usize = 6;

/// A condition on an EXEC or EXEC_SQL request: the transaction state that the connection must be in for the request to run.
///
/// The condition is sent in the header's unused bytes, which upstream dqlite ignores. If the condition is not met, this library's
/// nodes answer with error code 12 (unknown statement). See vendor/glue/gateway/requests.c.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    Always = 0,
    InTransaction = 1,
    OutsideTransaction = 2,
    /// Like `InTransaction`, and also marks a bulk request. The parameters of a bulk request hold several sets of values or
    /// several statements. [protocol 5.4]
    Bulk = 3,
    /// Like `InTransaction`, and only if the previous request was answered with a RESULT.
    AfterSuccess = 4,
    /// Marks the BEGIN of a whole transaction. [protocol 5.4]
    BeginsWhole = 5,
    /// Like `AfterSuccess`, also for queries and after their rows. The leader keeps a copy of the answer.
    InWhole = 6,
    /// Like `InWhole`, for COMMIT, which runs only if its receipt can hold the answers that the leader has kept.
    EndsWhole = 7,
}

impl Header {
    /// Validates a request's type, layout version (`schema`) and size, before its body arrives.
    pub fn check_request(self) -> Result<(), Refused> {
        let Some(spec) = spec(self.kind) else {
            let refused = Refused::unknown_type();
            return Err(refused.within(&format!("{} {}", request_name(self.kind), self.kind)));
        };
        if self.schema > spec.schema {
            let refused = Refused::new(spec.bad_schema, "unrecognized schema version");
            return Err(refused.within(spec.name));
        }
        // The engine neither answers a body of no words nor reads on. [protocol 2]
        if self.words == 0 {
            return Err(Refused::new(PARSE, "a body of no words").within(spec.name));
        }
        if self.body_len() > MAX_REQUEST_BODY {
            let message = format!("a body of {} bytes is too long", self.body_len());
            return Err(Refused::new(PARSE, message).within(spec.name));
        }
        Ok(())
    }

    /// Returns true if the request is allowed only as the first one of a connection.
    pub fn comes_first(self) -> bool {
        spec(self.kind).is_some_and(|spec| !spec.client)
    }

    /// Returns true if the request changes the members, their roles or the leader.
    pub fn administers(self) -> bool {
        spec(self.kind).is_some_and(|spec| spec.administers)
    }
}

impl<'a> Request<'a> {
    /// The OPEN flag with which a session passes a node that holds its clients until a restore. [protocol 5]
    pub const OPEN_FOR_RESTORE: u64 = 32;

    /// Appends the request with its header, in the lowest schema (layout version) that can encode it.
    ///
    /// The caller must ensure that no text contains a NUL and that the body is at most [`MAX_REQUEST_BODY`] bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.encode_as(self.schema(), out);
    }

    /// Like `encode`, but the request runs only if the condition `when` is met. Upstream dqlite ignores the condition.
    pub fn encode_when(&self, when: When, out: &mut Vec<u8>) {
        let start = out.len();
        self.encode(out);
        out[start + EXTRA] = when as u8;
    }

    pub(super) fn encode_as(&self, schema: u8, out: &mut Vec<u8>) {
        let start = begin(self.kind(), schema, out);
        let body = out.len();
        self.put_fields(schema, out);
        // A request without fields is one unused word, because no body may be empty.
        if out.len() == body {
            put_u64(0, out);
        }
        finish(start, out);
    }

    /// Returns an upper bound of the bytes that `encode` appends.
    pub fn room(&self) -> usize {
        let (text, params) = match *self {
            Self::Exec { params, .. } | Self::Query { params, .. } => (0, params),
            Self::ExecSql { sql, params, .. } | Self::QuerySql { sql, params, .. } => (sql.len(), params),
            Self::Prepare { sql, .. } => (sql.len(), Params::NONE),
            Self::Open { name, vfs, .. } => (name.len() + vfs.len(), Params::NONE),
            Self::Report { lines } => (lines.len(), Params::NONE),
            Self::Dump { name } => (name.len(), Params::NONE),
            Self::Connect { address, .. } | Self::Pulse { address, .. } | Self::Add { address, .. } => {
                (address.len(), Params::NONE)
            }
            Self::Join { leader, .. } => (leader.len(), Params::NONE),
            Self::Stage { numbers, pages } | Self::CommitPages { numbers, pages, .. } => {
                (numbers.len() + pages.len(), Params::NONE)
            }
            Self::CommitFenced {
                fences, numbers, pages, ..
            } => (fences.len() + numbers.len() + pages.len(), Params::NONE),
            _ => (0, Params::NONE),
        };
        LEAST + text + params.room()
    }

    /// Decodes an untrusted request, and refuses it if it could harm dqlite's C code.
    pub fn decode(header: Header, body: &'a [u8]) -> Result<Self, Refused> {
        header.check_request()?;
        let name = request_name(header.kind);
        if header.body_len() != body.len() as u64 {
            let message = format!("{} bytes of a body of {}", body.len(), header.body_len());
            return Err(Refused::new(PARSE, message).within(name));
        }
        let mut from = Cursor::new(body);
        Self::get_fields(header.kind, header.schema, &mut from).map_err(|refused| refused.within(name))
    }

    /// Returns the request's protocol name, for error messages.
    pub fn name(&self) -> &'static str {
        request_name(self.kind())
    }
}

/// Appends MORE, which asks for the rows behind a short first part. It belongs to its query, so it has no answer and no number of its
/// own, and is refused anywhere else. [protocol 7.1]
pub fn encode_more(out: &mut Vec<u8>) {
    const MORE: u8 = 216;
    let start = begin(MORE, 0, out);
    put_u64(0, out);
    finish(start, out);
}

/// Appends an EMPTY response. The `listener` module uses it to answer a request without involving dqlite's C code.
pub fn encode_empty(out: &mut Vec<u8>) {
    let start = begin(EMPTY, 0, out);
    put_u64(0, out);
    finish(start, out);
}

/// Appends a METRICS response.
pub fn encode_metrics(text: &[u8], out: &mut Vec<u8>) {
    let start = begin(METRICS, 0, out);
    put_blob(text, out);
    finish(start, out);
}

/// Appends a FAILURE response. The `listener` module uses it to refuse a request before dqlite's C code handles it. `message` is
/// truncated at its first NUL.
pub fn encode_failure(code: u64, message: &str, out: &mut Vec<u8>) {
    let text = message.split('\0').next().unwrap_or_default();
    let start = begin(FAILURE, 0, out);
    put_u64(code, out);
    put_text(text.as_bytes(), out);
    finish(start, out);
}
