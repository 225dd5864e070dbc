//! Finds out whether a write was committed after its response was lost (docs/internals/adr/0017). The leader stores each write's
//! result, called a *receipt*, in the write's Raft log entry, and this module asks the cluster for it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::call::Call;
use super::connection::legacy::commit_nothing;
use super::connection::statements::numbers;
use super::failure::{Failed, failure, not_applied, rows_are_lost, without_rows};
use super::saved::Base;
use super::transaction::Cause;
use super::{Attempt, Changes, Session};
use crate::client::{Conn, Member, Role, members};
use crate::db::sql::Statement;
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::memory;
use crate::metrics::Count;
use crate::receipts::{Outcome, Question};
use crate::statements::restriction::Restriction;
use crate::wire::{Request, Response};

/// The pause between requests for a write's outcome. If a write's response is lost, the session polls until the outcome is decided.
const PAUSE: Duration = Duration::from_millis(5);
/// While polling for a write's outcome, the session reconnects to the leader after this many polls. Without reconnecting, it
/// could keep asking a deposed leader in a network partition, which answers "not decided yet" forever.
const QUESTIONS: u32 = 20;

/// The result of a committed write, recovered from the Raft log after its response was lost.
struct Applied {
    last_rowid: i64,
    changes: u64,
    code: u32,
    payload: Option<Vec<u8>>,
}

enum Answer {
    Applied(Applied),
    NotApplied,
    NotYet,
    /// The node cannot tell the write's outcome: it has discarded the result, does not store results, or does not respond.
    None,
}

/// Closes the connection, and returns the real outcome of its last request, which has failed with `error`. That is the write's
/// result or its own error, or else a failure which says that it was not applied or that this is still unknown.
#[cold]
pub(super) fn resolve(
    session: &mut Session,
    statement: &Statement<'_>,
    call: &mut Call<'_>,
    error: Error,
    deadline: Instant,
) -> Attempt<Changes> {
    let (Some(writer), Some(request)) = (
        session.leader.writer(),
        session.leader.close().map(|conn| conn.requests_sent()),
    ) else {
        return Err(Failed::Ended(error));
    };
    let mut question = Question {
        term: writer.term,
        writer: writer.id,
        request,
        since: writer.since,
        fence: 0,
    };
    let reason = match ask_cluster(&mut inquirer_for(session), &mut question, deadline) {
        Ok(Answer::Applied(applied)) => {
            session.metrics().add(Count::ResolvedWrites, 1);
            session.leader.reported_rowid = Some(applied.last_rowid);
            session.state.note_unanswered(statement);
            return deliver(applied, statement, call);
        }
        Ok(Answer::NotApplied) => return Err(not_applied(&error, session.is_inside())),
        Ok(Answer::None | Answer::NotYet) => "no member that answers still has the receipts of that time".to_owned(),
        Err(reason) => {
            session.note_undecided(Some(writer));
            reason.to_string()
        }
    };
    Err(Failed::Ended(
        error.with(format!("asking the cluster did not help: {reason}")),
    ))
}

fn deliver(applied: Applied, statement: &Statement<'_>, call: &mut Call<'_>) -> Attempt<Changes> {
    if applied.code != 0 {
        let message = String::from_utf8_lossy(applied.payload.as_deref().unwrap_or_default());
        return Err(Failed::Refused(failure(applied.code.into(), &message)));
    }
    match (call, applied.payload) {
        (Call::Query(.., receiver), Some(rows)) if statement.rows => {
            receiver
                .take_stored(rows)
                .map_err(|error| Failed::Ended(without_rows(true, error)))?;
        }
        (Call::Whole(whole, answers), stored) => {
            answers
                .take_stored(*whole, &stored.unwrap_or_default())
                .map_err(|error| Failed::Ended(without_rows(true, error)))?;
        }
        (Call::Query(..) | Call::NextRows(_), _) if statement.rows => return Err(Failed::Ended(rows_are_lost())),
        _ => {}
    }
    Ok(numbers(statement, applied.last_rowid, applied.changes))
}

/// Waits until an earlier write of unknown outcome is applied, or never will be. Otherwise a caller could look for that write,
/// miss it, and make it a second time.
pub(super) fn await_undecided(session: &Session, deadline: Instant) -> Result<()> {
    let Some(writer) = *session.undecided.lock() else {
        return Ok(());
    };
    // No receipt has these numbers. So the answer comes when the connection can commit nothing more, and needs no old entries.
    let mut question = Question {
        term: writer.term,
        writer: writer.id,
        request: u64::MAX,
        since: u64::MAX,
        fence: 0,
    };
    ask_cluster(&mut inquirer_for(session), &mut question, deadline)
        .map_err(|error| error.at("asking the cluster for the outcome of the session's previous write"))?;
    // If this is a spare session, its main one may have recorded another write meanwhile.
    session.undecided.lock().take_if(|latest| *latest == writer);
    Ok(())
}

/// Completes an empty COMMIT by waiting until its base is durable. After a failover it only confirms the base, because a replay
/// would fail if the lock's next holder has committed.
#[cold]
pub(super) fn await_base(session: &mut Session, deadline: Instant) -> Result<()> {
    // The leader holds any statement until the base is durable.
    if session.leader.command("SELECT 1", &[], deadline).is_ok() {
        return Ok(());
    }
    session.leader.close();
    confirm_base(session, deadline).inspect_err(|error| session.leader.abandon(error.message(), Cause::of(error)))
}

/// Fails if the transaction that has just ended without its connection may have read a lost commit. Success would let
/// the program trust what it has read. A pipelined transaction promises nothing before its commit.
#[cold]
pub(super) fn confirm_base(session: &mut Session, deadline: Instant) -> Result<()> {
    let base = session.leader.unconfirmed_base.take();
    let Some(Base { term, index }) = base.filter(|_| !session.settings.pipelines_commits) else {
        return Ok(());
    };
    let mut question = Question {
        term,
        writer: 0,
        request: index,
        since: u64::MAX,
        fence: 0,
    };
    if is_applied_by_follower(session, &question, deadline) {
        return Ok(());
    }
    match ask_cluster(&mut inquirer_for(session), &mut question, deadline) {
        Ok(Answer::Applied(_)) => Ok(()),
        Err(error) if matches!(error.kind(), Kind::Interrupted | Kind::Shutdown) => Err(error),
        _ => Err(Error::new(
            Kind::TransactionLost,
            "the transaction is rolled back, but do not rely on what it has read: no member has confirmed a commit \
             before it, which may be lost",
        )),
    }
}

/// Asks the other members whether they have applied the base. Most bases have long been committed, and any member can confirm that
/// without a leader or a majority.
fn is_applied_by_follower(session: &Session, question: &Question, deadline: Instant) -> bool {
    let connector = session.connector().for_call(session.wake());
    let now = Instant::now();
    let until = (now + deadline.saturating_duration_since(now) / 2).min(now + limits::PROBE);
    let has_applied = |address: &String| {
        let conn = connector.dial_member(address, until).ok();
        let answer = conn.and_then(|(mut conn, _)| ask(&mut conn, &mut question.clone(), until));
        matches!(answer, Some(Answer::Applied(_)))
    };
    let candidates = connector.candidates();
    candidates
        .iter()
        .filter(|it| **it != session.leader.address && Instant::now() < until)
        .any(has_applied)
}

/// Returns a sibling that does not wait for this session's undecided write, and can therefore ask about it.
#[cold]
fn inquirer_for(session: &Session) -> Box<Session> {
    let mut inquirer = Box::new(session.sibling());
    inquirer.undecided = Arc::default();
    // The next leader may run go-dqlite, which has no restrictions, and the inquirer runs no SQL of the caller. A reader's must
    // not write.
    if session.settings.restriction == Restriction::OwnDatabase {
        inquirer.settings.restriction = Restriction::Unrestricted;
    }
    inquirer
}

/// Returns true if a leader of a term before `term` still has a majority. Then a new cluster has replaced the one of `term`.
fn is_in_other_cluster(inquirer: &mut Session, term: u64, deadline: Instant) -> bool {
    let is_earlier = |session: &Session| session.leader.writer().is_some_and(|writer| writer.term < term);
    is_earlier(inquirer) && inquirer.texts("PRAGMA user_version", deadline).is_ok() && is_earlier(inquirer)
}

/// Polls the cluster for the request's outcome, until the answer is another one than `Answer::NotYet`.
fn ask_cluster(inquirer: &mut Session, question: &mut Question, deadline: Instant) -> Result<Answer> {
    let (mut silent, mut asked) = (Vec::new(), 0_u32);
    loop {
        asked = (asked + 1) % QUESTIONS;
        if asked == 0 {
            inquirer.leader.close();
        }
        let answer = match inquirer.connect(None, deadline) {
            Ok(()) => ask_once(inquirer, question, &mut silent, deadline),
            Err(error) if error.kind() == Kind::Retry => Answer::NotYet,
            Err(error) => return Err(error),
        };
        match answer {
            Answer::Applied(_) | Answer::NotApplied | Answer::None => return Ok(answer),
            Answer::NotYet if asked == 0 && is_in_other_cluster(inquirer, question.term, deadline) => {
                return Ok(Answer::None);
            }
            Answer::NotYet if Instant::now() + PAUSE < deadline => inquirer.wake().pause(PAUSE)?,
            Answer::NotYet => return Err(Error::new(Kind::Timeout, "it had not decided when the deadline passed")),
        }
    }
}

/// Asks the leader whether a write was applied, after the write's response was lost. If the leader does not know, asks the
/// other members. Skips the members whose ids are in `silent`. Adds a member to `silent` if it does not respond or will never
/// know the outcome.
fn ask_once(inquirer: &mut Session, question: &mut Question, silent: &mut Vec<u64>, deadline: Instant) -> Answer {
    let keeps_receipts = inquirer.leader.keeps_receipts();
    let Ok(conn) = inquirer.leader.conn() else {
        return Answer::NotYet;
    };
    let listed = match keeps_receipts.then(|| ask(conn, question, deadline)) {
        Some(Some(Answer::None)) | None => members(conn, deadline).ok(),
        Some(Some(answer)) => return answer,
        Some(None) => None,
    };
    let Some(listed) = listed else {
        inquirer.leader.close();
        return Answer::NotYet;
    };
    let mut best = Answer::None;
    for Member { id, address, role } in listed {
        if address == inquirer.leader.address || silent.contains(&id) {
            continue;
        }
        // Old versions of dqlite never answer a request that they do not know.
        let deadline = deadline.min(Instant::now() + limits::PROBE);
        let conn = inquirer
            .connector()
            .for_call(&inquirer.target.wake)
            .dial_member(&address, deadline);
        match conn
            .ok()
            .and_then(|(mut conn, _)| ask(&mut conn, &mut question.clone(), deadline))
        {
            // A spare is not sent the log, so it will never know more.
            Some(Answer::NotYet) if role != Role::Spare => best = Answer::NotYet,
            Some(Answer::NotYet | Answer::None) | None => silent.push(id),
            Some(answer) => return answer,
        }
    }
    if matches!(best, Answer::NotYet) && !keeps_receipts {
        commit_nothing(inquirer, deadline);
    }
    best
}

/// Asks one node for the outcome of a write whose response was lost. Returns None if the connection fails.
fn ask(conn: &mut Conn, question: &mut Question, deadline: Instant) -> Option<Answer> {
    let Question {
        term,
        writer,
        request,
        since,
        fence,
    } = *question;
    Some(
        match conn
            .call(
                &Request::Outcome {
                    term,
                    writer,
                    request,
                    since,
                    fence,
                },
                deadline,
            )
            .ok()?
        {
            Response::Outcome(Outcome::Applied(receipt)) => Answer::Applied(Applied {
                last_rowid: receipt.last_rowid,
                changes: receipt.changes,
                code: receipt.code,
                payload: receipt
                    .payload
                    .and_then(|bytes| memory::copy(bytes, "rows").ok())
                    .map(Vec::from),
            }),
            Response::Outcome(Outcome::NotApplied) => Answer::NotApplied,
            Response::Outcome(Outcome::NotYet { fence }) => {
                question.fence = fence;
                Answer::NotYet
            }
            _ => Answer::None,
        },
    )
}
