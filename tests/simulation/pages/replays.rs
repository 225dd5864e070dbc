//! Simulates sessions with replay, in place of src/db/session. The model learns only what their callers have seen, so it judges a
//! replayed transaction by the results of the first leader.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use dqlitepy_session::failure::{Attempt, Classified, Failed, ended, refused};
use dqlitepy_session::replay::{DEFAULT_LIMIT, Digest, Obstacle, Origin, Record, is_busy};
use dqlitepy_session::transport::{Connection as _, Transport as _};

use super::programs::{pause, up_to};
use super::session::{Session, Sql};
use crate::error::{Error, Kind, Result};
use crate::model::{model, stamp};
use crate::wire::{Params, Request, Response};
use crate::world::{between, chance, election_time, reach, spawn, thread_idle, trace, violation};

#[derive(Clone, Copy, PartialEq)]
enum Call {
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
                    session.conn = None;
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
        session,
        record: Record::new(limit),
        results: Vec::new(),
    };
    let done = run_caller(&mut transaction);
    match &done {
        Ok(()) => model().succeed(id),
        Err(error) if error.kind() == Kind::Unknown => reach(c"UNKNOWN_NOT_REPLAYED"),
        Err(_) => model().fail(id),
    }
    done
}

/// Acts as the program, which knows nothing of replays.
fn run_caller(transaction: &mut Transaction<'_>) -> Result<()> {
    let (id, mut written) = (transaction.id, BTreeSet::new());
    transaction.call(Call::Begin, if chance(300) { "BEGIN" } else { "BEGIN IMMEDIATE" })?;
    for _ in 0..up_to(4) {
        let number = 1 + up_to(3);
        let own = stamp(id, number);
        if chance(500) {
            match transaction.call(Call::Get, &format!("GET {id} {number}"))? {
                found if !written.contains(&number) => model().read(id, number, found),
                found if found == own => {}
                _ => violation(format!("wrong pages: transaction {id:x} misses its own write")),
            }
        } else {
            match transaction.call(Call::Set, &format!("SET {id} {number} {own}")) {
                Ok(0) => model().read(id, number, 0),
                Ok(_) => {
                    written.insert(number);
                    model().write(id, number, own);
                }
                Err(error) if is_busy(&error) => {}
                Err(error) => return Err(error),
            }
        }
        model().check_reads(id);
        pause();
    }
    transaction.call(Call::Commit, "COMMIT").map(drop)
}

struct Transaction<'a> {
    id: u64,
    session: &'a mut Session,
    origin: Origin,
    record: Record<Call>,
    /// The recorded results themselves, which show whether a mismatch is real.
    results: Vec<u64>,
}

impl Transaction<'_> {
    fn call(&mut self, call: Call, sql: &str) -> Result<u64> {
        let commits = call == Call::Commit;
        loop {
            let failed = match send(self.session, call, sql).or_else(|failed| self.resolve(failed, commits)) {
                Ok(result) if commits => return Ok(result),
                Ok(result) => {
                    self.record.push(call, sql, [], call.digest(result));
                    self.results.push(result);
                    return Ok(result);
                }
                Err(failed) => failed,
            };
            if call == Call::Begin || !self.record.note_failure(&failed, commits) {
                return Err(error_of(failed));
            }
            let replayed = self.replay();
            trace(|| format!("transaction {:x} is replayed: {replayed:?}", self.id));
            replayed.map_err(|obstacle| Error::new(Kind::TransactionLost, obstacle.to_string()))?;
            reach(if commits { c"COMMIT_REPLAYED" } else { c"REPLAYED" });
        }
    }

    /// Some commits stay unknown, as they do when no member has the receipts.
    fn resolve(&mut self, failed: Failed, commits: bool) -> Attempt<u64> {
        if !commits || chance(300) {
            return Err(failed);
        }
        self.session.conn()?.committing = self.id;
        self.session.resolve(&Sql::Commit, failed, Instant::now()).map(|()| 0)
    }

    fn replay(&mut self) -> std::result::Result<(), Obstacle> {
        self.session.conn = None;
        let origin = origin_of(self.session).map_err(Obstacle::Failed)?;
        if !self.origin.continues_in(&origin) {
            return Err(Obstacle::OtherDatabase);
        }
        let mut results = Vec::new();
        let replayed = self.record.replay(|step| {
            let result = send(self.session, step.call, step.sql).map_err(error_of)?;
            results.push(result);
            Ok(step.call.digest(result))
        });
        match replayed {
            Ok(()) if origin.cluster != self.origin.cluster => {
                violation(format!("wrong pages: transaction {:x} is in another cluster", self.id))
            }
            Err(Obstacle::Mismatch(_)) if self.results.starts_with(&results) => {
                violation(format!("needless error: transaction {:x} has equal results", self.id))
            }
            Err(Obstacle::Mismatch(_)) => reach(c"REPLAY_DIFFERED"),
            _ => {}
        }
        replayed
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

fn send(session: &mut Session, call: Call, sql: &str) -> Attempt<u64> {
    trace(|| format!("a session with replay sends {sql}"));
    let (db, sql, params) = (0, sql.as_bytes(), Params::NONE);
    let request = match call {
        Call::Get => Request::QuerySql { db, sql, params },
        _ => Request::ExecSql { db, sql, params },
    };
    let response = session.conn()?.call(&request, Instant::now());
    match (response.map_err(|broken| ended(&call, broken))?, call) {
        (Response::Failure { code, message }, _) => Err(refused(&call, code, message)),
        (Response::Result { last_insert_id, .. }, Call::Get) => Ok(last_insert_id.cast_unsigned()),
        (Response::Result { rows_affected, .. }, Call::Set) => Ok(rows_affected),
        _ => Ok(0),
    }
}

fn error_of(failed: Failed) -> Error {
    match failed {
        Failed::NotRun(error) | Failed::Refused(error) | Failed::Ended(error) | Failed::Undecided { error, .. } => {
            error
        }
        Failed::Misreported | Failed::Woken { .. } => unreachable!("no simulated node causes these"),
    }
}
