//! Lists and ends the sessions of a cluster.

use std::time::Duration;

use serde_json::{Value, json};

use crate::call::{check, milliseconds, parse_json, text_output, unreadable};
use crate::client::Client;
use crate::error::Result;
use crate::ffi;
use crate::node::Node;

/// The activity of a [`Session`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SessionState {
    /// The session has no open transaction.
    Idle,
    /// The session has an open transaction and runs no statement.
    IdleInTransaction,
    /// The session runs a statement.
    Running,
    /// The session's statement waits for the write lock.
    Waiting,
    /// The session's transaction is being replicated.
    Committing,
    /// The session's statement waits until the client has read rows.
    Sending,
    /// The node has ended the session, and the client has not noticed yet.
    Ended,
}

impl SessionState {
    const NAMES: [(Self, &str); 7] = [
        (Self::Idle, "idle"),
        (Self::IdleInTransaction, "idle_in_transaction"),
        (Self::Running, "running"),
        (Self::Waiting, "waiting"),
        (Self::Committing, "committing"),
        (Self::Sending, "sending"),
        (Self::Ended, "ended"),
    ];

    /// Returns the name that JSON reports and metrics use, such as "idle_in_transaction".
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].1
    }
}

/// A client's connection to a member, at the time of [`Client::sessions`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Session {
    /// Names the session in [`Client::end_session`] and [`Client::cancel_statement`].
    pub id: u64,
    /// The address of the member that the client is connected to.
    pub member: String,
    /// The client's address, "local" for another process on the member's host, or "in-process".
    pub peer: String,
    /// The id of the client's process on its host, if it is known.
    pub pid: Option<u32>,
    /// The name of that process, if it is known.
    pub program: Option<String>,
    /// Whether the client is the SQLite extension.
    pub is_extension: bool,
    /// The open database.
    pub database: Option<String>,
    /// The session's current activity.
    pub state: SessionState,
    /// The time since the client connected.
    pub connected: Duration,
    /// The time since the running statement began, or else since the session became idle.
    pub in_state: Duration,
    /// The age of the open transaction. A statement outside a transaction counts as one.
    pub transaction: Option<Duration>,
    /// How long it has held its database's write lock.
    pub write_lock: Option<Duration>,
    /// The id of the session whose write lock it waits for.
    pub waits_for: Option<u64>,
    /// The first 1000 bytes of the running statement, without the values of its parameters.
    pub statement: Option<String>,
}

/// A member that was asked for its sessions.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AskedMember {
    /// The node's id.
    pub id: u64,
    /// The "host:port" at which the node is reached.
    pub address: String,
    /// Whether it is the leader.
    pub is_leader: bool,
    /// Why its sessions are missing: it does not answer, or it runs go-dqlite.
    pub error: Option<String>,
}

/// The result of [`Client::sessions`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Sessions {
    /// All members, the leader first.
    pub members: Vec<AskedMember>,
    /// The sessions of the members that have listed theirs.
    pub sessions: Vec<Session>,
}

impl Sessions {
    /// Returns the report that `dqlitepy_client_sessions` in dqlitepy.h describes.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let member =
            |it: &AskedMember| json!({"id": it.id, "address": it.address, "leader": it.is_leader, "error": it.error});
        json!({
            "members": self.members.iter().map(member).collect::<Value>(),
            "sessions": self.sessions.iter().map(Session::to_json).collect::<Value>(),
        })
    }

    fn from_json(report: &Value) -> Option<Self> {
        let member = |it: &Value| {
            Some(AskedMember {
                id: it["id"].as_u64()?,
                address: text(&it["address"])?,
                is_leader: it["leader"].as_bool()?,
                error: text(&it["error"]),
            })
        };
        let list = |name: &str| Some(report[name].as_array()?.iter());
        Some(Self {
            members: list("members")?.map(member).collect::<Option<_>>()?,
            sessions: list("sessions")?.map(Session::from_json).collect::<Option<_>>()?,
        })
    }
}

impl Session {
    fn to_json(&self) -> Value {
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        json!({
            "id": self.id,
            "member": self.member,
            "peer": self.peer,
            "pid": self.pid,
            "program": self.program,
            "extension": self.is_extension,
            "database": self.database,
            "state": self.state.name(),
            "connected_ms": millis(self.connected),
            "state_ms": millis(self.in_state),
            "transaction_ms": self.transaction.map(millis),
            "write_lock_ms": self.write_lock.map(millis),
            "waits_for": self.waits_for,
            "statement": self.statement,
        })
    }

    fn from_json(it: &Value) -> Option<Self> {
        let time = |name: &str| it[name].as_u64().map(Duration::from_millis);
        Some(Self {
            id: it["id"].as_u64()?,
            member: text(&it["member"])?,
            peer: text(&it["peer"])?,
            pid: it["pid"].as_u64().and_then(|pid| pid.try_into().ok()),
            program: text(&it["program"]),
            is_extension: it["extension"].as_bool()?,
            database: text(&it["database"]),
            state: SessionState::NAMES.iter().find(|(_, name)| it["state"] == *name)?.0,
            connected: time("connected_ms")?,
            in_state: time("state_ms")?,
            transaction: time("transaction_ms"),
            write_lock: time("write_lock_ms"),
            waits_for: it["waits_for"].as_u64(),
            statement: text(&it["statement"]),
        })
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

/// With TLS these calls need a member's certificate. docs/operating/sessions.md is their guide.
impl Client {
    /// Lists the connections of clients to all members, with who holds a write lock and who waits for it.
    pub fn sessions(&self) -> Result<Sessions> {
        // SAFETY: the function writes a string for us to free.
        let json = unsafe { text_output(|out| ffi::dqlitepy_client_sessions(self.handle, out)) }?;
        Sessions::from_json(&parse_json(&json)?).ok_or_else(|| unreadable(&json))
    }

    /// Sums up the statements of all members. `dqlitepy_client_statements` in dqlitepy.h describes the result.
    pub fn statements(&self) -> Result<Value> {
        // SAFETY: the function writes a string for us to free.
        parse_json(&unsafe { text_output(|out| ffi::dqlitepy_client_statements(self.handle, out)) }?)
    }

    /// Ends a session: its statement fails, its transaction is rolled back, and its write lock is released.
    pub fn end_session(&self, id: u64) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_client_end_session(self.handle, id) })
    }

    /// Cancels the statement that a session runs now. Fails if it runs none.
    pub fn cancel_statement(&self, id: u64) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_client_cancel_statement(self.handle, id) })
    }
}

/// Like all options, these are set before [`Node::launch`].
impl Node {
    /// Makes the node end each session whose transaction has been idle for this time. Zero (default): never.
    pub fn set_idle_transaction_timeout(&self, timeout: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_idle_transaction_timeout(self.handle, milliseconds(timeout)) })
    }

    /// Makes the node log each statement that takes at least this time, without its values. Zero (default): none.
    pub fn set_slow_statement_threshold(&self, threshold: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_slow_statement_threshold(self.handle, milliseconds(threshold)) })
    }
}
