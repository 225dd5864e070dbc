//! Holds one connection of a session, with everything that ends with it. Its methods send a statement once, and never repeat it.

mod apply;
pub(super) mod begin;
mod cache;
mod cascade;
pub(super) mod chain;
pub(super) mod describe;
mod foreign_keys;
pub(super) mod legacy;
pub(super) mod pipeline;
pub(in crate::db) mod rows;
pub(in crate::db) mod statements;
pub(in crate::db) mod whole;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy_session_rules::policy::RECONNECT_PAUSE;

use crate::client::{Broken, Conn, Opening};
use crate::db::session::failure::{Failed, code, failure, not_run};
use crate::db::session::saved::Base;
use crate::db::session::transaction::{Cause, Transaction};
use crate::db::session::worker::pool::Ticket;
use crate::db::session::{Attempt, Changes, Target, pipelined};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::monitoring;
use crate::statements::restriction::Restriction;
use crate::wire::{ConnectionReport, Fingerprint, Request, Response, WorkerTerms, Writer, host_mark};

/// The OPEN flag for a connection that reads the node's local replica, even on a follower. [protocol 5]
const OPEN_LOCAL: u64 = 1;
/// The OPEN flag that asks the leader to store each write's result (its receipt) in the Raft log. [protocol 5.6]
const OPEN_WRITER: u64 = 2;
/// The OPEN flag that lets a crowded leader close the connection while it is idle. [protocol 5]
const OPEN_FOR_DETOURS: u64 = 16;
/// The OPEN flag that lets BEGIN IMMEDIATE get the write lock before earlier commits are durable. [protocol 5.4]
const OPEN_EARLY_LOCKS: u64 = 64;
/// The OPEN flag that asks the leader to mark the results whose rowid is an earlier statement's, and to report the connection's
/// state. [protocol 5.6] [protocol 5.19]
const OPEN_MARKS_ROWIDS: u64 = 128;
/// The maximum pause between OPEN requests while the node answers them with `NOT_LEADER`.
const LONGEST_PAUSE: Duration = Duration::from_millis(100);
/// The interval at which a connection renews its token. The search for a receipt starts at the token's log index, which must stay
/// recent, because the members discard the receipts of old entries.
const RENEW: Duration = Duration::from_secs(5);
/// A checksum of the node's offsets from UTC in each month from 1970 to 2037. SQLite maps all other years to these.
const TIME_ZONE: &str = "WITH RECURSIVE months(at) AS (SELECT 0 UNION ALL SELECT at + 2600000 FROM months WHERE at < 2140000000) \
    SELECT sum((strftime('%s', at, 'unixepoch', 'localtime') - at) * (at / 2600000 + 1)) FROM months";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Runs any statement on the leader.
    Main,
    /// An additional connection to the leader, which runs reads while the main connection is busy.
    Spare,
    /// Runs reads on this node's replica.
    Copy,
}

/// A connection that can be opened again. Outside `live` it still describes the last one after that has closed.
pub(in crate::db) struct Connection {
    pub(super) role: Role,
    live: Live,
    pub(super) transaction: Transaction,
    /// How often it has been opened.
    pub(super) number: u64,
    pub(super) address: String,
    /// The id that the leader has given it at OPEN, if that leader keeps receipts.
    pub(super) opened_as: Option<Writer>,
    /// Whether it was closed because another node leads, although its own node had not closed it.
    pub(super) was_abandoned: bool,
    /// The value of last_insert_rowid() that came with the present statement's result.
    pub(super) reported_rowid: Option<i64>,
    /// The report that nobody had taken when the connection was closed.
    last_report: Option<ConnectionReport>,
    /// The result of `Connector::begin_read`, until the statement or transaction has ended.
    pub(super) open_read: Option<Box<dyn Send + Sync>>,
    /// The base of the transaction that was open when the connection closed, until the program has learned of that loss.
    pub(super) unconfirmed_base: Option<Base>,
}

/// What ends when the connection closes.
#[derive(Default)]
struct Live {
    conn: Option<Conn>,
    /// The id under which the leader stores the receipts of this connection's writes, and the time of its renewal.
    token: Option<(Writer, Instant)>,
    cache: cache::Cache,
    applied: apply::Applied,
    switch: foreign_keys::Switch,
    has_more_rows: bool,
    /// Whether the node waits behind a short first part.
    is_paused: bool,
    /// The next message of the result, if a replay has split the first one.
    second_part: Option<Vec<u8>>,
    /// Whether a leader without receipts has shown that it reads more than 255 parameters.
    binds_many: bool,
    /// The answers to the next calls of a chain, each with its `reported_rowid`.
    answers: VecDeque<(Attempt<Changes>, Option<i64>)>,
    pipelined: Option<pipelined::Open>,
    /// The fingerprint that came with the last RESULT.
    fingerprint: Option<Fingerprint>,
    worker: WorkerState,
    is_for_detours: bool,
    /// Whether it has compiled a PRAGMA that may change a SELECT's result.
    has_read_setting: bool,
    /// The node's answer to `TIME_ZONE`.
    time_zone: Option<i64>,
}

/// What the reads in the caller's process know about a connection.
#[derive(Default)]
pub(super) struct WorkerState {
    pub(super) beside: Beside,
    pub(super) ticket: Option<Ticket>,
    /// The short id of the node's cluster, or 0 if the node knows none.
    pub(super) cluster: u64,
    /// The id of the database's change history, from the last answer to VERSION, and the time of that answer.
    pub(super) lineage: Option<(u64, Instant)>,
}

/// The node to which a connection leads, as far as attempts are concerned.
#[derive(Clone, Copy)]
pub(super) enum Beside {
    /// The node has not been examined yet. `reads` counts the reads that it has answered in place of attempts.
    Unknown {
        reads: u8,
    },
    HostsNode(WorkerTerms),
    OtherNode,
}

impl Default for Beside {
    fn default() -> Self {
        Self::Unknown { reads: 0 }
    }
}

impl Connection {
    pub(super) fn new(role: Role) -> Self {
        Self {
            role,
            live: Live::default(),
            transaction: Transaction::None,
            number: 0,
            address: String::new(),
            opened_as: None,
            was_abandoned: false,
            reported_rowid: None,
            last_report: None,
            open_read: None,
            unconfirmed_base: None,
        }
    }

    /// Finds the node, and opens the database there. A leader learns how long the call has `waited`, so that a writer keeps its place
    /// in the queue for the lock. [protocol 5.6]
    #[cold]
    pub(super) fn open(
        &mut self,
        target: &Target,
        restriction: Restriction,
        waited: Duration,
        deadline: Instant,
    ) -> Result<()> {
        let Target {
            connector,
            database,
            wake,
            idle_lock_ms,
        } = target;
        let (mut repeats, mut pause, seeks_leader) = (0, RECONNECT_PAUSE, self.role != Role::Copy);
        let mut process = monitoring::own_process().announcement();
        if let Some(address) = connector.own_node() {
            process.extend(host_mark(address.as_bytes()).map(char::from));
        }
        let waited_ms = u64::from(u32::try_from(waited.as_millis()).unwrap_or(u32::MAX));
        let opening = Arc::new(Opening {
            database: database.clone(),
            flags: restriction.open_flag()
                | if self.live.is_for_detours { OPEN_FOR_DETOURS } else { 0 }
                | if connector.is_for_restore() {
                    Request::OPEN_FOR_RESTORE
                } else {
                    0
                }
                | if seeks_leader {
                    OPEN_WRITER
                        | OPEN_EARLY_LOCKS
                        | OPEN_MARKS_ROWIDS
                        | (u64::from(*idle_lock_ms) << 8)
                        | (waited_ms << 32)
                } else {
                    OPEN_LOCAL
                },
            process,
        });
        let mut refusal: Option<String> = None;
        loop {
            // A caller that cancels at a deadline of its own needs to know why it has waited, as for a full node.
            let explain = |error: Error| refusal.iter().fold(error, Error::with);
            wake.check().map_err(explain)?;
            let (mut conn, address) = match seeks_leader {
                true => connector.leader_to_open(&opening, wake, deadline).map_err(explain)?,
                false => connector.here(deadline)?,
            };
            wake.watch(Box::new(conn.waker())).map_err(explain)?;
            if seeks_leader {
                conn.ends_with_lead_of(&address, &Arc::new(connector.for_call(wake)));
            }
            let opened = conn.open(&opening.request(), deadline).map_err(Broken::into_error);
            // Why the connection was ended says more than that it was.
            wake.check().map_err(explain)?;
            // The leader may have failed just after it was found.
            let is_lost = opened.as_ref().is_err_and(|error| error.kind() == Kind::Retry);
            if is_lost && seeks_leader && repeats < limits::REPEATS {
                repeats += 1;
                continue;
            }
            match opened.map_err(explain)? {
                Response::Db {
                    writer,
                    restriction: confirmed,
                    ..
                } => {
                    legacy::check_restriction(restriction, confirmed, &address)?;
                    conn.note_term(writer.map(|writer| writer.term));
                    (self.live.conn, self.live.token) = (Some(conn), writer.map(|writer| (writer, Instant::now())));
                    (self.number, self.address, self.opened_as) = (self.number + 1, address, writer);
                    return Ok(());
                }
                Response::Failure {
                    code: code::NOT_LEADER,
                    message,
                } if seeks_leader && Instant::now() + pause * 2 < deadline => {
                    let said = refusal.insert(format!("{address}: {}", String::from_utf8_lossy(message)));
                    wake.pause(pause).map_err(|error| error.with(said))?;
                    pause = LONGEST_PAUSE.min(pause * 2);
                }
                Response::Failure { code, message } => {
                    let message = String::from_utf8_lossy(message);
                    let error = match code {
                        code::NOT_LEADER if seeks_leader => Error::new(Kind::NoLeader, message),
                        _ => failure(code, &message),
                    };
                    return Err(error.at(format!("opening the database {database:?} at {address}")));
                }
                other => return Err(Error::internal(format!("OPEN was answered with {}", other.name()))),
            }
        }
    }

    /// Opens a connection that takes no other client's place, because the leader may close it. Returns false if that has failed.
    pub(super) fn open_for_detours(&mut self, target: &Target, restriction: Restriction, deadline: Instant) -> bool {
        self.live.is_for_detours = true;
        let opened = self.open(target, restriction, Duration::ZERO, deadline);
        // go-dqlite ignores the flag.
        if opened.is_err() || !self.conn().is_ok_and(|conn| conn.is_ours) {
            self.close();
        }
        self.is_open()
    }

    pub(super) fn is_for_detours(&self) -> bool {
        self.live.is_for_detours
    }

    pub(super) fn note_read_setting(&mut self) {
        self.live.has_read_setting = true;
    }

    /// Returns true if a SELECT may have another result here than on the session's other connection, or in a worker.
    pub(super) fn has_read_setting(&self) -> bool {
        self.live.has_read_setting
    }

    /// Returns a checksum of the node's time zone, or None if the node has not answered. Only call it outside a transaction.
    pub(super) fn time_zone(&mut self, deadline: Instant) -> Option<i64> {
        if self.live.time_zone.is_none() {
            match self.integers_if_known(TIME_ZONE, deadline) {
                Ok(answer) => self.live.time_zone = answer.map(|[sum]| sum),
                Err(_) => drop(self.close()),
            }
        }
        self.live.time_zone
    }

    /// Forgets the connection, and returns its socket. The caller decides what becomes of `transaction`.
    pub(in crate::db) fn close(&mut self) -> Option<Conn> {
        let base = self.pending_base();
        let conn = std::mem::take(&mut self.live).conn?;
        self.unconfirmed_base = base;
        self.was_abandoned = conn.is_abandoned;
        self.last_report = conn.report.or(self.last_report);
        Some(conn)
    }

    /// Returns the leader's newest report, if one has come since the last call.
    #[inline]
    pub(super) fn take_report(&mut self) -> Option<ConnectionReport> {
        let earlier = self.last_report.take();
        self.live.conn.as_mut().and_then(|conn| conn.report.take()).or(earlier)
    }

    /// Returns true if the leader can continue the counters that another one has reported.
    pub(super) fn restores_counters(&self) -> bool {
        self.live.conn.as_ref().is_some_and(|conn| conn.has_reported)
    }

    /// Closes the connection, and marks an open transaction as lost.
    pub(super) fn abandon(&mut self, reason: &str, cause: Cause) {
        self.close();
        self.transaction.lose(reason, cause);
        self.open_read = None;
    }

    pub(super) fn end_read_if_idle(&mut self) {
        if !self.is_inside() && !self.has_more_rows() {
            self.open_read = None;
        }
    }

    pub(in crate::db) fn conn(&mut self) -> Attempt<&mut Conn> {
        let closed = || Failed::NotRun(Error::internal("not connected"));
        self.live.conn.as_mut().ok_or_else(closed)
    }

    pub(super) fn worker(&mut self) -> &mut WorkerState {
        &mut self.live.worker
    }

    /// Returns None if reads in the caller's process would not save requests.
    pub(super) fn worker_terms(&self) -> Option<WorkerTerms> {
        let Beside::HostsNode(terms) = self.live.worker.beside else {
            return None;
        };
        (!self.live.conn.as_ref()?.lacks_shared_state()).then_some(terms)
    }

    pub(super) fn is_open(&self) -> bool {
        self.live.conn.is_some()
    }

    pub(super) fn is_inside(&self) -> bool {
        self.transaction.is_open()
    }

    /// Like `is_inside`, but also counts a lost transaction that awaits its ROLLBACK.
    pub(super) fn in_transaction(&self) -> bool {
        !matches!(self.transaction, Transaction::None)
    }

    /// Call it after each statement of a session with pipelined commits.
    pub(super) fn note_pipelined(&mut self, begins_with_lock: bool, database: &str) {
        if !self.is_inside() {
            self.live.pipelined = None;
        } else if begins_with_lock {
            self.live
                .pipelined
                .get_or_insert_with(|| pipelined::Open::new(database));
        }
    }

    pub(super) fn has_more_rows(&self) -> bool {
        self.live.has_more_rows || self.live.second_part.is_some()
    }

    /// Returns true if the last message was a short first part.
    pub(super) fn is_paused(&self) -> bool {
        self.live.is_paused
    }

    pub(super) fn has_request_ahead(&self) -> bool {
        !self.live.answers.is_empty() || self.live.conn.as_ref().is_some_and(Conn::has_request_ahead)
    }

    pub(super) fn is_current(&self, age: Option<Duration>) -> bool {
        self.live.conn.as_ref().is_some_and(|conn| conn.is_current(age))
    }

    /// Returns true if the leader can report the result of a write whose response was lost. Unlike go-dqlite, every such leader also
    /// checks conditions (`When`) and takes bulk requests.
    pub(in crate::db) fn keeps_receipts(&self) -> bool {
        self.live.token.is_some()
    }

    /// Returns true if it is both possible and worthwhile to join requests.
    pub(super) fn saves_round_trips(&self) -> bool {
        self.keeps_receipts() && self.live.conn.as_ref().is_some_and(Conn::is_distant)
    }

    /// Returns the id of the open connection, if its leader keeps receipts.
    pub(in crate::db) fn writer(&self) -> Option<Writer> {
        self.live.token.map(|(writer, _)| writer)
    }

    pub(super) fn fingerprint(&self) -> Option<Fingerprint> {
        self.live.fingerprint
    }

    /// Returns the base that was still pending at the leader's last answer.
    pub(super) fn pending_base(&self) -> Option<Base> {
        let early = self.fingerprint().filter(|it| it.is_early && self.is_inside())?;
        self.writer().map(|writer| Base {
            term: writer.term,
            index: early.index,
        })
    }

    /// Returns true if the leader has answered an empty COMMIT before its base was durable. [protocol 5.4]
    pub(super) fn has_left_base(&self) -> bool {
        self.fingerprint().is_some_and(|it| it.is_early && !it.has_lock)
    }

    pub(super) fn note_fingerprint(&mut self, fingerprint: Option<Fingerprint>) {
        self.live.fingerprint = fingerprint;
    }

    pub(super) fn term(&self) -> Option<u64> {
        self.opened_as.map(|writer| writer.term)
    }

    /// Renews the token if it is older than `RENEW`. Call it before a write.
    pub(super) fn renew_token(&mut self, deadline: Instant) -> Attempt<()> {
        match &self.live.token {
            Some((_, renewed)) if renewed.elapsed() > RENEW && !self.has_request_ahead() => {
                self.send_writer(0, deadline)
            }
            _ => Ok(()),
        }
    }

    /// Renews the token without a request, because the leader has just reported its `applied` index.
    pub(in crate::db) fn note_applied(&mut self, applied: u64) {
        if let Some((writer, renewed)) = &mut self.live.token {
            (writer.since, *renewed) = (applied, Instant::now());
        }
    }

    /// Renews the token, and sets last_insert_rowid() to `last_rowid` unless that is 0.
    fn send_writer(&mut self, last_rowid: i64, deadline: Instant) -> Attempt<()> {
        let last_rowid = last_rowid.cast_unsigned();
        let broken = |broken| not_run(&broken);
        self.conn()?
            .send(&Request::Writer { last_rowid }, deadline)
            .map_err(broken)?;
        self.receive_token(broken, deadline)
    }

    fn receive_token(&mut self, classify: impl FnOnce(Broken) -> Failed, deadline: Instant) -> Attempt<()> {
        let reason = match self.conn()?.answer("WRITER", deadline) {
            Ok(Response::Writer(writer)) => {
                self.live.token = Some((writer, Instant::now()));
                return Ok(());
            }
            Ok(Response::Failure {
                code: code::NOT_LEADER,
                message,
            }) => String::from_utf8_lossy(message),
            Ok(_) => "the leader has changed".into(),
            Err(broken) => return Err(classify(broken)),
        };
        Err(Failed::NotRun(Error::new(Kind::Retry, reason)))
    }

    /// Makes the connection treat its leader as go-dqlite.
    #[cfg(test)]
    pub(in crate::db) fn forget_token(&mut self) {
        self.live.token = None;
    }
}
