//! Gathers the facts for `route`, and does what its answer needs before the call is sent.

use std::thread;
use std::time::Instant;

use dqlitepy_session_rules::policy::RECONNECT_PAUSE;
use dqlitepy_session_rules::route::{Facts, Gain, Mode, Node, Open, Route, Work, route};

use super::{ReadMode, detours, host_node};
use crate::db::session::call::Call;
use crate::db::session::connection::rows::Receiver;
use crate::db::session::{Place, Session, worker};
use crate::db::sql::{Kind as Sql, Statement};

/// Returns the connection that provides the pages for a query's attempt, or None if it gets no attempt. Sends nothing and never
/// waits.
#[inline]
pub(in crate::db::session) fn attempt_place(
    session: &mut Session,
    statement: &Statement<'_>,
    receiver: &Receiver<'_>,
) -> Option<Place> {
    // Reuse the last role while attempts succeed, because looking it up takes a lock that all sessions share.
    let role = |session: &mut Session| match session.route {
        Route::Attempt(Place::Leader) => Node::Leads,
        Route::Attempt(Place::Copy) => Node::Follows,
        _ => host_node(session),
    };
    let work = if statement.spare { Work::Query } else { Work::Other };
    let facts = Facts {
        suits_attempt: worker::suits(session, statement, receiver),
        ..facts(session, work, false, role)
    };
    match route(&facts) {
        Route::Attempt(place) => Some(place),
        _ => None,
    }
}

/// Returns the route of a call that no attempt has answered.
#[inline]
pub(in crate::db::session) fn choose(
    session: &mut Session,
    statement: &Statement<'_>,
    call: &Call<'_>,
    deadline: Instant,
) -> Route {
    session.copy.slow_proof = None;
    let work = match call {
        Call::Describe(_) => Work::Other,
        Call::Query(..) if statement.spare => Work::Query,
        _ if statement.spare || statement.kind == Sql::BeginReadOnly => Work::Read,
        _ => Work::Other,
    };
    let prepares_select = statement.kind == Sql::Read && matches!(call, Call::Prepare(_));
    let mut facts = facts(session, work, call.only_compiles() && !prepares_select, host_node);
    if facts.node == Node::Follows {
        facts.detour = detours::gain(session, statement);
    }
    // A preparation that fails corrects one fact, after which the table no longer asks for it.
    loop {
        let chosen = route(&facts);
        match chosen {
            Route::Detour if !detours::begin(session, deadline) => facts.detour = Gain::None,
            _ if chosen.place() == Place::Copy => {
                let is_new_read = facts.open == Open::Nothing && facts.node == Node::Follows;
                if chosen == (Route::Copy { prepares_detour: true }) {
                    detours::prepare(session, deadline);
                }
                if !is_new_read || begin_read(session, statement) {
                    return chosen;
                }
                (facts.node, facts.detour) = (Node::Leaves, Gain::None);
            }
            _ => {
                if statement.kind == Sql::BeginReadOnly && !call.only_compiles() {
                    begin_read_beside_leader(session, deadline);
                }
                return chosen;
            }
        }
    }
}

/// Returns the facts without those about attempts and detours.
#[inline]
fn facts(session: &mut Session, work: Work, needs_leader: bool, role: impl FnOnce(&mut Session) -> Node) -> Facts {
    let open = if session.copy.connection.in_transaction() {
        Open::AtCopy { needs_leader }
    } else if session.leader.in_transaction() {
        Open::AtLeader
    } else {
        Open::Nothing
    };
    let mode = match session.reads.get() {
        (ReadMode::Leader, _) => Mode::Leader,
        (ReadMode::Linearizable, false) => Mode::EitherNode,
        _ => Mode::CopyFirst,
    };
    // Look up the node and the session's dependencies only if the call has a choice, because that takes longer.
    let has_choice = work != Work::Other && open == Open::Nothing && mode != Mode::Leader;
    let node = if has_choice { role(session) } else { Node::Absent };
    Facts {
        work,
        open,
        mode,
        node,
        depends_on_leader: has_choice && session.depends_on_leader(),
        has_read_setting: session.leader.has_read_setting() || session.copy.connection.has_read_setting(),
        suits_attempt: false,
        detour: Gain::None,
    }
}

/// Makes the node's process wait for this read. Returns false if that process is leaving.
fn begin_read(session: &mut Session, statement: &Statement<'_>) -> bool {
    let thread = (statement.kind == Sql::BeginReadOnly).then(|| thread::current().id());
    session.copy.connection.open_read = session.connector().begin_read(thread);
    session.copy.connection.open_read.is_some()
}

/// Like `begin_read`, for a transaction on a host whose node leads. If that node's process is leaving, this waits, because no other
/// node could answer. The leader's own wait for open transactions is not enough: it admits new ones beside slow ones, so
/// overlapping reads could outlast it.
fn begin_read_beside_leader(session: &mut Session, deadline: Instant) {
    if session.in_transaction() || !session.connector().host_node_leads() {
        return;
    }
    let now = Instant::now();
    let limit = now + deadline.saturating_duration_since(now) / 2;
    loop {
        session.leader.open_read = session.connector().begin_read(Some(thread::current().id()));
        if session.leader.open_read.is_some()
            || Instant::now() >= limit
            || session.wake().pause(RECONNECT_PAUSE).is_err()
        {
            return;
        }
    }
}
