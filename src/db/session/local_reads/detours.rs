//! Connects a session to `Detour`, which compares the copy's waits with the leader's answers (docs/internals/adr/0022).

use std::time::{Duration, Instant};

use dqlitepy_session_rules::detour::CONNECT_TIMEOUT;
use dqlitepy_session_rules::route::{Gain, Route};

use crate::db::session::Session;
use crate::db::sql::Statement;
use crate::metrics::Count;

#[inline]
pub(super) fn gain(session: &mut Session, statement: &Statement<'_>) -> Gain {
    if !session.copy.detour.is_faster(statement.text, Instant::now) || session.copy.connection.is_current(None) {
        Gain::None
    } else if session.leader.is_open() {
        Gain::Ready
    } else {
        Gain::Unconnected
    }
}

/// Counts a detour, or returns false if the leader has another time zone. That applies to every statement, because a view or a
/// parameter can hide the modifiers 'localtime' and 'utc'.
#[cold]
pub(super) fn begin(session: &mut Session, deadline: Instant) -> bool {
    let own_zone = session.copy.connection.time_zone(deadline);
    if own_zone.is_none() || own_zone != session.leader.time_zone(deadline) {
        session.copy.detour.note_connection();
        return false;
    }
    session.metrics().add(Count::DetouredReads, 1);
    true
}

/// Opens a connection to the leader for a session that has only read so far. The copy answers the present read whether that
/// succeeds or not.
#[cold]
pub(super) fn prepare(session: &mut Session, deadline: Instant) {
    let now = Instant::now();
    let deadline = now + CONNECT_TIMEOUT.min(deadline.saturating_duration_since(now) / 4);
    let (target, restriction) = (&session.target, session.settings.restriction);
    if session.copy.detour.note_missed() && session.leader.open_for_detours(target, restriction, deadline) {
        session.copy.detour.note_connection();
    }
}

/// Moves a detour back to the copy after its connection has ended, because the leader may accept no new one.
pub(in crate::db::session) fn end_detour(session: &mut Session) {
    session.leader.close();
    session.route = Route::COPY;
}

/// Records the end of a call that `began` then, and its duration for the choice of later detours.
#[inline]
pub(in crate::db::session) fn note_time(session: &mut Session, statement: &Statement<'_>, began: Instant) {
    session.copy.connection.end_read_if_idle();
    session.leader.end_read_if_idle();
    let time = match (session.copy.slow_proof.take(), session.route) {
        (Some(wait), _) => began.elapsed().saturating_sub(wait),
        (None, Route::Detour) => {
            let time = began.elapsed();
            session.copy.detour.note_answer(time);
            // The calls for further rows are not timed.
            session.route = Route::Leader;
            time
        }
        (None, _) => return,
    };
    let has_ended = !session.connection().has_more_rows();
    session.copy.detour.note_run(statement.text, has_ended.then_some(time));
}

/// Records that the node has confirmed its copy, in answer to a request that `began` then.
pub(super) fn note_proof(session: &mut Session, began: Instant) {
    let (now, leader) = (Instant::now(), &mut session.leader);
    let round_trip = || leader.conn().map_or(Duration::ZERO, |conn| conn.round_trip());
    if session.copy.detour.note_proof(now - began, now, round_trip) {
        session.copy.slow_proof = Some(now - began);
    }
}
