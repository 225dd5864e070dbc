//! Replaces src/db/session: connects, repeats requests, tracks the transaction, and lets a follower catch up before it reads.

#[path = "../../../src/db/session/failure.rs"]
pub(super) mod failure;
#[path = "local_reads.rs"]
pub(super) mod local_reads;

use std::sync::Arc;
use std::time::Instant;

use dqlitepy_core::freshness::{OwnCopy, Proof, prove};

use self::failure::Failed;
use super::sql::{Kind as Sql, Statement};
use crate::client::{Conn, Connector};
use crate::error::{Error, Kind, Result};
use crate::model::model;
use crate::wire::{Params, Request, Response};
use crate::world::{Link, applied_by_follower, between, chance, election_time, reach, thread_sleep};

/// How often a session tries to connect, asks for an outcome, or looks whether its follower has caught up.
const TRIES: usize = 20;

pub(super) type Attempt<T> = std::result::Result<T, Failed>;

pub(crate) struct Session {
    connector: Arc<Connector>,
    conn: Option<Conn>,
    is_on_copy: bool,
    is_inside: bool,
    copy: Option<Box<Session>>,
    reads: Arc<local_reads::Reads>,
}

fn pause() {
    thread_sleep(between(500, election_time()));
}

impl Session {
    pub(super) fn new(connector: Arc<Connector>, _database: String, _wake: Arc<()>) -> Self {
        Self {
            connector,
            conn: None,
            is_on_copy: false,
            is_inside: false,
            copy: None,
            reads: Arc::default(),
        }
    }

    pub(super) fn set_reads(&mut self, reads: &Arc<local_reads::Reads>) {
        self.reads = Arc::clone(reads);
    }

    pub(super) fn note_applied(&mut self, _: u64) {}

    pub(super) fn connector(&self) -> &Connector {
        &self.connector
    }

    pub(super) fn is_inside(&self) -> bool {
        self.is_inside
    }

    pub(super) fn is_on_copy(&self) -> bool {
        self.is_on_copy
    }

    pub(super) fn has_current_leader(&self) -> bool {
        true
    }

    pub(super) fn conn(&mut self) -> Attempt<&mut Conn> {
        if self.conn.is_none() {
            self.conn =
                Link::open_database(self.connector.home, self.is_on_copy, self.connector.database).map(Conn::new);
        }
        self.conn
            .as_mut()
            .ok_or_else(|| Failed::NotRun(Error::new(Kind::NoLeader, "no node answers")))
    }

    pub(super) fn take_back(&mut self, deadline: Instant) {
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

    pub(super) fn run(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        mut attempt: impl FnMut(&mut Self) -> Attempt<()>,
    ) -> Result<()> {
        if statement.kind == Sql::Read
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

    pub(super) fn attempts<T>(
        &mut self,
        statement: &Statement<'_>,
        _: Instant,
        mut attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        for _ in 0..TRIES {
            let error = match attempt(self) {
                Ok(value) => {
                    self.is_inside = statement.kind == Sql::Begin || (self.is_inside && statement.kind == Sql::Read);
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
                (false, _) => pause(),
            }
        }
        Err(Error::new(Kind::NoLeader, "no leader answers"))
    }

    fn has_follower(&self) -> bool {
        self.connector.reads_own_copy && applied_by_follower(self.connector.home) != 0
    }

    fn copy(&mut self) -> &mut Self {
        let copy = self
            .copy
            .get_or_insert_with(|| Box::new(Self::new(Arc::clone(&self.connector), String::new(), Arc::default())));
        copy.is_on_copy = true;
        copy
    }

    fn prove_copy(&mut self) -> Option<Proof> {
        let (reads, max_age) = (Arc::clone(&self.reads), self.connector.max_age);
        self.has_follower()
            .then(|| prove(self.copy(), max_age, &reads.leader_at))?
            .ok()
    }

    pub(super) fn try_own_copy(
        &mut self,
        _: &Statement<'_>,
        _: Instant,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<()>,
    ) -> bool {
        if !self.has_follower() {
            return false;
        }
        let copy = self.copy();
        let done = attempt(copy);
        copy.conn.take_if(|_| !matches!(done, Ok(()) | Err(Failed::Refused(_))));
        done.is_ok()
    }

    /// Finds out whether a commit whose answer was lost has been applied.
    pub(super) fn resolve(&mut self, _: &Statement<'_>, failed: Failed, _: Instant) -> Attempt<()> {
        let (Failed::Undecided { .. }, Some(conn)) = (&failed, &self.conn) else {
            return Err(failed);
        };
        let (link, id) = (conn.link, conn.committing);
        self.conn = None;
        for _ in 0..TRIES {
            pause();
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
