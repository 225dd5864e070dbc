//! Asks a leader for its age and for the database's identity, and leaves a new leader's write lock to a replay. [protocol 5.16]

use std::time::{Duration, Instant};

use dqlitepy_session_rules::replay::{Origin, time_to_yield};

use crate::db::session::connection::Connection;
use crate::db::session::connection::begin::{First, Question};
use crate::db::session::failure::{Failed, not_run};
use crate::db::session::{Attempt, Changes, Session};
use crate::db::sql::{Kind as Sql, Statement};

const SURVEY: &str = "SELECT schema_version, dqlitepy_deleted_at(), dqlitepy_deletions_since(), dqlitepy_leader_age() \
    FROM pragma_schema_version";

/// Transactions share a survey for this long, which saves each a query. An outdated survey can only prevent a replay.
const RENEW: Duration = Duration::from_secs(5);
/// A call spends at most this fraction of its remaining time on yielding.
const YIELD_DIVISOR: u32 = 4;

pub(super) struct Survey {
    pub(super) origin: Origin,
    leader_age: Option<Duration>,
}

impl Survey {
    /// Returns false if the leader lacks the functions, or this client may not call them.
    pub(super) fn is_whole(&self) -> bool {
        self.leader_age.is_some()
    }

    fn new(cluster: u64, applied: u64, [schema_version, deleted_at, deletions_since, age]: [i64; 4]) -> Self {
        Self {
            origin: Origin {
                cluster,
                applied,
                schema_version: schema_version as u32,
                deleted_at: deleted_at.cast_unsigned(),
                deletions_since: deletions_since.cast_unsigned(),
            },
            leader_age: age.try_into().ok().map(Duration::from_millis),
        }
    }
}

/// Call it before each attempt of a session with replay. With `is_distant_begin`, `renew_with_begin` has to follow.
pub(in crate::db::session) fn before(
    session: &mut Session,
    statement: &Statement<'_>,
    is_distant_begin: bool,
    deadline: Instant,
) -> Attempt<()> {
    let is_inside = session.is_inside();
    let begins = !is_inside && matches!(statement.kind, Sql::Begin | Sql::BeginReadOnly | Sql::Savepoint(_));
    if begins || matches!(statement.kind, Sql::Insert | Sql::Change | Sql::Other) {
        let can_wait = is_distant_begin && session.replay.can_join_survey;
        // The first survey of a connection cannot wait, because it decides about yielding.
        let is_due = session.replay.surveyed_connection != session.leader.number
            || (begins && !can_wait && is_outdated(session));
        // A query would reset PRAGMA defer_foreign_keys, and such state rules out a replay anyway.
        if is_due && !is_inside && !session.state.has_objects() {
            match ask(&mut session.leader, deadline) {
                Err(failed) if !failed.ends_connection() => note(session, None),
                survey => note(session, Some(&survey?)),
            }
        }
        if let Some(until) = session.replay.yields_until.take() {
            yield_for(session, until.saturating_duration_since(Instant::now()), deadline)?;
        }
    }
    if matches!(statement.kind, Sql::Other | Sql::Pragma) {
        // The statement may change the schema, or delete the database.
        session.replay.origin = None;
    }
    Ok(())
}

/// Call it before a session of the extension takes the write lock for a new transaction.
pub(in crate::db) fn before_page_lock(session: &mut Session, deadline: Instant) -> Attempt<()> {
    let number = session.leader.number;
    if std::mem::replace(&mut session.replay.surveyed_connection, number) == number {
        return Ok(());
    }
    // After a restart of their own node, the writers of a host keep their order by themselves (src/extension/handover.rs).
    let follows_loss = number > 1 && session.connector().own_node().is_none();
    let voters = session.leader.writer().map_or(0, |writer| writer.voters);
    if !follows_loss && voters < 2 {
        return Ok(());
    }
    let answer = session
        .leader
        .integers_if_known("SELECT dqlitepy_leader_age()", deadline)?;
    let age = answer.and_then(|[ms]| ms.try_into().ok().map(Duration::from_millis));
    yield_for(session, time_to_yield(age, follows_loss, voters), deadline)
}

fn yield_for(session: &Session, time: Duration, deadline: Instant) -> Attempt<()> {
    let left = deadline.saturating_duration_since(Instant::now());
    let paused = session.wake().pause(time.min(left / YIELD_DIVISOR));
    paused.map_err(|_| Failed::Woken { unknown: false })
}

fn is_outdated(session: &Session) -> bool {
    session.replay.origin.is_none_or(|(_, at)| at.elapsed() > RENEW)
}

/// Begins a transaction on another host. If the session needs a new survey, that runs just before, in the same round trip.
pub(in crate::db::session) fn renew_with_begin(
    session: &mut Session,
    begin: &Statement<'_>,
    first: Option<First<'_>>,
    deadline: Instant,
) -> Attempt<Changes> {
    let replay = &session.replay;
    if !(replay.is_on() && replay.can_join_survey && is_outdated(session)) || session.state.has_objects() {
        return session.leader.begin_with(begin, first, None, deadline);
    }
    let survey = ask_with_begin(&mut session.leader, begin, first, false, deadline)?;
    note(session, survey.as_ref());
    Ok(Changes::default())
}

/// Runs `begin`, with a survey before it or, if `is_inside`, after it.
pub(super) fn ask_with_begin(
    leader: &mut Connection,
    begin: &Statement<'_>,
    first: Option<First<'_>>,
    is_inside: bool,
    deadline: Instant,
) -> Attempt<Option<Survey>> {
    let cluster = cluster_of(leader, deadline)?;
    let mut question = Question {
        sql: SURVEY,
        is_inside,
        answer: None,
    };
    leader.begin_with(begin, first, Some(&mut question), deadline)?;
    Ok(question.answer.map(|(applied, row)| Survey::new(cluster, applied, row)))
}

pub(super) fn note(session: &mut Session, survey: Option<&Survey>) {
    let (number, now) = (session.leader.number, Instant::now());
    session.replay.origin = survey.map(|it| (it.origin, now));
    session.replay.can_join_survey = survey.is_some_and(Survey::is_whole);
    if std::mem::replace(&mut session.replay.surveyed_connection, number) != number {
        // Other sessions may have outlived the restart of a shared node, even if this one is new.
        let follows_loss = number > 1 || session.connector().host_node().is_some();
        let voters = session.leader.writer().map_or(0, |writer| writer.voters);
        let time = time_to_yield(survey.and_then(|it| it.leader_age), follows_loss, voters);
        session.replay.yields_until = (!time.is_zero()).then(|| now + time);
    }
}

#[cold]
pub(super) fn ask(leader: &mut Connection, deadline: Instant) -> Attempt<Survey> {
    leader.renew_token(deadline)?;
    let cluster = cluster_of(leader, deadline)?;
    let row = match leader.integers_if_known(SURVEY, deadline)? {
        Some(numbers) => numbers,
        None => [leader.integers::<1>("PRAGMA schema_version", deadline)?[0], 0, -1, -1],
    };
    Ok(Survey::new(
        cluster,
        leader.writer().map_or(0, |writer| writer.since),
        row,
    ))
}

fn cluster_of(leader: &mut Connection, deadline: Instant) -> Attempt<u64> {
    let expects_id = leader.keeps_receipts().into();
    let cluster = leader.conn()?.cluster(expects_id, deadline);
    cluster.map_err(|broken| not_run(&broken))
}
