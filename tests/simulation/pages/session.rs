//! Replaces src/db/session: connects, repeats requests, tracks the transaction, and lets a follower catch up before it reads.

use std::sync::Arc;
use std::time::Instant;

use dqlitepy_core::freshness::{OwnCopy, Proof, prove};
use dqlitepy_session::broken::Broken;
use dqlitepy_session::failure::{Attempt, Classified, Failed};
use dqlitepy_session::transport::{Connection, Transport};

use super::local_reads;
use crate::client::{Conn, Connector};
use crate::error::{Error, Kind, Result};
use crate::model::model;
use crate::wire::{Params, Request, Response};
use crate::world::{Link, applied_by_follower, between, election_time, is_calm, reach, thread_sleep};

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
    is_inside: bool,
    copy: Option<Box<Session>>,
    reads: Arc<local_reads::Reads>,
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

    fn copy(&mut self) -> &mut Self {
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

    fn is_inside(&self) -> bool {
        self.is_inside
    }

    fn is_on_copy(&self) -> bool {
        self.is_on_copy
    }

    fn has_current_leader(&self) -> bool {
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

    fn take_back(&mut self, deadline: Instant) {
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
            && let Some(proof) = self.prove_copy()
            && self.try_own_copy(statement, deadline, &mut attempt)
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

    fn attempts<T>(
        &mut self,
        statement: &Sql,
        _: Instant,
        mut attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        for tried in 0..TRIES {
            let error = match attempt(self) {
                Ok(value) => {
                    self.is_inside = *statement == Sql::Begin || (self.is_inside && *statement == Sql::Read);
                    return Ok(value);
                }
                Err(Failed::Refused(error)) => return Err(error),
                Err(Failed::NotRun(error) | Failed::Ended(error) | Failed::Undecided { error, .. }) => error,
                Err(Failed::Misreported | Failed::Woken { .. }) => unreachable!("no simulated node causes these"),
            };
            self.conn = None;
            match (std::mem::take(&mut self.is_inside), error.kind()) {
                (_, Kind::Unknown) => return Err(error),
                (true, _) => return Err(Error::new(Kind::TransactionLost, error.message())),
                (false, _) => pause(tried),
            }
        }
        Err(Error::new(Kind::NoLeader, "no leader answers"))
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

    /// Finds out whether a commit whose answer was lost has been applied.
    fn resolve(&mut self, _: &Sql, failed: Failed, _: Instant) -> Attempt<()> {
        let (Failed::Undecided { .. }, Some(conn)) = (&failed, &self.conn) else {
            return Err(failed);
        };
        let (link, id) = (conn.link, conn.committing);
        self.conn = None;
        for tried in 0..TRIES {
            pause(tried);
            if model().is_committed(id) {
                return Ok(());
            }
            if link.is_over() {
                reach(c"COMMIT_REPEATED");
                return Err(Failed::NotRun(Error::new(Kind::Retry, "the commit was not applied")));
            }
        }
        Err(failed)
    }
}
