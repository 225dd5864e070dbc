//! Simulates sessions with replay. The model learns only what their callers have seen, so it judges a transaction that was repeated,
//! after a lost leader or a conflict, by its first results.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use dqlitepy_session_rules::failure::{Attempt, Classified, Failed, ended, refused};
use dqlitepy_session_rules::replay::{
    DEFAULT_LIMIT, Digest, Obstacle, Origin, Record, check_lock, is_busy, is_lost_leader, kept_fingerprint,
};
use dqlitepy_session_rules::transport::{Connection as _, Transport as _};

use super::programs::{pause, up_to};
use super::session::{Recorded, Session, Sql};
use crate::client::Conn;
use crate::error::{Kind, Result};
use crate::model::{model, stamp};
use crate::wire::{Fingerprint, Params, Request, Response};
use crate::world::{between, chance, election_time, reach, spawn, thread_idle, trace, violation};

pub(super) const PIPELINED: &str = "BEGIN IMMEDIATE TRANSACTION dqlitepy_pipelined";
/// Gets the lock once its base is delivered. The model lacks that base until it is committed, and so checks the results later.
pub(super) const ORDINARY: &str = "BEGIN IMMEDIATE TRANSACTION ordinary";

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Call {
    Begin,
    /// Returns a page's stamp.
    Get,
    /// Returns the number of changed pages, which is 0 beyond the database's end.
    Set,
    Commit,
}

impl Classified for Call {
    fn may_change(&self) -> bool {
        matches!(self, Self::Set | Self::Commit)
    }
}

impl Call {
    fn digest(self, result: u64) -> Digest {
        match self {
            Self::Get => Digest::default().rows(&result.to_le_bytes()),
            _ => Digest::default().numbers(0, result.cast_signed()),
        }
    }
}

#[unsafe(no_mangle)]
extern "C" fn start_replaying_sessions() {
    for _ in 0..=up_to(3) {
        let limit = if chance(100) { 200 } else { DEFAULT_LIMIT };
        spawn(move || {
            let mut session = Session::new(Arc::default(), "", &Arc::default());
            loop {
                thread_idle(between(1000, election_time()));
                if transact(&mut session, limit).is_err() {
                    (session.conn, session.is_inside) = (None, false);
                }
            }
        });
    }
}

fn transact(session: &mut Session, limit: u64) -> Result<()> {
    let id = model().begin_as_seen();
    let mut transaction = Transaction {
        id,
        origin: origin_of(session)?,
        record: Record::new(limit),
        results: Vec::new(),
        page: 0,
        fingerprint: None,
        is_early: chance(400),
    };
    let done = run_caller(session, &mut transaction);
    match &done {
        Ok(()) => model().succeed(id),
        Err(error) if error.kind() == Kind::Unknown => reach(c"UNKNOWN_NOT_REPLAYED"),
        Err(_) => model().fail(id),
    }
    done
}

/// Acts as the program, which knows nothing of replays.
fn run_caller(session: &mut Session, transaction: &mut Transaction) -> Result<()> {
    let (id, mut written) = (transaction.id, BTreeSet::new());
    let begin = if chance(500) {
        "BEGIN"
    } else {
        transaction.locking_begin()
    };
    transaction.call(session, Call::Begin, begin)?;
    for _ in 0..up_to(4) {
        // Other programs change the size, so a page that was missing can appear, like a row that a query has not found.
        let number = 1 + up_to(if chance(300) { 7 } else { 3 });
        transaction.page = number;
        let own = stamp(id, number);
        if chance(500) {
            match transaction.call(session, Call::Get, &format!("GET {id} {number}"))? {
                found if !written.contains(&number) => model().read(id, number, found),
                found if found == own => {}
                _ => violation(format!("wrong pages: transaction {id:x} misses its own write")),
            }
        } else {
            match transaction.call(session, Call::Set, &format!("SET {id} {number} {own}")) {
                Ok(0) => model().read(id, number, 0),
                Ok(_) => {
                    written.insert(number);
                    model().write(id, number, own);
                }
                Err(error) if is_busy(&error) => {}
                Err(error) => return Err(error),
            }
        }
        if !transaction.is_early {
            model().check_reads(id);
        }
        if transaction.has_lock() && chance(300) {
            read_beside(id);
        }
        pause();
    }
    transaction.call(session, Call::Commit, "COMMIT").map(drop)
}

/// Reads a page through a second connection, as a helper of a program that relies on its write lock.
pub(super) fn read_beside(id: u64) {
    let (reader, number) = (model().begin_as_seen(), 1 + up_to(3));
    let (mut helper, sql) = (
        Session::new(Arc::default(), "", &Arc::default()),
        format!("GET {reader} {number}"),
    );
    if let Ok(found) = helper.call(&Sql::Read, None, |helper| send(helper, Call::Get, &sql)) {
        model().read_beside(id, number, found);
    }
}

/// Completes an empty COMMIT whose base is pending. The leader holds the next statement until that base is durable.
pub(super) fn await_base(session: &mut Session) -> Result<()> {
    if session.fingerprint.is_some_and(|it| it.is_early && !it.has_lock) {
        let sql = format!("GET {} 1", model().begin_as_seen());
        if let Err(failed) = send(session, Call::Get, &sql) {
            session.conn = None;
            return Err(failed.into_error());
        }
    }
    Ok(())
}

struct Transaction {
    id: u64,
    origin: Origin,
    record: Record<Call>,
    /// The page and the result of each recorded call, which show whether a mismatch is real.
    results: Vec<(u32, u64)>,
    /// The page of the present call.
    page: u32,
    fingerprint: Option<Fingerprint>,
    is_early: bool,
}

impl Transaction {
    fn locking_begin(&self) -> &'static str {
        if self.is_early { ORDINARY } else { "BEGIN IMMEDIATE" }
    }

    fn has_lock(&self) -> bool {
        self.fingerprint.is_some_and(|it| it.has_lock)
    }

    fn call(&mut self, session: &mut Session, call: Call, sql: &str) -> Result<u64> {
        let id = self.id;
        let (statement, record): (_, Option<&mut dyn Recorded>) = match call {
            Call::Begin => (Sql::Begin, None),
            Call::Get | Call::Set => (Sql::Read, Some(self)),
            Call::Commit => (Sql::Commit, Some(self)),
        };
        let result = session.call(&statement, record, |session| {
            session.conn()?.committing = id;
            let is_pipelined = sql == "BEGIN IMMEDIATE" && chance(500);
            send(session, call, if is_pipelined { PIPELINED } else { sql })
        })?;
        if call == Call::Commit {
            await_base(session)?;
        }
        self.fingerprint = kept_fingerprint(self.fingerprint, session.fingerprint);
        if call == Call::Begin {
            self.origin = origin_of(session)?;
        }
        self.record.push(call, sql, [], call.digest(result));
        self.results.push((self.page, result));
        Ok(result)
    }
}

impl Recorded for Transaction {
    fn had_conflict(&self) -> bool {
        self.record.had_conflict
    }

    fn note_failure(&mut self, failed: &Failed, commits: bool) {
        self.record.note_failure(failed, commits);
    }

    fn repeat(&mut self, is_conflict: bool) -> std::result::Result<Option<Conn>, Obstacle> {
        self.record.had_conflict |= is_conflict;
        let mut twin = Session::new(Arc::default(), "", &Arc::default());
        let origin = origin_of(&mut twin)?;
        if !self.origin.continues_in(&origin) {
            return Err(Obstacle::OtherDatabase);
        }
        let (mut last, mut is_lost, mut fingerprint) = (0, false, None);
        let replayed = self.record.replay(|step| {
            let takes_lock = (is_conflict || self.has_lock()) && step.call == Call::Begin;
            let sent = send(
                &mut twin,
                step.call,
                if takes_lock { self.locking_begin() } else { step.sql },
            );
            is_lost = sent.as_ref().is_err_and(|failed| is_lost_leader(failed, false));
            last = sent.map_err(Failed::into_error)?;
            fingerprint = kept_fingerprint(fingerprint, twin.fingerprint);
            Ok(step.call.digest(last))
        });
        let replayed = replayed.and_then(|()| match self.has_lock() {
            true => check_lock(self.fingerprint, fingerprint),
            false => Ok(()),
        });
        trace(|| format!("transaction {:x} is replayed: {replayed:?}", self.id));
        match replayed {
            Ok(()) if origin.cluster != self.origin.cluster => {
                violation(format!("wrong pages: transaction {:x} is in another cluster", self.id))
            }
            Err(Obstacle::Mismatch(step)) => match self.results[step - 1] {
                (_, first) if first == last => {
                    violation(format!("needless error: transaction {:x} has equal results", self.id))
                }
                (_, 0) if is_conflict => reach(c"PHANTOM_REFUSED"),
                (page, _) if is_conflict && page != self.page => reach(c"SKEW_REFUSED"),
                _ => reach(c"REPLAY_DIFFERED"),
            },
            Err(Obstacle::OtherCommit) => reach(c"REPLAY_OVERTAKEN"),
            Err(_) if is_lost => return Err(Obstacle::LostAgain),
            _ => {}
        }
        replayed.map(|()| twin.conn)
    }
}

/// Connects if necessary. No session yields to the former holder of the lock, so that many replays meet changed data.
fn origin_of(session: &mut Session) -> Result<Origin> {
    let history = session.attempts(&Sql::Read, Instant::now(), |session| Ok(session.conn()?.link.history()))?;
    Ok(Origin {
        cluster: 1 + u64::from(history),
        applied: 0,
        schema_version: 0,
        deleted_at: 0,
        deletions_since: 0,
    })
}

pub(super) fn send(session: &mut Session, call: Call, sql: &str) -> Attempt<u64> {
    trace(|| format!("a session with replay sends {sql}"));
    let (db, sql, params) = (0, sql.as_bytes(), Params::NONE);
    let request = match call {
        Call::Get => Request::QuerySql { db, sql, params },
        _ => Request::ExecSql { db, sql, params },
    };
    let response = session.conn()?.call(&request, Instant::now());
    let response = response.map_err(|broken| ended(&call, broken))?;
    let fingerprint = match response {
        Response::Result { fingerprint, .. } => fingerprint,
        _ => None,
    };
    let result = match (response, call) {
        (Response::Failure { code, message }, _) => Err(refused(&call, code, message)),
        (Response::Result { last_insert_id, .. }, Call::Get) => Ok(last_insert_id.cast_unsigned()),
        (Response::Result { rows_affected, .. }, Call::Set) => Ok(rows_affected),
        _ => Ok(0),
    };
    session.fingerprint = fingerprint;
    result
}
