//! Answers reads from this node's replica of a database (its *local copy*) instead of sending them to the leader.
//!
//! This file has the connection to the copy. `dqlitepy_session_rules::route` decides which calls use it.
//!
//! | file | job |
//! | --- | --- |
//! | `mode` | holds the read mode |
//! | `choice` | gathers the facts for the route, and prepares it |
//! | `proof` | waits until the copy is fresh enough |
//! | `detours` | measures whether the leader would answer sooner |

mod choice;
mod detours;
mod mode;
mod proof;

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_session_rules::detour::Detour;
use dqlitepy_session_rules::route::{Node, Route};

use super::call::Call;
use super::connection::{Connection, Role};
use super::failure::Failed;
use super::{Attempt, Changes, Session};
use crate::client::ReadIndex;
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Kind, Result};
use crate::log;
use crate::metrics::Count;
pub(super) use choice::{attempt_place, choose};
pub(super) use detours::{end_detour, note_time};
pub(crate) use mode::{ReadMode, Reads};
pub(super) use proof::{await_fresh, await_pipelined};

/// Lists the possible causes of an ended read, because a node cannot send its reason in the middle of rows.
pub(super) const WHY_ENDED: &str = "this host's node ends a read if it stops, loses the leadership or loads a snapshot, or if the \
    changes since the read began would exceed its memory limit";

/// A session's way to this host's replica of its database.
pub(super) struct LocalCopy {
    pub(super) connection: Connection,
    /// Whether a node has been found on this host.
    has_node: bool,
    /// None if the node is shared, or another process runs it.
    index: Option<Arc<ReadIndex>>,
    detour: Detour,
    /// How long the present call has waited for its proof, if that was slow.
    slow_proof: Option<Duration>,
}

impl LocalCopy {
    pub(super) fn new() -> Self {
        Self {
            connection: Connection::new(Role::Copy),
            has_node: false,
            index: None,
            detour: Detour::default(),
            slow_proof: None,
        }
    }

    pub(super) fn is_hosted(&self) -> bool {
        self.index.is_none()
    }
}

/// Returns the last known role of the node of this process or host.
#[inline]
fn host_node(session: &mut Session) -> Node {
    if !session.copy.has_node {
        session.copy.index = session.connector().read_index();
        session.copy.has_node = session.copy.index.is_some() || session.connector().host_node().is_some();
    }
    match &session.copy.index {
        _ if !session.copy.has_node => Node::Absent,
        Some(index) if index.leads() => Node::Leads,
        None if session.connector().host_node_leads() => Node::Leads,
        _ => Node::Follows,
    }
}

pub(super) fn connect(session: &mut Session, deadline: Instant) -> Result<()> {
    let connection = &mut session.copy.connection;
    if connection.is_open() || connection.is_inside() {
        return Ok(());
    }
    connection.open(&session.target, session.settings.restriction, Duration::ZERO, deadline)
}

/// Closes the copy's connection if `failed` has ended it.
pub(super) fn note_failure(session: &mut Session, failed: &Failed) {
    if failed.ends_connection() {
        session.copy.connection.close();
    }
    if let Some(node) = session.connector().host_node().filter(|_| is_timeout(failed)) {
        node.note_silence();
    }
}

fn is_timeout(failed: &Failed) -> bool {
    matches!(failed, Failed::NotRun(error) | Failed::Ended(error) if error.kind() == Kind::Timeout)
}

/// Moves a call that the copy cannot answer to the leader. Fails if the caller wants only local answers.
pub(super) fn redirect(
    session: &mut Session,
    statement: &Statement<'_>,
    call: &Call<'_>,
    failed: Failed,
) -> Result<()> {
    note_failure(session, &failed);
    let error = match failed.ends_connection() {
        true => not_answered(&failed.into_error()),
        false => failed.into_error(),
    };
    let (_, local_only) = session.reads.get();
    match statement.kind {
        // The attempt has shown that the host's node is the leader.
        _ if session.copy.is_hosted() && host_node(session) == Node::Leads => {}
        _ if local_only => return Err(error),
        Sql::BeginReadOnly => log::info(format_args!("a read transaction begins at the leader: {error}")),
        _ => session
            .metrics()
            .add(Count::RedirectedReads, (!call.only_compiles()).into()),
    }
    session.route = Route::Leader;
    Ok(())
}

/// Sends a call to the copy, however old that is. Connects again if the node has closed the connection since the last one.
pub(super) fn try_stale(
    session: &mut Session,
    statement: &Statement<'_>,
    call: &mut Call<'_>,
    deadline: Instant,
) -> Attempt<Changes> {
    let was_open = session.copy.connection.is_open();
    session.route = Route::COPY;
    match session
        .send_to_copy(statement, call, deadline)
        .inspect_err(|failed| note_failure(session, failed))
    {
        Err(failed @ (Failed::NotRun(_) | Failed::Ended(_))) if was_open && !is_timeout(&failed) => {
            try_stale(session, statement, call, deadline)
        }
        done => done,
    }
}

/// Reads from the local node, unless the read mode requires the leader. Returns true on success. The node may be stale, so `call`
/// must name the database version that it wants to read.
pub(in crate::db) fn try_version(
    session: &mut Session,
    statement: &Statement<'_>,
    call: &mut Call<'_>,
    deadline: Instant,
) -> bool {
    if session.reads.mode() == ReadMode::Leader || session.depends_on_leader() {
        return false;
    }
    let node = host_node(session);
    if node == Node::Absent {
        return false;
    }
    if node == Node::Leads {
        if session.in_transaction() {
            return false;
        }
        session.route = Route::Leader;
        // If this fails, the node may have lost its leadership. It still has the version, which its successor may lack.
        match session.send_to_leader(statement, call, deadline) {
            Ok(_) => return true,
            Err(failed) if failed.ends_connection() => drop(session.leader.close()),
            Err(_) => {}
        }
    }
    match try_stale(session, statement, call, deadline) {
        // The version may have come from the leader, and be newer than the copy.
        Err(Failed::Refused(_)) => {
            await_fresh(session, ReadMode::Linearizable, deadline).is_ok()
                && try_stale(session, statement, call, deadline).is_ok()
        }
        read => read.is_ok(),
    }
}

fn not_answered(error: &Error) -> Error {
    Error::new(
        Kind::Stale,
        format!("this node's own copy did not answer: {}", error.message()),
    )
}
