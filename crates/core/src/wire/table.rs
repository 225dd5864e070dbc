//! Defines the type, name, layout version (schema), fields and allowed senders of every request. [protocol 5]
//!
//! The encoder, the decoder, the checks on incoming requests and the documentation of [`Request`] are generated from this table.
//! Types from 200 on are extensions that only this library's nodes support.

use super::cursor::Cursor;
use super::fields::{
    Address, Blob, ClusterFormat, Database, DescribeFormat, Field, Half, NodeId, OptionalWord, RoleNumber, Script,
    Text, Tuple, Word,
};
use super::params::Params;
use super::refused::Refused;

/// The properties of a request type, apart from its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spec {
    /// The message type.
    pub kind: u8,
    /// The name in the protocol.
    pub name: &'static str,
    /// The highest supported schema (version of the request's layout). All lower ones are valid too.
    pub schema: u8,
    /// Whether only the leader serves the request. Other nodes answer with code 10250 (not leader).
    pub leader_only: bool,
    /// Whether a client may send the request at any time. If false, it is accepted only as the first request of a connection.
    pub client: bool,
    /// Whether the request changes the members, their roles or the leader.
    pub administers: bool,
    /// The error code that dqlite's C code returns if a request of this type has an unsupported layout version (schema).
    pub(super) bad_schema: u64,
}

/// Converts a keyword in the `served by` or `sent by` column of the `requests!` table to a bool, for `Spec::leader_only` or
/// `Spec::client`.
macro_rules! column {
    (leader) => {
        true
    };
    (any) => {
        false
    };
    (client) => {
        true
    };
    (administrator) => {
        true
    };
    (node) => {
        false
    };
}

/// Converts a keyword in the `sent by` column of the `requests!` table to a bool, for `Spec::administers`.
macro_rules! administers {
    (administrator) => {
        true
    };
    ($other:ident) => {
        false
    };
}

macro_rules! requests {
    (
        $( $kind:literal $name:ident, schemas 0..=$schema:literal else $bad_schema:literal,
           served by $served:ident, sent by $sender:ident
           => $variant:ident $( { $( $field:ident: $field_type:ty as $field_kind:ident ),* } )? ; )*
        $( never $unserved:literal $unserved_name:ident; )*
    ) => {
        /// A request, which borrows its data from the sender or from the received message body.
        #[derive(Clone, Copy, Debug, PartialEq)]
        pub enum Request<'a> {
            $(
                #[doc = concat!(
                    "`", stringify!($name), "`, type ", $kind, ", schemas 0 to ", $schema,
                    ", served by: ", stringify!($served), ", sent by: ", stringify!($sender), "."
                )]
                $variant $( { $( $field: $field_type ),* } )?,
            )*
        }

        /// Returns the properties of a request type, or None if the type is not supported.
        pub(crate) fn spec(kind: u8) -> Option<&'static Spec> {
            match kind {
                $( $kind => Some(&Spec {
                    kind: $kind,
                    name: stringify!($name),
                    schema: $schema,
                    leader_only: column!($served),
                    client: column!($sender),
                    administers: administers!($sender),
                    bad_schema: $bad_schema,
                }), )*
                _ => None,
            }
        }

        /// Returns the name of a request type, for error messages.
        pub(crate) fn request_name(kind: u8) -> &'static str {
            match kind {
                $( $kind => stringify!($name), )*
                $( $unserved => stringify!($unserved_name), )*
                _ => "unknown request",
            }
        }

        impl<'a> Request<'a> {
            /// The message type.
            pub fn kind(&self) -> u8 {
                match self { $( Self::$variant { .. } => $kind, )* }
            }

            /// Returns the lowest schema (layout version) that can encode this request.
            pub(super) fn schema(&self) -> u8 {
                match *self {
                    $( Self::$variant $( { $( $field ),* } )? =>
                        0 $( $( .max($field_kind::schema($field)) )* )?, )*
                }
            }

            pub(super) fn put_fields(&self, schema: u8, out: &mut Vec<u8>) {
                match *self {
                    $( Self::$variant $( { $( $field ),* } )? => {
                        $( $( $field_kind::put($field, schema, out); )* )?
                    } )*
                }
            }

            /// Decodes and validates the body of a request of type `kind`. Trailing bytes are ignored.
            pub(super) fn get_fields(
                kind: u8,
                schema: u8,
                from: &mut Cursor<'a>,
            ) -> Result<Self, Refused> {
                match kind {
                    $( $kind => Ok(Self::$variant $( { $(
                        $field: $field_kind::get(from, schema)
                            .map_err(|refused| refused.within(stringify!($field)))?
                    ),* } )? ), )*
                    _ => Err(Refused::unknown_type()),
                }
            }
        }
    };
}

requests! {
    0 LEADER, schemas 0..=0 else 1005, served by any, sent by client
        => Leader;
    1 CLIENT, schemas 0..=0 else 1005, served by any, sent by client
        => Client { id: u64 as Word };
    3 OPEN, schemas 0..=0 else 1005, served by leader, sent by client
        => Open { name: &'a [u8] as Database, flags: u64 as Word, vfs: &'a [u8] as Text };
    4 PREPARE, schemas 0..=1 else 1, served by leader, sent by client
        => Prepare { db: u64 as Word, sql: &'a [u8] as Script };
    5 EXEC, schemas 0..=1 else 1, served by leader, sent by client
        => Exec { db: u32 as Half, stmt: u32 as Half, params: Params<'a> as Tuple };
    6 QUERY, schemas 0..=1 else 1, served by leader, sent by client
        => Query { db: u32 as Half, stmt: u32 as Half, params: Params<'a> as Tuple };
    7 FINALIZE, schemas 0..=0 else 1005, served by any, sent by client
        => Finalize { db: u32 as Half, stmt: u32 as Half };
    8 EXEC_SQL, schemas 0..=1 else 1, served by leader, sent by client
        => ExecSql { db: u64 as Word, sql: &'a [u8] as Text, params: Params<'a> as Tuple };
    9 QUERY_SQL, schemas 0..=1 else 1, served by leader, sent by client
        => QuerySql { db: u64 as Word, sql: &'a [u8] as Text, params: Params<'a> as Tuple };
    10 INTERRUPT, schemas 0..=0 else 1005, served by any, sent by client
        => Interrupt { db: u64 as Word };
    11 CONNECT, schemas 0..=0 else 1005, served by any, sent by node
        => Connect { id: u64 as NodeId, address: &'a [u8] as Address };
    12 ADD, schemas 0..=0 else 1005, served by leader, sent by administrator
        => Add { id: u64 as NodeId, address: &'a [u8] as Address };
    13 ASSIGN, schemas 0..=0 else 1005, served by leader, sent by administrator
        => Assign { id: u64 as NodeId, role: u64 as RoleNumber };
    14 REMOVE, schemas 0..=0 else 1005, served by leader, sent by administrator
        => Remove { id: u64 as NodeId };
    15 DUMP, schemas 0..=0 else 1005, served by any, sent by client
        => Dump { name: &'a [u8] as Text };
    16 CLUSTER, schemas 0..=0 else 1005, served by any, sent by client
        => Cluster { format: u64 as ClusterFormat };
    17 TRANSFER, schemas 0..=0 else 1005, served by leader, sent by administrator
        => Transfer { id: u64 as Word };
    18 DESCRIBE, schemas 0..=0 else 1005, served by any, sent by client
        => Describe { format: u64 as DescribeFormat };
    19 WEIGHT, schemas 0..=0 else 1005, served by any, sent by administrator
        => Weight { weight: u64 as Word };
    200 STATUS, schemas 0..=0 else 1005, served by any, sent by client
        => Status;
    201 JOIN, schemas 0..=0 else 1005, served by any, sent by node
        => Join { id: u64 as NodeId, leader: &'a [u8] as Address };
    202 INDEX, schemas 0..=0 else 1005, served by leader, sent by client
        => Index { member: u64 as Word, applied: u64 as Word, listen_ms: u64 as Word };
    203 PULSE, schemas 0..=0 else 1005, served by any, sent by node
        => Pulse { id: u64 as NodeId, address: &'a [u8] as Address };
    204 SNAPSHOT, schemas 0..=0 else 1005, served by leader, sent by client
        => Snapshot { lineage: u64 as Word, index: u64 as Word };
    205 PAGES, schemas 0..=0 else 1005, served by leader, sent by client
        => Pages;
    206 STAGE, schemas 0..=0 else 1005, served by leader, sent by client
        => Stage { numbers: &'a [u8] as Blob, pages: &'a [u8] as Blob };
    207 COMMIT_PAGES, schemas 0..=0 else 1005, served by leader, sent by client
        => CommitPages { flags: u64 as Word, numbers: &'a [u8] as Blob, pages: &'a [u8] as Blob };
    208 WRITER, schemas 0..=0 else 1005, served by leader, sent by client
        => Writer { last_rowid: u64 as Word };
    209 OUTCOME, schemas 0..=0 else 1005, served by any, sent by client
        => Outcome { term: u64 as Word, writer: u64 as Word, request: u64 as Word, since: u64 as Word, fence: u64 as Word };
    210 VERSION, schemas 0..=0 else 1005, served by any, sent by client
        => Version { lineage: u64 as Word, index: u64 as Word, term: u64 as Word };
    211 FETCH, schemas 0..=0 else 1005, served by any, sent by client
        => Fetch { lineage: u64 as Word, index: u64 as Word, term: u64 as Word, first: u64 as Word, count: u64 as Word,
            checksum: u64 as OptionalWord };
    212 LOCK, schemas 0..=0 else 1005, served by leader, sent by client
        => Lock { lineage: u64 as Word, index: u64 as Word, term: u64 as Word, wait_ms: u64 as Word, waited_ms: u64 as Word,
            flags: u64 as OptionalWord };
    213 COMMIT_FENCED, schemas 0..=0 else 1005, served by leader, sent by client
        => CommitFenced { flags: u64 as Word, fences: &'a [u8] as Text, numbers: &'a [u8] as Blob, pages: &'a [u8] as Blob };
    214 LOCK_BEHIND, schemas 0..=0 else 1005, served by leader, sent by client
        => LockBehind { lineage: u64 as Word, index: u64 as Word, term: u64 as Word, wait_ms: u64 as Word, waited_ms: u64 as Word,
            flags: u64 as OptionalWord };
    215 SNAPSHOT_AT, schemas 0..=0 else 1005, served by leader, sent by client
        => SnapshotAt { lineage: u64 as Word, index: u64 as Word, at: u64 as Word };
    217 CHANGES, schemas 0..=0 else 1005, served by leader, sent by client
        => Changes { name: &'a [u8] as Database, lineage: u64 as Word, index: u64 as Word, wait_ms: u64 as Word,
            flags: u64 as Word };
    218 FOOTPRINT, schemas 0..=0 else 1005, served by any, sent by client
        => Footprint { unused: u64 as Word };
    219 REPORT, schemas 0..=0 else 1005, served by any, sent by client
        => Report { lines: &'a [u8] as Blob };
    220 SESSIONS, schemas 0..=0 else 1005, served by any, sent by client
        => Sessions { flags: u64 as Word };
    221 STOP, schemas 0..=0 else 1005, served by any, sent by client
        => Stop { id: u64 as Word, what: u64 as Word };
    222 PROGRESS, schemas 0..=0 else 1005, served by any, sent by client
        => Progress;
    223 REPLICA, schemas 0..=0 else 1005, served by any, sent by client
        => Replica { question: &'a [u8] as Blob };
    224 STORE, schemas 0..=0 else 1005, served by any, sent by client
        => Store;
    225 METRICS, schemas 0..=0 else 1005, served by any, sent by node
        => Metrics { format: u64 as Word };
    never 2 HEARTBEAT;
}
