//! Carries out the steps of the library's policy on simulated connections, as src/db/session does on real ones.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_core::freshness::{OwnCopy, Proof, prove};
use dqlitepy_session_rules::broken::Broken;
use dqlitepy_session_rules::failure::{Attempt, Classified, Failed, not_applied};
use dqlitepy_session_rules::policy::{Scope, Situation, Step, Tries};
use dqlitepy_session_rules::replay::Obstacle;
use dqlitepy_session_rules::transport::{Connection, Transport};

use super::local_reads;
use crate::client::{Conn, Connector};
use crate::error::{Error, Kind, Result};
use crate::model::model;
use crate::wire::{Params, Request, Response};
use crate::world::{Link, applied_by_follower, between, chance, election_time, is_calm, reach, thread_sleep};

/// How often a session tries to connect, asks for an outcome, or looks whether its follower has caught up.
pub(super) const TRIES: usize = 20;

/// The three statements that `PagedSession` names.
#[derive(PartialEq)]
pub(crate) enum Sql {
    Read,
    Begin,
    Commit,
}

impl Classified for Sql {
    fn may_change(&self) -> bool {
        *self == Self::Commit
    }
}

pub(crate) struct Session {
    pub(super) connector: Arc<Connector>,
    pub(super) conn: Option<Conn>,
    is_on_copy: bool,
    pub(super) is_inside: bool,
    /// What came with the last answer of `replays::send`.
    pub(super) fingerprint: Option<crate::wire::Fingerprint>,
    copy: Option<Box<Session>>,
    reads: Arc<local_reads::Reads>,
}

/// The record of a transaction with replay.
pub(super) trait Recorded {
    fn had_conflict(&self) -> bool;
    fn note_failure(&mut self, failed: &Failed, commits: bool);
    /// Repeats the transaction on a new connection, and returns that if the results are unchanged.
    fn repeat(&mut self, is_conflict: bool) -> std::result::Result<Option<Conn>, Obstacle>;
}

/// In calm runs the pauses grow as the library's do, because a transaction that rests for seconds may lose its lock.
fn pause(tried: usize) {
    thread_sleep(match is_calm() {
        true => 1000 << tried.min(9),
        false => between(500, election_time()),
    });
}

impl Session {
    fn has_follower(&self) -> bool {
        self.connector.reads_own_copy && applied_by_follower(self.connector.home) != 0
    }

    pub(super) fn copy(&mut self) -> &mut Self {
        let copy = self
            .copy
            .get_or_insert_with(|| Box::new(Self::new(Arc::clone(&self.connector), "", &Arc::default())));
        copy.is_on_copy = true;
        copy
    }

    fn prove_copy(&mut self) -> Option<Proof> {
        let (reads, max_age) = (Arc::clone(&self.reads), self.connector.max_age);
        self.has_follower()
            .then(|| prove(self.copy(), max_age, &reads.leader_at))?
            .ok()
    }

    /// Runs a call on the leader. Its time is over after `TRIES` reconnects, and only the leader waits for the write lock.
    pub(super) fn call<T: Default>(
        &mut self,
        statement: &Sql,
        mut record: Option<&mut dyn Recorded>,
        mut attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        let scope = match (self.is_inside, statement) {
            (false, _) => Scope::Alone,
            (true, Sql::Commit) => Scope::Commit,
            (true, _) => Scope::Transaction,
        };
        let (mut tries, mut reconnects, mut answer) = (Tries::default(), 0, None);
        loop {
            let failed = match answer.take().unwrap_or_else(|| attempt(self)) {
                Ok(value) => {
                    self.is_inside = *statement == Sql::Begin || scope == Scope::Transaction;
                    return Ok(value);
                }
                Err(failed) => failed,
            };
            // Some commits with replay stay unknown, as they do if the leader keeps no receipts.
            let has_receipts = self.conn.is_some() && (record.is_none() || chance(700));
            let at = Situation {
                scope,
                is_recorded: record.is_some(),
                had_conflict: record.as_ref().is_some_and(|record| record.had_conflict()),
                receipt_voters: has_receipts.then_some(3),
                time_left: Duration::from_secs((reconnects < TRIES).into()),
                ..Situation::default()
            };
            let step = tries.next(&failed, &at);
            if let Some(record) = record.as_mut().filter(|_| step != Step::AskReceipt) {
                record.note_failure(&failed, scope.commits());
            }
            match (step, &mut record) {
                (Step::Fail | Step::StopReplaying, _) => return Err(self.fail(failed, scope)),
                (Step::Reconnect, _) => {
                    self.conn = None;
                    pause(reconnects);
                    reconnects += 1;
                }
                (Step::AskReceipt, _) => answer = Some(self.resolve(failed.into_error()).map(|()| T::default())),
                // Only a refused COMMIT ends a simulated transaction, and its caller rolls back.
                (Step::AskTransaction, _) => answer = Some(Err(failed)),
                (Step::Replay, Some(record)) => {
                    self.conn = None;
                    match record.repeat(false) {
                        Ok(conn) => {
                            self.conn = conn;
                            reach(if scope.commits() {
                                c"COMMIT_REPLAYED"
                            } else {
                                c"REPLAYED"
                            });
                        }
                        Err(Obstacle::LostAgain) => answer = Some(Err(failed)),
                        Err(_) => return Err(self.fail(failed, Scope::Transaction)),
                    }
                }
                (Step::ResolveConflict, Some(record)) => {
                    self.conn = record.repeat(true).map_err(|_| failed.into_error())?;
                    reach(c"CONFLICT_RESOLVED");
                }
                _ => unreachable!("{step:?} in {at:?}"),
            }
        }
    }

    fn fail(&mut self, failed: Failed, scope: Scope) -> Error {
        if !failed.ends_connection() {
            return failed.into_error();
        }
        (self.conn, self.is_inside) = (None, false);
        match (scope, failed.into_error()) {
            (_, error) if scope.commits() && error.kind() == Kind::Unknown => error,
            (Scope::Alone, error) => Error::new(Kind::NoLeader, error.message()),
            (_, error) => Error::new(Kind::TransactionLost, error.message()),
        }
    }

    /// Finds out whether a commit whose answer was lost has been applied.
    fn resolve(&mut self, error: Error) -> Attempt<()> {
        let (link, id) = self.conn.take().map(|conn| (conn.link, conn.committing)).unwrap();
        for tried in 0..TRIES {
            pause(tried);
            if model().is_committed(id) {
                return Ok(());
            }
            if link.is_over() {
                reach(c"COMMIT_REPEATED");
                return Err(not_applied(&error, self.is_inside));
            }
        }
        Err(Failed::Ended(error))
    }

    /// Returns the proof with which the follower has answered a read, or None if the leader has to.
    fn read_locally(&mut self, attempt: &mut impl FnMut(&mut Self) -> Attempt<()>) -> Result<Option<Proof>> {
        let at = Situation {
            scope: if self.connector.index.is_some() {
                Scope::OwnCopy
            } else {
                Scope::HostedCopy
            },
            time_left: Duration::MAX,
            ..Situation::default()
        };
        let mut tries = Tries::default();
        while let Some(proof) = self.prove_copy().filter(|_| self.has_follower()) {
            let Err(failed) = attempt(self.copy()) else {
                return Ok(Some(proof));
            };
            self.copy().conn.take_if(|_| failed.ends_connection());
            match tries.next(&failed, &at) {
                Step::RepeatLocally => {}
                Step::UseLeader => break,
                _ => return Err(failed.into_error()),
            }
        }
        Ok(None)
    }
}

impl Transport for Session {
    type Conn = Conn;
    type Connector = Connector;
    type Reads = local_reads::Reads;
    type Statement = Sql;

    fn new(connector: Arc<Connector>, _database: &str, reads: &Arc<Self::Reads>) -> Self {
        Self {
            connector,
            conn: None,
            is_on_copy: false,
            is_inside: false,
            fingerprint: None,
            copy: None,
            reads: Arc::clone(reads),
        }
    }

    fn statement(sql: &'static str) -> Option<Sql> {
        Some(match sql {
            "BEGIN IMMEDIATE" => Sql::Begin,
            "COMMIT" => Sql::Commit,
            _ => Sql::Read,
        })
    }

    fn as_read(_: &Sql) -> Sql {
        Sql::Read
    }

    /// The simulator decides which connections have shared memory (`link_settled`).
    fn watch(_: &mut Conn, _: Instant) -> std::result::Result<(), Broken> {
        Ok(())
    }

    fn note_applied(&mut self, _: u64) {}

    fn announce_leases(&mut self, _fences: String) {
        unreachable!("the holders of named leases write through sessions");
    }

    /// The pause only spares a transaction, so no rule of safety depends on it.
    fn let_interrupted_writer_pass(&mut self, _: Instant) -> Attempt<()> {
        Ok(())
    }

    fn is_inside(&self) -> bool {
        self.is_inside
    }

    fn is_on_copy(&self) -> bool {
        self.is_on_copy
    }

    fn keeps_receipts(&self) -> bool {
        true
    }

    fn conn(&mut self) -> Attempt<&mut Conn> {
        if self.conn.is_none() {
            self.conn =
                Link::open_database(self.connector.home, self.is_on_copy, self.connector.database).map(Conn::new);
        }
        self.conn
            .as_mut()
            .ok_or_else(|| Failed::NotRun(Error::new(Kind::NoLeader, "no node answers")))
    }

    fn roll_back(&mut self, deadline: Instant) {
        let rollback = Request::ExecSql {
            db: 0,
            sql: b"ROLLBACK",
            params: Params::NONE,
        };
        if std::mem::take(&mut self.is_inside) {
            self.conn
                .take_if(|conn| !matches!(conn.call(&rollback, deadline), Ok(Response::Empty)));
        }
    }

    fn run(
        &mut self,
        statement: &Sql,
        deadline: Instant,
        mut attempt: impl FnMut(&mut Self) -> Attempt<()>,
    ) -> Result<()> {
        if *statement == Sql::Read
            && let Some(proof) = self.read_locally(&mut attempt)?
        {
            reach(c"FOLLOWER_READ");
            reach(match (proof, self.connector.max_age) {
                (_, Some(_)) => c"BOUNDED_VERSION",
                (Proof::Node(_), None) => c"NODE_PROVEN",
                (Proof::Database(_), None) => c"DATABASE_PROVEN",
            });
            return Ok(());
        }
        let done = self.attempts(statement, deadline, attempt);
        self.reads.leader_at.advance(self.now());
        done
    }

    fn attempts<T: Default>(
        &mut self,
        statement: &Sql,
        _: Instant,
        attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        self.call(statement, None, attempt)
    }

    fn try_own_copy(&mut self, _: &Sql, _: Instant, attempt: &mut impl FnMut(&mut Self) -> Attempt<()>) -> bool {
        if !self.has_follower() {
            return false;
        }
        let copy = self.copy();
        let done = attempt(copy);
        copy.conn.take_if(|_| !matches!(done, Ok(()) | Err(Failed::Refused(_))));
        done.is_ok()
    }
}
