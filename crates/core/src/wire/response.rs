//! Decodes the responses that a node sends to a client (docs/internals/protocol.md, section 6).

use super::Header;
use super::cursor::{Cursor, Malformed};
use super::rows::Rows;
use super::sessions::{self, Follower, SessionInfo};
use super::statements::{self, StatementLine};
use super::store::{self, StoreReport};
use crate::pages::{Fingerprint, PAGE_SIZE, Page, Position, UNKNOWN, Version};
use crate::receipts::{Outcome, Receipt};

/// The type codes of responses.
mod kind {
    pub(super) const FAILURE: u8 = 0;
    pub(super) const NODE: u8 = 1;
    pub(super) const WELCOME: u8 = 2;
    pub(super) const NODES: u8 = 3;
    pub(super) const DB: u8 = 4;
    pub(super) const STMT: u8 = 5;
    pub(super) const RESULT: u8 = 6;
    pub(super) const ROWS: u8 = 7;
    pub(super) const EMPTY: u8 = 8;
    pub(super) const FILES: u8 = 9;
    pub(super) const METADATA: u8 = 10;
    pub(super) const STATUS: u8 = 200;
    pub(super) const INDEX: u8 = 202;
    pub(super) const SNAPSHOT: u8 = 204;
    pub(super) const PAGES: u8 = 205;
    pub(super) const WRITER: u8 = 208;
    pub(super) const OUTCOME: u8 = 209;
    pub(super) const VERSION: u8 = 210;
    pub(super) const SESSIONS: u8 = 220;
    pub(super) const PROGRESS: u8 = 222;
    pub(super) const REPLICA: u8 = 223;
    pub(super) const STORE: u8 = 224;
    pub(super) const METRICS: u8 = 225;
    pub(super) const STATEMENTS: u8 = 226;
    pub(super) const CHANGES: u8 = 228;
    pub(super) const FOOTPRINT: u8 = 229;
}

pub(super) const EMPTY: u8 = kind::EMPTY;
pub(super) const FAILURE: u8 = kind::FAILURE;
/// The kinds that may end with a `ConnectionReport`.
pub(super) const WITH_REPORT: [u8; 4] = [kind::FAILURE, kind::DB, kind::RESULT, kind::ROWS];
pub(super) const FILES: u8 = kind::FILES;
pub(super) const METRICS: u8 = kind::METRICS;

/// A member's role in its cluster. [protocol 5]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Holds the data and takes part in elections.
    Voter,
    /// Holds the data but does not vote.
    StandBy,
    /// Holds no data and does not vote.
    Spare,
}

impl From<Role> for u64 {
    fn from(role: Role) -> Self {
        match role {
            Role::Voter => 0,
            Role::StandBy => 1,
            Role::Spare => 2,
        }
    }
}

impl TryFrom<u64> for Role {
    /// The role number that could not be converted.
    type Error = u64;

    fn try_from(number: u64) -> Result<Self, u64> {
        match number {
            0 => Ok(Self::Voter),
            1 => Ok(Self::StandBy),
            2 => Ok(Self::Spare),
            unknown => Err(unknown),
        }
    }
}

/// A cluster member, as listed in a NODES response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member<'a> {
    pub id: u64,
    pub address: &'a [u8],
    pub role: Role,
}

/// A database file or WAL file in a FILES response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct File<'a> {
    pub name: &'a [u8],
    pub data: &'a [u8],
}

/// A node's answer to STATUS. Only nodes of this library send it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status<'a> {
    pub id: u64,
    /// The leader's id, 0 if the node knows none.
    pub leader: u64,
    pub term: u64,
    pub last_index: u64,
    pub applied_index: u64,
    /// The version of this library that the node runs.
    pub version: &'a [u8],
    /// The name and the size in bytes of each database.
    pub databases: Vec<(&'a [u8], u64)>,
    /// One little-endian log index for each database in `databases`. No log entry after that index has changed the database.
    pub database_versions: &'a [[u8; 8]],
    /// Present if the node has suspended voting because it may have lost acknowledged log entries. On the wire, this field
    /// follows `database_versions`.
    pub doubt: Option<Doubt<'a>>,
    /// The id of a voter to which this voter has no working raft connection. On the wire, it takes the place of `doubt`.
    pub unreached_voter: Option<u64>,
}

/// The state of a node that has suspended voting because it may have lost acknowledged log entries. It holds the cause, and the
/// addresses of the members from which the node needs to hear before it votes again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Doubt<'a> {
    pub reason: &'a [u8],
    /// True if the node needs log entries from one of the members in `addresses` before it votes again. False if it needs a reply
    /// from each of them instead.
    pub awaits_entries: bool,
    pub addresses: Vec<&'a [u8]>,
}

/// The id under which the leader stores the results of a connection's writes in the Raft log. A client that has lost a response
/// uses the id to look up the result. [protocol 5.6]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Writer {
    pub id: u64,
    pub term: u64,
    /// The leader's last applied log index when it assigned `id`. The connection's later writes have higher indexes, so a search
    /// of the Raft log for their results can start at this index.
    pub since: u64,
    pub voters: u64,
}

/// A decoded response, which borrows from the message body.
#[derive(Clone, Debug)]
#[allow(dead_code, reason = "some fields of the protocol have no reader here")]
pub enum Response<'a> {
    /// The request failed or was refused before it ran.
    Failure {
        code: u64,
        message: &'a [u8],
    },
    /// The leader known to the node. If it knows none, the id is 0 and the address is empty.
    Node {
        id: u64,
        address: &'a [u8],
    },
    /// The answer to a CLIENT request. It names a heartbeat timeout, which the node never enforces.
    Welcome {
        heartbeat_ms: u64,
    },
    /// The cluster's members. The CLUSTER request must have asked for format 1. Format 0 lacks the members' roles and is not
    /// supported by this decoder.
    Nodes(Vec<Member<'a>>),
    /// The database is open.
    Db {
        id: u32,
        /// The id under which the leader stores the results of this connection's writes. Present only if the OPEN request asked
        /// for it and the leader supports that.
        writer: Option<Writer>,
        /// The number of the restriction that the node enforces; 0 unless the request asked for one. [protocol 5.17]
        restriction: u64,
    },
    /// The statement is prepared. `tail` is the byte offset of the SQL after the first statement. It is present only in version 1
    /// of the response's layout (schema 1).
    Stmt {
        db: u32,
        id: u32,
        params: u64,
        tail: Option<u64>,
    },
    /// The statement has run. The rowid and row count describe the connection's most recent write. If this statement wrote
    /// nothing, they therefore come from an earlier statement.
    Result {
        last_insert_id: i64,
        rows_affected: u64,
        fingerprint: Option<Fingerprint>,
    },
    /// One batch of a query's rows.
    Rows(Rows<'a>),
    /// The request succeeded and has no result.
    Empty,
    /// A database and its WAL.
    Files(Vec<File<'a>>),
    /// The node's failure domain and weight, which guide the assignment of roles.
    Metadata {
        failure_domain: u64,
        weight: u64,
    },
    Status(Status<'a>),
    /// The leader's commit index, or 0 if the leader does not replicate its log to the member named in the INDEX request.
    Index {
        index: u64,
    },
    /// The leader has taken a snapshot of the database, whose pages the client can now fetch with PAGES requests. `version`
    /// identifies the state of the database in that snapshot. `size` is the database's total number of pages. `count` is the
    /// number of pages to fetch, which can be less than `size` in an incremental backup.
    Snapshot {
        version: Version,
        size: u64,
        count: u64,
    },
    /// Database pages. `numbers` holds their page numbers (little-endian), and `bytes` their contents in the same order.
    Pages {
        numbers: &'a [[u8; 8]],
        bytes: &'a [u8],
    },
    Writer(Writer),
    Outcome(Outcome<'a>),
    Version(Update<'a>),
    Sessions(Vec<SessionInfo>),
    Statements(Vec<StatementLine>),
    Progress(Vec<Follower>),
    /// The undecoded response to a REPLICA request, with which members exchange pages and checksums. The page store decodes it.
    Replica(&'a [u8]),
    Store(StoreReport),
    /// The node's metrics, in the requested format.
    Metrics(&'a [u8]),
    Changes(Changes<'a>),
    /// The numbers of the pages that the connection's transaction has read, little-endian. None if the node does not know them.
    Footprint(Option<&'a [[u8; 8]]>),
}

/// The body of a CHANGES response. [protocol 5.18]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changes<'a> {
    /// A log index after which the database has not changed, up to `index`.
    pub version: u64,
    /// The leader's applied log index.
    pub index: u64,
    /// The id of the leader's record of changed pages, or 0.
    pub lineage: u64,
    /// A hash of page 1 without the size, the free list and the counters. 0: unknown.
    pub first_page: u64,
    /// As `Update::changed`.
    pub pages: Option<&'a [[u8; 8]]>,
}

impl Changes<'_> {
    /// The flag of the request that asks for `lineage`, `first_page` and `pages`.
    pub const WANTS_PAGES: u64 = 1;
}

fn page_numbers<'a>(from: &mut Cursor<'a>) -> Result<Option<&'a [[u8; 8]]>, Malformed> {
    let count = from.u64("number of pages")?;
    let words = (count != UNKNOWN).then(|| from.bytes(count.saturating_mul(8), "page numbers"));
    Ok(words.transpose()?.map(|words| words.as_chunks().0))
}

/// The body of a VERSION response: a database's latest log position, and the pages changed since the position that the client
/// sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Update<'a> {
    pub position: Position,
    /// A log index. No later entry, up to and including `position`, has changed the database.
    pub last_change: u64,
    /// The numbers of the changed pages, little-endian. None if the node does not know which pages changed.
    pub changed: Option<&'a [[u8; 8]]>,
    /// The contents of the first `pages.len()` pages listed in `changed`.
    pub pages: &'a [Page],
    /// After LOCK_BEHIND: the numbers and contents of the pages that uncommitted transactions have written since `position`.
    pub pending: (&'a [[u8; 8]], &'a [Page]),
    /// The node's own checksum for the position that the client sent, or 0 if the node cannot tell.
    pub earlier_checksum: u64,
}

fn pending<'a>(from: &mut Cursor<'a>) -> Result<(&'a [[u8; 8]], &'a [Page]), Malformed> {
    let count = from.u64("number of pending pages")?;
    let numbers = from.bytes(count.saturating_mul(8), "page numbers")?;
    let pages = from.bytes(count.saturating_mul(PAGE_SIZE as u64), "pages")?;
    Ok((numbers.as_chunks().0, pages.as_chunks().0))
}

fn update<'a>(from: &mut Cursor<'a>) -> Result<Update<'a>, Malformed> {
    let mut position = Position {
        lineage: from.u64("lineage")?,
        index: from.u64("index")?,
        term: from.u64("term")?,
        ..Position::default()
    };
    let last_change = from.u64("last change")?;
    let (count, sent) = (from.u64("number of changed pages")?, from.u64("number of pages")?);
    let changed = (count != UNKNOWN).then(|| from.bytes(count.saturating_mul(8), "page numbers"));
    let changed = changed.transpose()?.map(|words| words.as_chunks().0);
    let pages = from.bytes(sent.saturating_mul(PAGE_SIZE as u64), "pages")?;
    let pending = pending(from)?;
    position.checksum = from.u64("checksum")?;
    Ok(Update {
        position,
        last_change,
        changed,
        pages: pages.as_chunks().0,
        pending,
        earlier_checksum: from.u64("earlier checksum")?,
    })
}

impl<'a> Response<'a> {
    /// Decodes the answer to any request but QUERY and QUERY_SQL. Bytes after the known fields are ignored, except in FAILURE,
    /// NODES, FILES and ROWS, where they are an error.
    pub fn decode(header: Header, body: &'a [u8]) -> Result<Self, Malformed> {
        let mut from = Cursor::new(body);
        if header.body_len() != body.len() as u64 {
            return from.malformed("body of another length than announced");
        }
        // STMT alone has two layouts; an unknown one must not be read as if it were known.
        if header.schema > u8::from(header.kind == kind::STMT) {
            return from.malformed("response schema");
        }
        match header.kind {
            kind::FAILURE => failure(body),
            kind::NODES => nodes(&mut from),
            kind::ROWS => Rows::parse(body).map(Self::Rows),
            kind::FILES => files(&mut from),
            kind::STMT => stmt(header.schema, &mut from),
            kind::STATUS => status(&mut from),
            kind::SESSIONS => sessions::sessions(&mut from).map(Self::Sessions),
            kind::STATEMENTS => statements::lines(&mut from).map(Self::Statements),
            kind::PROGRESS => sessions::followers(&mut from).map(Self::Progress),
            kind::REPLICA => Ok(Self::Replica(body)),
            kind::STORE => store::report(&mut from).map(Self::Store),
            kind::METRICS => from.blob("metrics").map(Self::Metrics),
            _ => fixed(header.kind, &mut from),
        }
    }

    /// Decodes a response to QUERY or QUERY_SQL. Unlike `decode`, it also accepts a FAILURE whose body starts with rows. A node
    /// sends such a response if a query fails after it has produced some rows. [protocol 11.1]
    pub fn decode_query(header: Header, body: &'a [u8]) -> Result<Self, Malformed> {
        let decoded = Self::decode(header, body);
        if header.kind == kind::FAILURE && header.schema == 0 && decoded.is_err() {
            return failure_behind_rows(header, body);
        }
        decoded
    }

    /// Returns the response's protocol name, for error messages.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Failure { .. } => "FAILURE",
            Self::Node { .. } => "NODE",
            Self::Welcome { .. } => "WELCOME",
            Self::Nodes(_) => "NODES",
            Self::Db { .. } => "DB",
            Self::Stmt { .. } => "STMT",
            Self::Result { .. } => "RESULT",
            Self::Rows(_) => "ROWS",
            Self::Empty => "EMPTY",
            Self::Files(_) => "FILES",
            Self::Metadata { .. } => "METADATA",
            Self::Status(_) => "STATUS",
            Self::Index { .. } => "INDEX",
            Self::Snapshot { .. } => "SNAPSHOT",
            Self::Pages { .. } => "PAGES",
            Self::Writer(_) => "WRITER",
            Self::Outcome(_) => "OUTCOME",
            Self::Version(_) => "VERSION",
            Self::Sessions(_) => "SESSIONS",
            Self::Statements(_) => "STATEMENTS",
            Self::Progress(_) => "PROGRESS",
            Self::Replica(_) => "REPLICA",
            Self::Store(_) => "STORE",
            Self::Metrics(_) => "METRICS",
            Self::Changes(_) => "CHANGES",
            Self::Footprint(_) => "FOOTPRINT",
        }
    }
}

/// Decodes a response whose body is a fixed sequence of fields. `code` is the response type.
fn fixed<'a>(code: u8, from: &mut Cursor<'a>) -> Result<Response<'a>, Malformed> {
    Ok(match code {
        kind::NODE => Response::Node {
            id: from.u64("node id")?,
            address: from.text("node address")?,
        },
        kind::WELCOME => Response::Welcome {
            heartbeat_ms: from.u64("heartbeat timeout")?,
        },
        kind::DB => {
            let id = from.u32("database id")?;
            from.u32("padding of the database id")?;
            Response::Db {
                id,
                writer: writer(from).ok().filter(|writer| writer.id != 0),
                restriction: from.u64("restriction").unwrap_or(0),
            }
        }
        kind::RESULT => Response::Result {
            last_insert_id: from.u64("last insert id")?.cast_signed(),
            rows_affected: from.u64("rows affected")?,
            fingerprint: fingerprint(from).ok(),
        },
        kind::EMPTY => {
            from.u64("unused word")?;
            Response::Empty
        }
        kind::METADATA => Response::Metadata {
            failure_domain: from.u64("failure domain")?,
            weight: from.u64("weight")?,
        },
        kind::INDEX => Response::Index {
            index: from.u64("committed index")?,
        },
        kind::SNAPSHOT => Response::Snapshot {
            version: Version {
                lineage: from.u64("lineage")?,
                index: from.u64("applied index")?,
            },
            size: from.u64("size of the database")?,
            count: from.u64("number of pages")?,
        },
        kind::PAGES => {
            let count = from.u64("number of pages")?;
            Response::Pages {
                numbers: from.bytes(count.saturating_mul(8), "page numbers")?.as_chunks().0,
                bytes: from.bytes(count.saturating_mul(PAGE_SIZE as u64), "pages")?,
            }
        }
        kind::WRITER => Response::Writer(writer(from)?),
        kind::OUTCOME => Response::Outcome(outcome(from)?),
        kind::VERSION => Response::Version(update(from)?),
        kind::CHANGES => Response::Changes(Changes {
            version: from.u64("version")?,
            index: from.u64("applied index")?,
            lineage: from.u64("lineage")?,
            first_page: from.u64("hash of the first page")?,
            pages: page_numbers(from)?,
        }),
        kind::FOOTPRINT => Response::Footprint(page_numbers(from)?),
        _ => return from.malformed("response type"),
    })
}

fn fingerprint(from: &mut Cursor<'_>) -> Result<Fingerprint, Malformed> {
    let (checksum, index, changed) = (from.u64("checksum")?, from.u64("index")?, from.u64("last change")?);
    let lock = from.u64("write lock")?;
    Ok(Fingerprint {
        checksum,
        index,
        changed,
        has_lock: lock & 1 != 0,
        is_early: lock & 2 != 0,
    })
}

fn writer(from: &mut Cursor<'_>) -> Result<Writer, Malformed> {
    Ok(Writer {
        id: from.u64("writer id")?,
        term: from.u64("term")?,
        since: from.u64("applied index")?,
        voters: from.u64("number of voters")?,
    })
}

fn outcome<'a>(from: &mut Cursor<'a>) -> Result<Outcome<'a>, Malformed> {
    Ok(match (from.u64("outcome")?, from.u64("fence")?) {
        (0, fence) => Outcome::NotYet { fence },
        (1, _) => {
            from.u64("mark of the receipt")?;
            match Receipt::read(&mut from.rest()) {
                Some(receipt) => Outcome::Applied(receipt),
                None => return from.malformed("receipt"),
            }
        }
        (2, _) => Outcome::NotApplied,
        _ => Outcome::Forgotten,
    })
}

fn stmt<'a>(schema: u8, from: &mut Cursor<'a>) -> Result<Response<'a>, Malformed> {
    Ok(Response::Stmt {
        db: from.u32("database id")?,
        id: from.u32("statement id")?,
        params: from.u64("parameter count")?,
        tail: match schema {
            0 => None,
            _ => Some(from.u64("tail offset")?),
        },
    })
}

/// The maximum number of bytes kept of a FAILURE's message. A message can be long because SQLite may quote the statement.
const MESSAGE: usize = 64 << 10;

/// Decodes a list that fills the rest of the body.
fn list<'a, T>(
    from: &mut Cursor<'a>,
    least: usize,
    entry: impl FnMut(&mut Cursor<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let entries = entries(from, least, entry)?;
    if !from.is_empty() {
        return from.malformed("bytes behind the last entry");
    }
    Ok(entries)
}

/// Decodes a count followed by that many entries. `least` is the minimum size of an entry in bytes, used to refuse a count that
/// cannot fit the body.
fn entries<'a, T>(
    from: &mut Cursor<'a>,
    least: usize,
    mut entry: impl FnMut(&mut Cursor<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    let count = from.u64("number of entries")?;
    let count = match usize::try_from(count) {
        Ok(count) if count <= from.rest().len() / least => count,
        _ => return from.malformed("number of entries"),
    };
    let mut entries = Vec::new();
    if entries.try_reserve_exact(count).is_err() {
        return from.malformed("number of entries, for which there is no memory");
    }
    for _ in 0..count {
        entries.push(entry(from)?);
    }
    Ok(entries)
}

fn nodes<'a>(from: &mut Cursor<'a>) -> Result<Response<'a>, Malformed> {
    list(from, 24, |from| {
        let id = from.u64("member id")?;
        let address = from.text("member address")?;
        let Ok(role) = Role::try_from(from.u64("member role")?) else {
            return from.malformed("member role");
        };
        Ok(Member { id, address, role })
    })
    .map(Response::Nodes)
}

fn files<'a>(from: &mut Cursor<'a>) -> Result<Response<'a>, Malformed> {
    list(from, 16, |from| {
        let name = from.text("file name")?;
        let size = from.u64("file size")?;
        // Not padded: a database has whole pages, and the next entry must start on a word.
        if !size.is_multiple_of(8) {
            return from.malformed("file size");
        }
        let data = from.bytes(size, "file content")?;
        Ok(File { name, data })
    })
    .map(Response::Files)
}

fn status<'a>(from: &mut Cursor<'a>) -> Result<Response<'a>, Malformed> {
    let mut status = Status {
        id: from.u64("node id")?,
        leader: from.u64("leader id")?,
        term: from.u64("term")?,
        last_index: from.u64("last index")?,
        applied_index: from.u64("applied index")?,
        version: from.text("version")?,
        databases: entries(from, 16, |from| {
            Ok((from.text("database name")?, from.u64("database size")?))
        })?,
        database_versions: &[],
        doubt: None,
        unreached_voter: None,
    };
    if let Ok(versions) = from.bytes(8 * status.databases.len() as u64, "database versions") {
        status.database_versions = versions.as_chunks().0;
        status.unreached_voter = from.rest().try_into().ok().map(u64::from_le_bytes);
        status.doubt = doubt(from).ok();
    }
    Ok(Response::Status(status))
}

fn doubt<'a>(from: &mut Cursor<'a>) -> Result<Doubt<'a>, Malformed> {
    Ok(Doubt {
        reason: from.text("reason")?,
        awaits_entries: from.u64("what it waits for")? != 0,
        addresses: entries(from, 8, |from| from.text("address"))?,
    })
}

/// Decodes the bytes `at` as the body of a FAILURE response. Fails if bytes remain after the error text, because the body then
/// has another layout and its first word is not the error code. A wrong error code could make the client repeat a write.
fn failure(at: &[u8]) -> Result<Response<'_>, Malformed> {
    let mut from = Cursor::new(at);
    let code = from.u64("failure code")?;
    let message = from.text("failure message")?;
    if !from.is_empty() {
        return from.malformed("bytes behind the failure message");
    }
    let message = &message[..message.len().min(MESSAGE)];
    Ok(Response::Failure { code, message })
}

/// Decodes a FAILURE response whose body starts with the rows that the query produced before it failed.
///
/// The rows are followed by an 8-byte little-endian error code and then the message. The code is found by searching backwards for
/// a zero byte, which is the code's most significant byte. The search skips the body's final 8 bytes, because they hold the
/// message's NUL terminator and padding. Fails unless the rows end exactly where the code begins.
fn failure_behind_rows(header: Header, body: &[u8]) -> Result<Response<'_>, Malformed> {
    let unreadable = Malformed {
        what: "failure behind rows",
        at: 0,
    };
    if header.body_len() != body.len() as u64 || body.len() < 8 {
        return Err(unreadable);
    }
    let last_nul = memchr::memrchr(0, &body[..body.len() - 8]);
    let Some(start) = last_nul.and_then(|nul| nul.checked_sub(7)) else {
        return Err(unreadable);
    };
    let mut rows = Rows::parse(body)?;
    while rows.position() < start {
        if !rows.next_row()? {
            return Err(unreadable);
        }
        rows.skip_row()?;
    }
    if rows.position() != start {
        return Err(unreadable);
    }
    failure(&body[start..])
}
