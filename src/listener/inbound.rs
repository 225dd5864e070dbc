//! Checks the requests that a client sends, without I/O.
//!
//! The dqlite engine trusts its clients: a malformed request can crash it, block it or demote a voter. It also mistakes a
//! database name ending in `-wal` or `-journal` for another database's file, which loses acknowledged writes.

use super::permissions;
use crate::net::key::{self, Destination, Key};
use crate::tls::Rights;
use crate::wire::{self, HEADER_LEN, Header, Refused, Request};

const WORD: usize = 8;

/// The error code SQLITE_TOOBIG.
const TOO_BIG: u64 = 18;
/// The dqlite engine's error code for a malformed request.
pub(super) const PARSE: u64 = 1005;

/// The result of checking a connection's first request, which may have arrived only in part.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The request is incomplete. Holds the number of further bytes needed to continue the check.
    More(usize),
    /// A complete and valid request of a client.
    Request,
    /// The request comes from another node, which is opening a Raft or heartbeat connection.
    Link {
        id: u64,
        address: String,
        cluster: Option<u64>,
    },
    /// A JOIN request, which asks this node to join a cluster as node `id`. `leader` is the address of that cluster's leader.
    Join { id: u64, leader: String },
    /// A METRICS request, from another process that shares the node.
    Metrics { format: u64 },
    /// A request that must not reach the dqlite engine.
    Refused(Refused),
    /// The first 8 bytes are not a version number of dqlite's protocol.
    Stranger,
}

/// A buffer for the start of a connection: the protocol version and the first request. It never asks for bytes beyond that
/// request, so later requests stay in the socket for the dqlite engine to read.
#[derive(Default)]
pub(super) struct Greeting {
    bytes: Vec<u8>,
    has_sent_key: bool,
}

impl Greeting {
    /// Returns the buffer for arriving bytes. Append no more than [`Step::More`] asked for.
    pub(super) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Removes and returns the key for a private node, once it has arrived in front of the protocol version.
    pub(super) fn take_key(&mut self) -> Option<Key> {
        let key = self.bytes.strip_prefix(key::WORD)?.try_into().ok()?;
        self.bytes.clear();
        self.has_sent_key = true;
        Some(key)
    }

    /// Returns the member to which the client wants a connection, once its address has arrived after the key.
    pub(super) fn destination(&self) -> Option<&Destination> {
        self.bytes.strip_prefix(key::RELAY)?.try_into().ok()
    }

    pub(super) fn asks_for_leader(&self) -> bool {
        const LEADER: u8 = 0;
        let head = self.bytes.get(WORD..).and_then(<[u8]>::first_chunk);
        head.is_some_and(|head| Header::parse(head).kind == LEADER)
    }

    /// Returns the word of a LEADER request.
    pub(super) fn leader_mark(&self) -> Option<u64> {
        let word = self.bytes.get(WORD + HEADER_LEN..)?.first_chunk()?;
        self.asks_for_leader().then(|| u64::from_le_bytes(*word))
    }

    /// Fails if `rights` do not permit the connection's first request. Call it once that request is complete.
    pub(super) fn check_rights(&self, rights: Rights) -> Result<(), Refused> {
        let head = self.bytes.get(WORD..).and_then(<[u8]>::first_chunk);
        head.map_or(Ok(()), |head| permissions::check_request(rights, Header::parse(head)))
    }

    /// Applies `rule` to the connection's first request, which must be complete and valid.
    pub(super) fn check(&self, rule: impl FnOnce(Header, &[u8]) -> Result<(), Refused>) -> Result<(), Refused> {
        let request = self.bytes.get(WORD..).and_then(<[u8]>::split_first_chunk);
        request.map_or(Ok(()), |(head, body)| rule(Header::parse(head), body))
    }

    pub(super) fn step(&self, limit: u64) -> Step {
        let missing = |end: usize| Step::More(end.saturating_sub(self.bytes.len()));
        let Some((version, rest)) = self.bytes.split_first_chunk() else {
            return missing(WORD);
        };
        if version == key::WORD && !self.has_sent_key && rest.len() < size_of::<Key>() {
            return missing(WORD + size_of::<Key>());
        }
        if version == key::RELAY && self.has_sent_key && rest.len() < size_of::<Destination>() {
            return missing(WORD + size_of::<Destination>());
        }
        if !matches!(u64::from_le_bytes(*version), wire::VERSION | wire::VERSION_LEGACY) {
            return Step::Stranger;
        }
        let Some((head, body)) = rest.split_first_chunk() else {
            return missing(WORD + HEADER_LEN);
        };
        let header = match check_header(head, limit) {
            Ok(header) => header,
            Err(refused) => return Step::Refused(refused),
        };
        let length = usize::try_from(header.body_len()).unwrap_or(usize::MAX);
        if body.len() < length {
            return Step::More(length - body.len());
        }
        match Request::decode(header, body) {
            Err(refused) => Step::Refused(refused),
            Ok(Request::Connect { id, address } | Request::Pulse { id, address }) => match str::from_utf8(address) {
                Ok(address) => Step::Link {
                    id,
                    address: address.to_owned(),
                    cluster: word_after(address, body),
                },
                Err(_) => Step::Refused(parse("the address of a member: not UTF-8")),
            },
            Ok(Request::Join { id, leader }) => match str::from_utf8(leader) {
                Ok(leader) => Step::Join {
                    id,
                    leader: leader.to_owned(),
                },
                Err(_) => Step::Refused(parse("JOIN: leader: not UTF-8")),
            },
            Ok(Request::Metrics { format }) => Step::Metrics { format },
            Ok(_) => Step::Request,
        }
    }
}

/// Validates the second and later requests of a connection. Each takes two steps: first the header, then the body.
#[derive(Default)]
pub(super) struct LaterRequests {
    header: Option<Header>,
}

impl LaterRequests {
    /// Applies `rule` to the present request. Call it between [`Self::header`] and [`Self::body`].
    pub(super) fn check(&self, rule: impl FnOnce(Header) -> Result<(), Refused>) -> Result<(), Refused> {
        self.header.map_or(Ok(()), rule)
    }

    /// Validates a request's header, before memory is allocated for its body.
    pub(super) fn header(&mut self, bytes: &[u8; HEADER_LEN], limit: u64, rights: Rights) -> Result<(), Refused> {
        let header = check_header(bytes, limit)?;
        if header.comes_first() {
            return Err(parse(
                "CONNECT, JOIN, PULSE and METRICS: only the first request of a connection may be one",
            ));
        }
        permissions::check_request(rights, header)?;
        self.header = Some(header);
        Ok(())
    }

    /// Validates the body that belongs to the last header.
    pub(super) fn body(&mut self, body: &[u8]) -> Result<(), Refused> {
        self.header
            .take()
            .map_or(Ok(()), |header| Request::decode(header, body).map(drop))
    }
}

/// Returns the word that follows the id and the address in CONNECT or PULSE. go-dqlite sends none.
fn word_after(address: &str, body: &[u8]) -> Option<u64> {
    let word = body
        .get(WORD + (address.len() + 1).next_multiple_of(WORD)..)?
        .first_chunk()?;
    Some(u64::from_le_bytes(*word))
}

fn check_header(bytes: &[u8; HEADER_LEN], limit: u64) -> Result<Header, Refused> {
    let header = Header::parse(bytes);
    header.check_request()?;
    if header.body_len() > limit {
        return Err(Refused {
            code: TOO_BIG,
            message: format!(
                "a request of {} bytes, where at most {limit} are taken",
                header.body_len()
            ),
        });
    }
    Ok(header)
}

fn parse(message: &str) -> Refused {
    Refused {
        code: PARSE,
        message: message.to_owned(),
    }
}

#[cfg(test)]
mod tests;
