//! Connects a session on demand, and closes connections that are no longer usable.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Attempt, Features, RETRY_PAUSE, Role, Session, Switch, Token};
use crate::client::{Broken, Conn, Opening};
use crate::db::session::failure::{Failed, code, failure};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::sessions;
use crate::wire::{Params, Request, Response, host_mark};

/// The OPEN flag for a connection that reads the node's local replica, even on a follower. [protocol 5]
const OPEN_LOCAL: u64 = 1;
/// The OPEN flag that asks the leader to store each write's result (its receipt) in the Raft log. [protocol 5.6]
const OPEN_WRITER: u64 = 2;
/// The maximum pause between OPEN requests while the node answers them with `NOT_LEADER`.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// The PRAGMA that marks a connection as a *spare*: an extra connection for concurrent reads. On such a connection the leader
/// refuses to run last_insert_rowid() and changes(), even inside a view, because only the main connection has their correct values.
/// Leaders that do not run this library ignore the PRAGMA. See src/statements/authorizer.rs.
const SPARE: &[u8] = b"PRAGMA dqlitepy_spare = 1";

impl Session {
    /// Closes the connection, and forgets its prepared statements and what is known about its leader.
    pub(super) fn disconnect(&mut self) {
        if let Some(conn) = self.conn.take() {
            self.has_abandoned_leader = conn.is_abandoned;
        }
        if self.is_inside() && self.token.is_some() {
            self.replay.lost_writer = self.writer();
        }
        self.token = None;
        self.cache.clear();
        self.conditional = None;
        self.bulk = None;
        self.sent_busy_limit = None;
    }

    pub(super) fn connect(&mut self, deadline: Instant) -> Result<()> {
        self.connect_for_call(None, deadline)
    }

    /// A new leader learns when the call `began`, so that a writer keeps its place in the queue for the lock. [protocol 5.6]
    pub(super) fn connect_for_call(&mut self, began: Option<Instant>, deadline: Instant) -> Result<()> {
        self.await_undecided(deadline)?;
        if self.conn.is_some() {
            return Ok(());
        }
        if std::mem::take(&mut self.state.has_objects) {
            return Err(Error::new(
                Kind::SettingsLost,
                "the connection was lost, and with it the temporary tables, attached databases or unusual settings (PRAGMA) \
                 that were made on it; nothing was changed. Make them again: the next call runs without them",
            ));
        }
        let (mut repeats, mut pause) = (0, RETRY_PAUSE);
        let mut process = sessions::own_process().announcement();
        if let Some(address) = self.connector.own_node() {
            process.extend(host_mark(address.as_bytes()).map(char::from));
        }
        let waited_ms = began.map_or(0, |it| u32::try_from(it.elapsed().as_millis()).unwrap_or(u32::MAX));
        let purpose = match self.role {
            Role::Copy => OPEN_LOCAL,
            Role::Main | Role::Spare => OPEN_WRITER | (u64::from(waited_ms) << 32),
        };
        let opening = Arc::new(Opening {
            database: self.database.clone(),
            flags: purpose | self.restriction.open_flag(),
            process,
        });
        loop {
            self.wake.check()?;
            let (mut conn, address) = match self.role {
                Role::Copy => self.connector.here(deadline)?,
                Role::Main | Role::Spare => self.connector.leader_to_open(&opening, &self.wake, deadline)?,
            };
            self.wake.watch(Box::new(conn.waker()))?;
            if self.role != Role::Copy {
                conn.ends_with_lead_of(&address, &Arc::new(self.connector.for_call(&self.wake)));
            }
            let opened = conn.open(&opening.request(), deadline).map_err(Broken::into_error);
            // Why the connection was ended says more than that it was.
            self.wake.check()?;
            // The leader may have failed just after it was found.
            let is_lost = opened.as_ref().is_err_and(|error| error.kind() == Kind::Retry);
            if is_lost && self.role != Role::Copy && repeats < limits::REPEATS {
                repeats += 1;
                continue;
            }
            match opened? {
                Response::Db {
                    writer, restriction, ..
                } => {
                    self.check_enforced(restriction, &address)?;
                    self.token = writer.map(Token::new);
                    conn.note_term(self.token.as_ref().map(Token::term));
                    self.state.move_on();
                    self.replay.connections += 1;
                    self.sent_features = Features::default();
                    self.switch = Switch::default();
                    self.conn = Some(conn);
                    self.address = address;
                    return self.mark_spare(deadline);
                }
                Response::Failure {
                    code: code::NOT_LEADER, ..
                } if self.role != Role::Copy && Instant::now() + pause * 2 < deadline => {
                    self.wake.pause(pause)?;
                    pause = LONGEST_PAUSE.min(pause * 2);
                }
                Response::Failure { code, message } => {
                    let message = String::from_utf8_lossy(message);
                    let error = match code {
                        code::NOT_LEADER if self.role != Role::Copy => Error::new(Kind::NoLeader, message),
                        _ => failure(code, &message),
                    };
                    return Err(error.at(format!("opening the database {:?} at {address}", self.database)));
                }
                other => return Err(Error::internal(format!("OPEN was answered with {}", other.name()))),
            }
        }
    }

    fn mark_spare(&mut self, deadline: Instant) -> Result<()> {
        if let (Role::Spare, Some(conn)) = (self.role, &mut self.conn) {
            let (db, sql, params) = (0, SPARE, Params::NONE);
            let marked = conn.call(&Request::ExecSql { db, sql, params }, deadline).map(drop);
            marked.map_err(|broken| {
                self.disconnect();
                self.wake.check().err().unwrap_or_else(|| broken.into_error())
            })?;
        }
        Ok(())
    }

    pub(in crate::db) fn conn(&mut self) -> Attempt<&mut Conn> {
        self.conn
            .as_mut()
            .ok_or_else(|| Failed::NotRun(Error::internal("not connected")))
    }
}
