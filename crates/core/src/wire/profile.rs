//! Encodes and decodes a node's profile: a self-description that this library's nodes can append to their answer to a LEADER
//! request. [protocol 5.7]
//!
//! The client asks for the profile in the request's unused 8-byte field, which other dqlite implementations ignore. Asking
//! therefore costs no extra round trip and is safe with every node.

use super::cursor::{Cursor, Malformed, begin, finish, put_text, put_u64};
use super::release::Compatibility;
use super::setup::Setup;
use super::table::Request;

/// The magic value with which a client asks for the node's `Profile`. It is sent in the otherwise unused field of a LEADER
/// request, and must match vendor/glue/connections/node_profile.c.
const MARK: u64 = u64::from_le_bytes(*b"profile?");
/// The magic value with which a LEADER request asks for the location of a shared memory segment. The node publishes its applied
/// log index in that segment. [protocol 5.10]
const SHARING_MARK: u64 = u64::from_le_bytes(*b"sharing?");
/// The magic value with which a LEADER request asks for the node's note.
const NOTE_MARK: u64 = u64::from_le_bytes(*b"comment?");
/// Like `NOTE_MARK`, and also asks the node to test its disk with a write.
const CHECK_MARK: u64 = u64::from_le_bytes(*b"restart?");

const NEW: u64 = 1;
const EMPTY: u64 = 2;
const TLS: u64 = 4;
const PLAIN: u64 = 8;
/// Always set. A node cannot refuse a client before 0.10, and without this flag such a client silently checks its fences apart
/// from the commit, which lets a lease's former holder write.
const FENCES: u64 = 16;
const PREFERRED: u64 = 256;
const URGENT: u64 = 512;
const CREDENTIALS: u64 = 1 << 16;
const EXTENSIONS: u64 = 1 << 24;
const NODE_ID: u64 = 1 << 26;
const UNCHECKED: u64 = 1 << 33;
const COMPATIBILITY: u64 = 1 << 37;
/// Always set, because members and clients of 0.10 test it. [protocol 7.1]
const STOPS_READS: u64 = 1 << 38;
const WORKER_TERMS: u64 = 1 << 39;
const REPORTS_CHANGES: u64 = 1 << 44;

/// With this many bytes of a client's name, the longest profile fits into GLUE_PROFILE_SIZE.
const LONGEST_NAME: usize = 39;

/// A voter takes the leadership from a leader with a lower priority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum LeaderPriority {
    #[default]
    Normal,
    Preferred,
    Urgent,
}

/// What a worker needs to know to run a SELECT in its node's place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerTerms {
    /// Identifies the code that runs SQL.
    pub build: u64,
    /// The node logs statements that take so long. 0: none.
    pub slow_ms: u64,
}

/// Where a node's shared memory is. [protocol 5.10]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    /// The id of the segment with the `SharedState`.
    pub state: u64,
    /// The random number that both segments must contain.
    pub token: u64,
    /// The user id of their creator.
    pub user: u64,
    /// The node's time in ms since boot, by which the caller checks that both processes have the same clock.
    pub time: u64,
    /// The id of the segment with the `PendingPages`. A node of 0.10 has none.
    pub pending: Option<u64>,
}

/// A node's description of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profile {
    /// The node started with an empty directory and has not found a cluster to join yet.
    pub is_new: bool,
    /// The node has no data and knows no other member.
    pub is_empty: bool,
    /// The node is its cluster's only member, and does not know yet whether that cluster may continue.
    pub is_unchecked: bool,
    /// The expiry time of the node's certificate, in seconds since 1970. None without TLS.
    pub certificate_expiry: Option<u64>,
    /// The node accepts connections without TLS.
    pub accepts_plain: bool,
    /// The identity of the node's cluster as text. Empty if the node does not know it.
    pub identity: String,
    pub leader_priority: LeaderPriority,
    /// The id of the TLS secret in use, and of another one that is accepted.
    pub secret_ids: Vec<String>,
    /// The client whose certificate expires first, and that time.
    pub client_expiry: Option<(String, u64)>,
    /// The name of each native SQLite extension, and the checksum of its file or 0.
    pub extensions: Vec<(String, u64)>,
    /// The node's own id, by which a client recognizes it behind a forwarded port.
    pub node_id: Option<u64>,
    pub compatibility: Compatibility,
    /// None if the node has extensions, which may replace any function.
    pub worker_terms: Option<WorkerTerms>,
    /// The node serves CHANGES and FOOTPRINT.
    pub reports_changes: bool,
}

impl Profile {
    /// A note of this many bytes fits into GLUE_PROFILE_SIZE.
    pub const LONGEST_NOTE: usize = 8000;

    pub fn encode_note_request(out: &mut Vec<u8>) {
        encode_marked(NOTE_MARK, out);
    }

    pub fn encode_check_request(out: &mut Vec<u8>) {
        encode_marked(CHECK_MARK, out);
    }

    pub fn encode_note(note: &str, out: &mut Vec<u8>) {
        put_text(note.as_bytes(), out);
    }

    /// Decodes the response to `encode_note_request`.
    pub fn decode_note(body: &[u8]) -> Result<(Option<String>, Option<Setup>), Malformed> {
        let Some(mut from) = appendix(body)? else {
            return Ok((None, None));
        };
        let note = String::from_utf8_lossy(from.text("note")?).into_owned();
        Ok((Some(note).filter(|it| !it.is_empty()), Some(Setup::decode(&mut from)?)))
    }

    /// Appends a LEADER request that asks whether the node's cluster was recovered from the one with this short id.
    pub fn encode_recovery_request(cluster: u64, out: &mut Vec<u8>) {
        encode_marked(cluster, out);
    }

    /// Appends a LEADER request that also asks the node for a description of itself (its `Profile`).
    pub fn encode_request(out: &mut Vec<u8>) {
        encode_marked(MARK, out);
    }

    /// Appends a LEADER request that also asks for the location of a shared memory segment. The node publishes its applied log
    /// index in that segment.
    pub fn encode_location_request(out: &mut Vec<u8>) {
        encode_marked(SHARING_MARK, out);
    }

    /// Decodes the location of the shared memory segment in which a node publishes its applied log index. `body` is the response
    /// to `encode_location_request`. Returns None if the node has not sent a location.
    pub fn decode_location(body: &[u8]) -> Result<Option<Location>, Malformed> {
        let Some(mut from) = appendix(body)? else {
            return Ok(None);
        };
        Ok(Some(Location {
            state: from.u64("segment")?,
            token: from.u64("token")?,
            user: from.u64("user")?,
            time: from.u64("time")?,
            pending: from.u64("second segment").ok(),
        }))
    }

    /// Appends the encoded profile (the node's description of itself) to `out`, after the standard fields of a NODE response.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let has_credentials = !self.secret_ids.is_empty() || self.client_expiry.is_some();
        let flags = [
            (has_credentials, CREDENTIALS),
            (self.leader_priority == LeaderPriority::Preferred, PREFERRED),
            (self.leader_priority == LeaderPriority::Urgent, URGENT),
            (self.is_new, NEW),
            (!self.extensions.is_empty(), EXTENSIONS),
            (self.is_empty, EMPTY),
            (self.is_unchecked, UNCHECKED),
            (self.certificate_expiry.is_some(), TLS),
            (self.accepts_plain, PLAIN),
            (true, FENCES | COMPATIBILITY | STOPS_READS),
            (self.node_id.is_some(), NODE_ID),
            (self.worker_terms.is_some(), WORKER_TERMS),
            (self.reports_changes, REPORTS_CHANGES),
        ];
        put_u64(flags.iter().filter(|(set, _)| *set).map(|(_, bit)| bit).sum(), out);
        put_u64(self.certificate_expiry.unwrap_or(0), out);
        put_text(self.identity.as_bytes(), out);
        if has_credentials {
            let (name, expiry) = self.client_expiry.clone().unwrap_or_default();
            put_text(self.secret_ids.join(",").as_bytes(), out);
            put_text(&name.as_bytes()[..name.len().min(LONGEST_NAME)], out);
            put_u64(expiry, out);
        }
        if !self.extensions.is_empty() {
            put_u64(self.extensions.len() as u64, out);
        }
        for (name, checksum) in &self.extensions {
            put_text(name.as_bytes(), out);
            put_u64(*checksum, out);
        }
        if let Some(id) = self.node_id {
            put_u64(id, out);
        }
        put_u64(self.compatibility.to_word(), out);
        if let Some(terms) = self.worker_terms {
            put_u64(terms.build, out);
            put_u64(terms.slow_ms, out);
        }
    }

    /// Decodes a node's description of itself from the body of a NODE response. Returns None if the node has sent no description.
    pub fn decode(body: &[u8]) -> Result<Option<Self>, Malformed> {
        let Some(mut from) = appendix(body)? else {
            return Ok(None);
        };
        let (flags, expiry) = (from.u64("profile flags")?, from.u64("certificate expiry")?);
        let mut text = |what| from.text(what).map(|it| String::from_utf8_lossy(it).into_owned());
        let identity = text("cluster identity")?;
        let (secrets, client, client_expiry) = match flags & CREDENTIALS {
            0 => Default::default(),
            _ => (text("secret ids")?, text("client name")?, from.u64("client expiry")?),
        };
        Ok(Some(Self {
            is_new: flags & NEW != 0,
            is_empty: flags & EMPTY != 0,
            is_unchecked: flags & UNCHECKED != 0,
            certificate_expiry: (flags & TLS != 0).then_some(expiry),
            accepts_plain: flags & PLAIN != 0,
            reports_changes: flags & REPORTS_CHANGES != 0,
            leader_priority: match flags & (PREFERRED | URGENT) {
                0 => LeaderPriority::Normal,
                PREFERRED => LeaderPriority::Preferred,
                _ => LeaderPriority::Urgent,
            },
            identity,
            secret_ids: secrets.split_terminator(',').map(str::to_owned).collect(),
            client_expiry: (client_expiry != 0).then_some((client, client_expiry)),
            extensions: if flags & EXTENSIONS == 0 {
                Vec::new()
            } else {
                extensions(&mut from)?
            },
            node_id: (flags & NODE_ID != 0).then(|| from.u64("own id")).transpose()?,
            compatibility: match flags & COMPATIBILITY {
                0 => Compatibility::UNSTATED,
                _ => Compatibility::from_word(from.u64("releases")?),
            },
            worker_terms: match flags & WORKER_TERMS {
                0 => None,
                _ => Some(WorkerTerms {
                    build: from.u64("build")?,
                    slow_ms: from.u64("slow statements")?,
                }),
            },
        }))
    }
}

fn extensions(from: &mut Cursor<'_>) -> Result<Vec<(String, u64)>, Malformed> {
    let mut all = Vec::new();
    for _ in 0..from.u64("number of extensions")? {
        let name = String::from_utf8_lossy(from.text("extension")?).into_owned();
        all.push((name, from.u64("checksum")?));
    }
    Ok(all)
}

fn encode_marked(mark: u64, out: &mut Vec<u8>) {
    let start = begin(Request::Leader.kind(), 0, out);
    put_u64(mark, out);
    finish(start, out);
}

/// Returns a cursor over the bytes that follow the standard fields of a NODE response, or None if there are none.
fn appendix(body: &[u8]) -> Result<Option<Cursor<'_>>, Malformed> {
    let mut from = Cursor::new(body);
    from.u64("node id")?;
    from.text("node address")?;
    Ok((!from.is_empty()).then_some(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_is_optional_and_survives_the_wire() {
        let mut body = Vec::new();
        put_u64(7, &mut body);
        put_text(b"10.0.0.7:9001", &mut body);
        assert_eq!(Profile::decode(&body).unwrap(), None);
        let profile = Profile {
            is_empty: true,
            worker_terms: Some(WorkerTerms { build: 7, slow_ms: 9 }),
            node_id: Some(7),
            secret_ids: vec!["0123ABCD".to_owned(), "4567ABCD".to_owned()],
            client_expiry: Some(("app".to_owned(), 7)),
            extensions: vec![("vec0".to_owned(), 7)],
            leader_priority: LeaderPriority::Preferred,
            certificate_expiry: Some(1_800_000_000),
            identity: "text\n".to_owned(),
            ..Profile::default()
        };
        profile.encode(&mut body);
        assert_eq!(Profile::decode(&body).unwrap(), Some(profile));
        assert!(Profile::decode(&body[..body.len() - 8]).is_err());
    }

    #[test]
    fn every_profile_has_the_flags_that_other_releases_test() {
        let mut bytes = Vec::new();
        Profile::default().encode(&mut bytes);
        assert_eq!(Cursor::new(&bytes).u64("flags").unwrap(), 16 | 1 << 37 | 1 << 38);
    }
}
