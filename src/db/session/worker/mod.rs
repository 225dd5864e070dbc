//! Tries a SELECT in the caller's process, if another process runs the shared node (docs/internals/adr/0025).
//!
//! The attempt takes the place of the QUERY request, on the same connection and after the same proof of freshness. It reads the state
//! that the node has applied at this moment. The caller gets all rows or none, and without rows the node runs the statement.
//!
//! | file | job |
//! | --- | --- |
//! | `credits` | decides which statements are worth an attempt |
//! | `pool` | keeps the process's pages and its SQLite connections |
//! | `view` | shows one state of a database to SQLite, and asks the node for what the pool lacks |
//! | `report` | tells the node which statements have run here |

mod credits;
mod pool;
pub(in crate::db) mod report;
mod view;

use std::time::{Duration, Instant};

use super::call::Call;
use super::connection::rows::Receiver;
use super::failure::{Failed, unread};
use super::{Attempt, Place, Session, pipelined};
use crate::db::sql::{Kind as Sql, Lifetime, Statement, Variant};
use crate::engine::reader;
use crate::metrics::Count;
use crate::statements::admission::LARGEST_ROW;
use crate::statements::hash;
use crate::wire::{Params, Request};
use credits::Outcome;
use view::{Node, View};

/// The repeatable PRAGMAs that change no SELECT's result.
const HARMLESS: [&str; 15] = [
    "analysis_limit",
    "cache_size",
    "cache_spill",
    "checkpoint_fullfsync",
    "foreign_keys",
    "fullfsync",
    "ignore_check_constraints",
    "journal_size_limit",
    "legacy_alter_table",
    "max_page_count",
    "mmap_size",
    "query_only",
    "recursive_triggers",
    "secure_delete",
    "temp_store",
];

/// Call it before a statement is sent. Most PRAGMAs take effect when they are compiled, even if they are only described or
/// explained, or fail. The session records only those that succeed.
#[inline]
pub(super) fn note_sent(session: &mut Session, statement: &Statement<'_>) {
    let may_change_reads = match statement.kind {
        Sql::Read => statement.explains_setting(),
        Sql::Pragma if statement.taints_session() => match statement.lifetime(true) {
            Lifetime::Transaction => false,
            Lifetime::Connection => true,
            Lifetime::Session(name) => !HARMLESS.contains(&name.as_str()),
        },
        _ => false,
    };
    if may_change_reads {
        session.connection().note_read_setting();
    }
}

/// Returns true if `receiver` has got the whole result. An error means that a request has ended the connection.
#[inline]
pub(super) fn try_read(
    session: &mut Session,
    statement: &Statement<'_>,
    params: Params<'_>,
    receiver: &mut Receiver<'_>,
    deadline: Instant,
) -> Attempt<bool> {
    match is_beside_node(session) && session.wake().check().is_ok() {
        true => attempt(session, statement, params, receiver, deadline),
        false => Ok(false),
    }
}

/// Returns true if the connection leads to the shared node in another process, and that node's SQL works as this library's does.
fn is_beside_node(session: &mut Session) -> bool {
    if let Some(is_so) = session.connection().worker().is_beside_node {
        return is_so;
    }
    let (address, connector) = (session.connection().address.clone(), session.connector());
    let (is_shared, is_here) = (connector.shared_node() == Some(&address), connector.runs_node());
    if is_shared && is_here {
        // This process may have taken the node over, and the node's memory limit does not count a worker's pages.
        pool::forget_node(&address);
    }
    let terms = session.connection().conn().ok().and_then(|conn| conn.worker_terms);
    let is_so = is_shared && !is_here && terms.is_some_and(|it| it.build == reader::build_id());
    *session.connection().worker().is_beside_node.insert(is_so)
}

/// A short first part means that the result was large the last time. The leader makes reads wait for a pipelined transaction.
#[inline]
pub(super) fn suits(session: &Session, statement: &Statement<'_>, call: &Call<'_>) -> bool {
    matches!(call, Call::Query(.., receiver) if receiver.first_part == 0)
        && statement.variant == Variant::Plain
        && (session.state.pragmas.iter()).all(|(name, _)| HARMLESS.contains(&name.as_str()))
        && !pipelined::has_open(session.database())
}

#[inline(never)]
fn attempt(
    session: &mut Session,
    statement: &Statement<'_>,
    params: Params<'_>,
    receiver: &mut Receiver<'_>,
    deadline: Instant,
) -> Attempt<bool> {
    let (sql, began) = (statement.text, Instant::now());
    let query = Request::Query { db: 0, stmt: 0, params };
    let size = query.room();
    if sql.len() + size > LARGEST_ROW as usize || began >= deadline {
        return Ok(false);
    }
    let place = session.place();
    let connection = match place {
        Place::Leader => &mut session.leader,
        Place::Copy => &mut session.copy.connection,
    };
    let Some(slow_ms) = connection.check_for_worker(began).map(|terms| terms.slow_ms) else {
        return Ok(false);
    };
    let account = (
        hash::exact(session.target.database.as_bytes()),
        hash::kind(sql.as_bytes()),
    );
    let Some(start) = pool::start(&connection.address, &session.target.database, account) else {
        return Ok(false);
    };
    let mut request = Vec::with_capacity(size);
    query.encode(&mut request);

    let mut node = Node::new(connection, start.requests, deadline);
    let answer = View::current(&mut node, start.database, start.known, place)
        .and_then(|view| view.query(start.reader, sql, &request, session.settings.column_info));
    let (requests, parsed, cluster) = (node.requests, node.parsed, node.cluster);
    let (is_out_of_credit, failure) = (node.is_out_of_credit, node.failure);
    let took = began.elapsed();
    // The node logs a slow statement, and refuses a result above the session's limit.
    let is_fast = slow_ms == 0 || took < Duration::from_millis(slow_ms);
    let answer = answer.filter(|it| is_fast && receiver.has_room_for(it.body.len() + 8));
    let outcome = match answer {
        Some(_) => Outcome::Answered,
        None if is_out_of_credit || failure.is_some() => Outcome::LacksPages,
        None => Outcome::Failed,
    };
    pool::settle(account, requests, parsed, outcome);
    let Some(answer) = answer else {
        session.metrics().add(Count::RepeatedWorkerReads, 1);
        return failure.filter(Failed::ends_connection).map_or(Ok(false), Err);
    };
    session.metrics().add(Count::WorkerReads, 1);
    report::count(session.connector(), cluster, answer.statement, answer.rows, took);
    let taken = receiver.take_stored(answer.body);
    taken
        .map(|()| true)
        .map_err(|error| Failed::Ended(unread(statement, error)))
}
