//! Tries a SELECT on the caller's thread, over cached pages of the host's node (docs/internals/adr/0025).
//!
//! The attempt comes before any request. It reads the state that the node has applied at this moment, if shared memory shows that this
//! is fresh enough. The caller gets all rows or none, and without rows the call takes its next route.
//!
//! | file | job |
//! | --- | --- |
//! | `credits` | decides which statements are worth an attempt |
//! | `pool` | keeps the process's pages and its SQLite connections |
//! | `view` | shows one state of a database to SQLite, and asks the node for what the pool lacks |
//! | `report` | tells a node in another process which statements have run here |

mod credits;
pub(in crate::db) mod pool;
pub(in crate::db) mod report;
mod view;

use std::time::{Duration, Instant};

use super::connection::rows::Receiver;
use super::connection::{Beside, Connection};
use super::failure::{Failed, not_run, unread};
use super::{Attempt, Place, Session, Target, pipelined};
use crate::db::shared_state;
use crate::db::sql::{Kind as Sql, Lifetime, Statement, Variant};
use crate::engine::reader;
use crate::metrics::Count;
use crate::monitoring::attempts::{self, Recipient};
use crate::statements::admission::LARGEST_ROW;
use crate::statements::hash;
use crate::wire::{Params, Request};
use credits::{Extras, Outcome};
use pool::Lent;
use view::{Freshness, Node, View};

/// In the node's process, the node answers this many reads of a connection first. Attempts need three further requests and the
/// shared memory, which fewer reads would not repay.
const FIRST_READS_IN_NODE: u8 = 16;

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

/// What an attempt may do for its answer.
#[derive(Clone, Copy)]
pub(super) enum Effort {
    /// It may parse the schema, and ask the node for pages.
    Usual { deadline: Instant },
    /// It sends no request, compiles nothing and waits for nothing. If it fails, it has changed and counted nothing.
    AtOnce { until: Instant },
}

/// A short first part means that the result was large the last time. The leader makes reads wait for a pipelined transaction.
#[inline]
pub(super) fn suits(session: &Session, statement: &Statement<'_>, receiver: &Receiver<'_>) -> bool {
    receiver.first_part == 0
        && statement.variant == Variant::Plain
        && (session.state.pragmas.iter()).all(|(name, _)| HARMLESS.contains(&name.as_str()))
        && !pipelined::has_open(session.database())
}

/// Finds out whether the connection leads to the host's node, and whether that node's SQL works as this library's does.
#[cold]
fn look_at_node(connection: &mut Connection, target: &Target, deadline: Instant) -> Attempt<()> {
    let (address, connector) = (connection.address.clone(), &target.connector);
    let is_in_process = connection.conn()?.is_in_process();
    if let Beside::Unknown { reads } = &mut connection.worker().beside
        && is_in_process
        && *reads < FIRST_READS_IN_NODE
    {
        *reads += 1;
        return Ok(());
    }
    // A session that has connected during its process's takeover reaches the node through the socket.
    let is_shared = connector.shared_node() == Some(&address);
    let is_allowed = match is_in_process || (is_shared && connector.runs_node()) {
        true => pool::allows_attempts(&address),
        false => is_shared,
    };
    let conn = connection.conn()?;
    if is_allowed && is_in_process {
        // Such a connection has needed neither the node's profile nor its shared memory so far.
        conn.note_proof();
        let asked = conn
            .cluster(0, deadline)
            .and_then(|_| shared_state::watch(conn, deadline));
        asked.map_err(|broken| not_run(&broken))?;
    }
    let terms = conn
        .worker_terms
        .filter(|it| is_allowed && it.build == reader::build_id());
    if terms.is_some() && !is_in_process {
        report::note_credentials(&address, connector);
    }
    connection.worker().beside = terms.map_or(Beside::OtherNode, Beside::HostsNode);
    Ok(())
}

/// Returns the time of the attempt if `receiver` has got the whole result. An error means that a request has ended the connection.
#[inline]
pub(super) fn try_read(
    session: &mut Session,
    statement: &Statement<'_>,
    params: Params<'_>,
    receiver: &mut Receiver<'_>,
    (began, effort): (Instant, Effort),
) -> Attempt<Option<Duration>> {
    let (connection, fresh) = match session.route.place() {
        Place::Leader => (&mut session.leader, Freshness::OfLeader),
        Place::Copy => (
            &mut session.copy.connection,
            Freshness::OfCopy(session.reads.allowed_age()),
        ),
    };
    let (sql, target, query) = (
        statement.text,
        &session.target,
        Request::Query { db: 0, stmt: 0, params },
    );
    let (Effort::Usual { deadline: end } | Effort::AtOnce { until: end }) = effort;
    let size = query.room();
    if !connection.is_open() || sql.len() + size > LARGEST_ROW as usize || began >= end || target.wake.check().is_err()
    {
        return Ok(None);
    }
    if let (Beside::Unknown { .. }, Effort::Usual { deadline }) = (connection.worker().beside, effort) {
        look_at_node(connection, target, deadline)?;
    }
    let Some(terms) = connection.worker_terms() else {
        return Ok(None);
    };
    let account = (hash::exact(target.database.as_bytes()), hash::kind(sql.as_bytes()));
    let allowed = |lent: &mut Lent| match effort {
        Effort::Usual { .. } => lent.seat.credits.allow(account),
        Effort::AtOnce { .. } => lent.seat.credits.requests(account),
    };
    // Check the credit first, because finding the basis may need a wait, which is wasted on a text without credit.
    let mut lent = connection.worker().ticket.and_then(|it| it.redeem(began));
    if lent.as_mut().is_some_and(|it| allowed(it).is_none()) {
        return Ok(None);
    }
    let Some(basis) = fresh.basis(connection.conn()?, &target.database, effort) else {
        return Ok(None);
    };
    let lent = lent.or_else(|| match effort {
        Effort::Usual { .. } => pool::lend(&connection.address, &target.database, account, began),
        Effort::AtOnce { .. } => None,
    });
    let Some(mut lent) = lent else { return Ok(None) };
    connection.worker().ticket = Some(lent.ticket);
    let Some(allowed) = allowed(&mut lent) else {
        return Ok(None);
    };
    let (ticket, seat) = (lent.ticket, &mut *lent.seat);

    let mut node = Node::new(connection, effort, allowed);
    let view = View::current(&mut node, &mut seat.kept, basis, began);
    let has_run = view.is_some();
    let answer = view.and_then(|view| {
        let mut request = Vec::with_capacity(size);
        query.encode(&mut request);
        view.query(&mut seat.kept, sql, &request, session.settings.column_info)
    });
    let (extras, lacks_pages, failure, took) = (node.extras, node.lacks_pages, node.failure, began.elapsed());
    // The node logs a slow statement, and refuses a result above the session's limit.
    let is_fast = terms.slow_ms == 0 || took < Duration::from_millis(terms.slow_ms);
    let answer = answer.filter(|it| is_fast && receiver.has_room_for(it.body.len() + 8));
    let outcome = match (&answer, effort) {
        (Some(_), _) => Outcome::Answered,
        (None, Effort::AtOnce { .. }) => return Ok(None),
        _ if !has_run || lacks_pages || failure.is_some() => Outcome::LacksPages,
        _ => Outcome::Failed,
    };
    let is_in_process = connection.conn().is_ok_and(|conn| conn.is_in_process());
    // Charge no requests for an answer beside pending entries. It has saved the wait for their commit, which takes longer.
    let cost = match answer.is_some() && basis.has_pending() {
        true => Extras { requests: 0, ..extras }.cost(false),
        false => extras.cost(is_in_process),
    };
    seat.credits.settle(account, cost, outcome);
    lent.parsed = extras.parsed;
    let Some(answer) = answer else {
        // Free the reader if its database has left the pool.
        if pool::with(lent.seat.kept.database, effort, |_| ()).is_none() {
            lent.seat.kept.reader = None;
        }
        let has_tried = has_run || extras.requests != 0;
        target
            .connector
            .metrics()
            .add(Count::RepeatedWorkerReads, has_tried.into());
        return failure.filter(Failed::ends_connection).map_or(Ok(None), Err);
    };
    drop(lent);
    target.connector.metrics().add(Count::WorkerReads, 1);
    let recipient = match is_in_process {
        true => Recipient::OwnNode,
        false => Recipient::Cluster(connection.worker().cluster),
    };
    if attempts::count(
        ticket.seat,
        &connection.address,
        recipient,
        answer.statement,
        answer.rows,
        took,
    ) && !is_in_process
    {
        report::send_soon();
    }
    let taken = receiver.take_stored(answer.body);
    taken
        .map(|()| Some(took))
        .map_err(|error| Failed::Ended(unread(statement, error)))
}
