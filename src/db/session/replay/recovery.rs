//! Runs the recorded calls again, after a lost connection or a conflict.
//!
//! A transaction is repeated by a second session, its *twin*, which begins with the state that the first had at BEGIN. If all
//! results are the same, the first session takes over the twin's connection.

use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{iter, mem};

use dqlitepy_session_rules::replay::{Digest, Obstacle, Origin, Step, check_lock, is_repeatable};

use super::recording::{digest, is_inside};
use super::{Method, Recorded, Recording, survey};
use crate::db::session::bulk::Sets;
use crate::db::session::call::Call;
use crate::db::session::connection::describe::Description;
use crate::db::session::connection::rows::{Hashed, Receiver};
use crate::db::session::failure::{Failed, cause_of};
use crate::db::session::lost_leaders::LostLeaders;
use crate::db::session::part::Part;
use crate::db::session::settings::Busy;
use crate::db::session::transaction::{Cause, Transaction, lost_error};
use crate::db::session::{Changes, Place, Session, local_reads};
use crate::db::sql::{Kind as Sql, Statement, Variant};
use crate::error::{Error, Kind, Result};
use crate::memory;
use crate::metrics::Count;
use crate::wire::{Params, Value};

type Replayed<T = ()> = std::result::Result<T, Obstacle>;

/// Replays the record after `failed` has ended its connection. Returns None if the call can be sent again, and `failed` if the
/// policy has to decide once more. With `is_amid_rows`, the last recorded result continues.
#[cold]
pub(in crate::db::session) fn replay(
    session: &mut Session,
    failed: Failed,
    is_amid_rows: bool,
    lost_leaders: &mut LostLeaders,
    deadline: Instant,
) -> Result<Option<Failed>> {
    if session.connection().close().is_some() && session.place() == Place::Leader {
        lost_leaders.note(failed.is_silence(), &session.leader);
    }
    let Some(open) = session.replay.open.take() else {
        return Ok(Some(failed));
    };
    let replayed = match is_inside(session) {
        true if open.began_on_copy => replay_read_only(session, &open, is_amid_rows, deadline),
        true => replay_transaction(session, &open, is_amid_rows, lost_leaders, deadline),
        false => replay_read(session, &open, lost_leaders, deadline),
    };
    let is_mismatch = matches!(replayed, Err(Obstacle::Mismatch(_) | Obstacle::OtherCommit));
    session.metrics().add(Count::ReplayMismatches, is_mismatch.into());
    session.metrics().add(Count::Replays, replayed.is_ok().into());
    match replayed {
        Ok(()) | Err(Obstacle::LostAgain) => {
            session.replay.open = Some(open);
            Ok(replayed.is_err().then_some(failed))
        }
        Err(obstacle) if is_inside(session) => Err(give_up(session, failed, obstacle)),
        Err(Obstacle::Failed(error)) => Err(error),
        Err(_) => Ok(Some(failed)),
    }
}

pub(in crate::db::session) fn stop(session: &mut Session, failed: Failed) -> Error {
    give_up(session, failed, Obstacle::LostAgain)
}

fn give_up(session: &mut Session, failed: Failed, obstacle: Obstacle) -> Error {
    let error = failed.into_error();
    let reason = format!(
        "{}, and the transaction could not be replayed: {obstacle}",
        cause_of(&error)
    );
    let cause = match &obstacle {
        Obstacle::Ended => Cause::Stopped,
        Obstacle::Failed(error) => Cause::of(error),
        _ => Cause::Other,
    };
    // The leader rolls back, and the PRAGMAs of the replay end with the connection.
    session.connection().abandon(&reason, cause);
    match obstacle {
        Obstacle::Failed(error) if error.kind() == Kind::Shutdown => error,
        _ if session.place() == Place::Copy => lost_error(&reason).with(local_reads::WHY_ENDED),
        _ => lost_error(&reason),
    }
}

fn replay_transaction(
    session: &mut Session,
    open: &Recording,
    is_amid_rows: bool,
    lost_leaders: &mut LostLeaders,
    deadline: Instant,
) -> Replayed {
    let (mut twin, origin) = (twin_of(session, open)?, open.origin.ok_or(Obstacle::UnknownOrigin)?);
    let has_lock = open.has_lock || open.record.texts().next().is_some_and(takes_lock);
    let survey = reconnect(&mut twin, lost_leaders, deadline).and_then(|()| {
        session.replay.check_premises()?;
        begin_again(&mut twin, open, has_lock, deadline)?;
        let fingerprint = twin.leader.fingerprint();
        repeat_transaction(&mut twin, open, is_amid_rows, deadline)?;
        // Only now, because a restore may have had the lock before the replay. The twin would see its own changes of the schema.
        let mut outsider = session.sibling();
        outsider.settings.fence = None;
        let survey = confirm(session, &mut outsider, None, &origin, deadline)?;
        if has_lock {
            check_lock(open.fingerprint, fingerprint)?;
        }
        Ok(survey)
    });
    if let Some(Cause::Leader { is_silence }) = twin.leader.transaction.cause_of_loss() {
        lost_leaders.note(is_silence, &twin.leader);
        (session.leader.number, session.leader.opened_as) = (twin.leader.number, twin.leader.opened_as);
        return Err(Obstacle::LostAgain);
    }
    let survey = survey?;
    (session.leader, session.state) = (twin.leader, twin.state);
    survey::note(session, Some(&survey));
    // The transaction may have changed the schema.
    session.replay.origin = None;
    session.replay.yields_until.take_if(|_| has_lock);
    Ok(())
}

/// Repeats a transaction that has begun on the host's copy, wherever a new one would begin. It needs no survey: it writes nothing,
/// and with equal results it might as well have begun now.
fn replay_read_only(session: &mut Session, open: &Recording, is_amid_rows: bool, deadline: Instant) -> Replayed {
    session.replay.check_premises()?;
    let mut twin = twin_of(session, open)?;
    (twin.reads, twin.given_rowid) = (Arc::clone(&session.reads), session.given_rowid);
    twin.copy.connection.number = session.copy.connection.number;
    let begin = Statement::of(open.record.texts().next().unwrap_or_default());
    twin.route = local_reads::choose(&mut twin, &begin, &Call::Exec(None), deadline);
    let repeated = begin_again(&mut twin, open, false, deadline)
        .map_err(Obstacle::from)
        .and_then(|_| repeat_transaction(&mut twin, open, is_amid_rows, deadline));
    if let Some(Cause::Leader { .. }) = twin.connection().transaction.cause_of_loss() {
        return Err(Obstacle::LostAgain);
    }
    repeated?;
    session.connection().transaction = Transaction::None;
    session.route = twin.route;
    if twin.place() == Place::Leader {
        (session.leader, session.state) = (twin.leader, twin.state);
    } else {
        session.copy.connection = twin.copy.connection;
    }
    Ok(())
}

/// Repeats a read up to the message at which it was lost. If those are the same, the caller has the new read's rows.
fn replay_read(session: &mut Session, open: &Recording, lost_leaders: &mut LostLeaders, deadline: Instant) -> Replayed {
    if session.state.has_objects() {
        return Err(Obstacle::TemporaryState);
    }
    if session.place() == Place::Leader {
        reconnect(session, lost_leaders, deadline)?;
    }
    match open.record.replay(|step| repeat(session, &step, true, deadline)) {
        Err(Obstacle::Failed(error)) if error.kind() == Kind::Retry && Cause::of(&error) != Cause::Stopped => {
            Err(Obstacle::LostAgain)
        }
        replayed => replayed,
    }
}

/// Moves a transaction whose snapshot is outdated to the newest state, if it reads the same there. Otherwise returns false, and
/// leaves it as it is. `busy_left` limits the wait for the write lock.
#[cold]
pub(in crate::db::session) fn resolve_conflict(session: &mut Session, busy_left: Duration, deadline: Instant) -> bool {
    let Some(mut open) = session.replay.open.take() else {
        return false;
    };
    open.record.had_conflict = true;
    let moved = twin_of(session, &open).and_then(|mut twin| {
        let origin = open.origin.ok_or(Obstacle::UnknownOrigin)?;
        session.replay.check_premises()?;
        let busy = mem::replace(&mut twin.settings.busy, Busy::Limit(busy_left));
        twin.settings.defers_commands = true;
        let survey = lock_and_survey(session, &mut twin, &open, deadline)?;
        twin.settings.busy = busy;
        let survey = repeat_transaction(&mut twin, &open, false, deadline)
            .and_then(|()| confirm(session, &mut twin, survey, &origin, deadline))
            .inspect_err(|_| release_lock(&mut twin, deadline))?;
        session.replay.can_join_survey = survey.is_whole();
        // The leader is not new, so there is nobody to yield to.
        (session.replay.surveyed_connection, session.replay.yields_until) = (twin.leader.number, None);
        (session.leader, session.state) = (twin.leader, twin.state);
        Ok(())
    });
    if moved.is_ok() {
        (open.has_lock, open.fingerprint) = (true, session.leader.fingerprint());
    }
    session.replay.open = Some(open);
    let count = if moved.is_ok() {
        Count::ResolvedConflicts
    } else {
        Count::UnresolvedConflicts
    };
    session.metrics().add(count, 1);
    moved.is_ok()
}

/// Closing the connection releases the lock too, but the caller's next statement could overtake that.
fn release_lock(twin: &mut Session, deadline: Instant) {
    if !twin.leader.has_more_rows() {
        let _ = twin.leader.command("ROLLBACK", &[], deadline);
    }
}

/// Returns an unconnected session in the state that `session` had at BEGIN.
fn twin_of(session: &Session, open: &Recording) -> Replayed<Session> {
    match open.record.obstacle() {
        Some(obstacle) => Err(obstacle.clone()),
        None if open.state.has_objects() => Err(Obstacle::TemporaryState),
        None if session.state.has_objects() && !session.state.may_have_dropped_all() => Err(Obstacle::TemporaryState),
        None if open.record.texts().any(reads_data_version) => Err(Obstacle::SawVersion),
        None => Ok(()),
    }?;
    let mut twin = session.sibling();
    (twin.state, twin.settings.foreign_keys) = (open.state.clone(), open.foreign_keys);
    twin.settings.column_info = session.settings.column_info;
    twin.settings.autocheckpoint = session.settings.autocheckpoint;
    twin.settings.cached_statements = session.settings.cached_statements;
    (twin.leader.number, twin.leader.opened_as) = (session.leader.number, session.leader.opened_as);
    Ok(twin)
}

/// Connects, and asks whether the leader has closed the last connection on purpose. In the middle of rows it cannot send the reason.
fn reconnect(session: &mut Session, lost_leaders: &mut LostLeaders, deadline: Instant) -> Replayed {
    let (lost, mut answer) = (session.leader.opened_as, None);
    session.connect(None, deadline)?;
    lost_leaders.check(&session.leader, session.connector(), deadline)?;
    if let Some(lost) = lost.filter(|lost| Some(lost.term) == session.leader.term()) {
        let sql = format!("SELECT dqlitepy_was_ended('{}')", lost.id);
        let mut ask = |session: &mut Session| session.leader.integers_if_known(&sql, deadline).map(|it| answer = it);
        session.run(
            &Statement::READ,
            &mut Call::Requests(&mut ask),
            Instant::now(),
            deadline,
        )?;
    }
    if answer == Some([1]) {
        Err(Obstacle::Ended)
    } else {
        Ok(())
    }
}

/// Checks what equal results do not show. `surveyor` asks for the database's identity, unless it was `found` under the write lock.
fn confirm(
    session: &Session,
    surveyor: &mut Session,
    mut found: Option<survey::Survey>,
    origin: &Origin,
    deadline: Instant,
) -> Replayed<survey::Survey> {
    if found.is_none() {
        let mut ask = |session: &mut Session| survey::ask(&mut session.leader, deadline).map(|it| found = Some(it));
        surveyor.run(
            &Statement::READ,
            &mut Call::Requests(&mut ask),
            Instant::now(),
            deadline,
        )?;
    }
    // Another thread may have read the version while this one was waiting for the write lock.
    session.replay.check_premises()?;
    found
        .filter(|it| origin.continues_in(&it.origin))
        .ok_or(Obstacle::OtherDatabase)
}

/// Begins the transaction again with the write lock. Returns a survey if that could share the round trip.
fn lock_and_survey(
    session: &Session,
    twin: &mut Session,
    open: &Recording,
    deadline: Instant,
) -> Result<Option<survey::Survey>> {
    let had_begin = open
        .record
        .texts()
        .next()
        .is_some_and(|text| Statement::of(text).kind == Sql::Begin);
    if !(had_begin && session.replay.can_join_survey) {
        return begin_again(twin, open, true, deadline).map(|_| None);
    }
    let (begin, mut found) = (Statement::of("BEGIN IMMEDIATE"), None);
    // The leader of another term may run go-dqlite, which cannot answer the survey.
    let mut lock =
        |twin: &mut Session| match twin.leader.saves_round_trips() && twin.leader.term() == session.leader.term() {
            true => survey::ask_with_begin(&mut twin.leader, &begin, None, true, deadline).map(|it| found = it),
            false => twin.leader.exec(&begin, None, deadline).map(drop),
        };
    twin.run(&begin, &mut Call::Requests(&mut lock), Instant::now(), deadline)?;
    Ok(found)
}

fn begin_again(twin: &mut Session, open: &Recording, wants_lock: bool, deadline: Instant) -> Result<Changes> {
    let text = open.record.texts().next().unwrap_or_default();
    let mut lock = |twin: &mut Session| twin.leader.savepoint_with_lock(text, deadline);
    // A transaction that has read cannot wait for the lock.
    let (begin, mut call) = match Statement::of(text).kind {
        Sql::Begin if wants_lock => ("BEGIN IMMEDIATE", Call::Exec(None)),
        Sql::Savepoint(_) if wants_lock => (text, Call::Requests(&mut lock)),
        _ => (text, Call::Exec(None)),
    };
    twin.run(&Statement::of(begin), &mut call, Instant::now(), deadline)
}

fn repeat_transaction(twin: &mut Session, open: &Recording, is_amid_rows: bool, deadline: Instant) -> Replayed {
    let mut is_begin = true;
    open.record.replay(|step| match mem::take(&mut is_begin) {
        true => Ok(step.seen),
        false => repeat(twin, &step, is_amid_rows && step.is_last, deadline),
    })
}

/// Repeats one call, and returns its digest. Fails if its error is no result that can be compared.
fn repeat(session: &mut Session, step: &Step<'_, Recorded>, is_amid_rows: bool, deadline: Instant) -> Result<Digest> {
    let settings = &mut session.settings;
    (settings.foreign_keys.mode, settings.column_info) = (step.call.foreign_keys, step.call.column_info);
    let values = memory::collect(step.values.clone().map(Ok), "values")?;
    let mut statement = Statement::of(step.sql);
    if !is_inside(session) {
        statement.variant = Variant::OnlyRead;
    }
    let run = |session: &mut Session, mut call: Call<'_>| {
        let done = session.run(&statement, &mut call, Instant::now(), deadline);
        (digest(&call, &done), done)
    };
    let (seen, done) = match (step.call.method, values.as_slice()) {
        (Method::Exec, _) => run(session, Call::Exec(None)),
        (Method::ExecWith, values) => run(session, Call::Exec(Some(Params::new(values)))),
        (Method::Prepare, _) => run(session, Call::Prepare(&mut 0)),
        (Method::Describe, _) => run(session, Call::Describe(&mut Description::default())),
        (Method::Batch, [values @ .., Value::Integer(count @ 1..)]) => {
            let (count, width) = (*count as usize, values.len() / *count as usize);
            let value = &|set, at| values[set * width + at];
            run(session, Call::Batch(Sets { count, width, value }))
        }
        (Method::Batch, _) => return Err(Error::internal("a recorded batch has no sets")),
        (Method::Script, texts) => repeat_script(session, step.sql, texts, deadline)?,
        (Method::Query(keep), values) => {
            let mut part = Part::empty();
            let mut last = run(
                session,
                Call::Query(Params::new(values), keep, hashing(&mut part, Digest::default())),
            );
            if step.call.short_part != 0 && last.1.is_ok() {
                let size = step.call.short_part as usize;
                last.0 = session.connection().split_first_part(part.body(), size)?;
            }
            // A finished result may have ended with an error in place of one more message.
            let parts = step.seen.parts() + u64::from(!is_amid_rows && !step.call.was_stopped);
            while session.connection().has_more_rows() && last.0.parts() < parts {
                last = run(session, Call::NextRows(hashing(&mut part, last.0)));
            }
            if step.call.was_stopped && session.connection().has_more_rows() {
                last.1 = session.stop_rows(&statement, deadline).map(|()| Changes::default());
            }
            last
        }
    };
    match done {
        // The next step must not run outside the transaction.
        Err(error) if !is_repeatable(&error) || !is_inside(session) => Err(error),
        _ => Ok(seen),
    }
}

fn hashing(part: &mut Part, seen: Digest) -> Receiver<'_> {
    let mut receiver = Receiver::part(part, u64::MAX);
    (receiver.hashed, receiver.seen) = (Hashed::All, seen);
    receiver
}

/// The leader may need more requests for the same statements this time.
fn repeat_script(
    session: &mut Session,
    first: &str,
    texts: &[Value<'_>],
    deadline: Instant,
) -> Result<(Digest, Result<Changes>)> {
    let others = texts.iter().map(|text| match text {
        Value::Text(text) => Ok(Statement::of(str::from_utf8(text).unwrap_or_default())),
        _ => Err(Error::internal("a recorded script has a value that is no text")),
    });
    let all = memory::collect(iter::once(Ok(Statement::of(first))).chain(others), "statements")?;
    let (mut total, mut done) = (0, Ok(Changes::default()));
    while let (Some([first, others @ ..]), Ok(_)) = (all.get(total..), &done) {
        let mut count = 0;
        done = session.run(first, &mut Call::Script(others, &mut count), Instant::now(), deadline);
        total += count;
    }
    Ok((digest(&Call::Script(&[], &mut total), &done), done))
}

fn takes_lock(begin: &str) -> bool {
    let has_word = |word| begin.to_ascii_uppercase().contains(word);
    Statement::of(begin).kind == Sql::Begin && (has_word("IMMEDIATE") || has_word("EXCLUSIVE"))
}

/// Each connection counts this version by itself, so an equal result would not show that the database is unchanged.
fn reads_data_version(sql: &str) -> bool {
    let statement = Statement::of(sql);
    (statement.kind == Sql::Pragma && statement.last_name() == "data_version")
        || sql.to_ascii_lowercase().contains("pragma_data_version")
}
