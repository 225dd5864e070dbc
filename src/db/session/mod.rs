//! Runs statements on one connection to the leader, with one database open.
//!
//! Only this module decides on retries. A request that was sent, even in part, is retried only if it changes nothing or is known
//! not to have been applied. The error codes `NOT_LEADER`, `NOT_OPEN` and `BUSY` prove that it was not applied. After a lost
//! response, the `outcome` module asks the cluster.

pub(super) mod attempt;
pub(super) mod bulk;
pub(super) mod busy_wait;
pub(super) mod cache;
pub(super) mod cascade;
pub(super) mod columns;
mod connect;
pub(super) mod describe;
pub(super) mod foreign_keys;
mod implicit_begin;
pub(super) mod local_reads;
mod losses;
mod lost_leaders;
mod outcome;
pub(super) mod part;
pub(super) mod pipeline;
pub(super) mod replay;
pub(super) mod reset;
mod restriction;
mod saved;
pub(super) mod settings;
mod state;
pub(super) mod texts;
pub(super) mod transaction;
pub(super) mod variants;

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use dqlitepy_session::failure::{self, Attempt};
use parking_lot::Mutex;

use crate::client::{Conn, Connector, WakeSlot};
use crate::db::session::busy_wait::BusyWait;
use crate::db::session::cache::Cache;
use crate::db::session::failure::{Failed, code};
use crate::db::session::local_reads::{Answer, LocalCopy, Reads};
use crate::db::session::part::Part;
use crate::db::session::settings::{Busy, Features};
use crate::db::session::transaction::Transaction;
use crate::db::sql::value::check_text;
use crate::db::sql::{Kind as Sql, Statement, Variant, parameters, statements};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::metrics::{Call, Count, Metrics};
use crate::statements::restriction::Restriction;
use crate::wire::{Params, Rows, Value, Writer};
use foreign_keys::{ForeignKeys, Switch};
use lost_leaders::LostLeaders;
use outcome::Token;
use replay::Replay;
use state::ConnectionState;

/// The pause before a retry, for example while the leadership is being transferred.
const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// The last inserted rowid and the number of rows that a statement has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    pub(crate) last_insert_id: i64,
    pub(crate) rows_affected: i64,
}

/// A callback that receives each message of result rows as it arrives.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(&mut Rows<'_>) -> Result<()>;

/// An iterator over a batch's parameter sets, one per execution of the statement.
pub(super) type Sets<'a, 'b> = &'a mut dyn Iterator<Item = Vec<Value<'b>>>;

pub(crate) struct Session {
    connector: Arc<Connector>,
    database: String,
    role: Role,
    restriction: Restriction,
    pub(super) conn: Option<Conn>,
    /// `Conn::is_abandoned` of the last connection that has ended.
    has_abandoned_leader: bool,
    /// The connection for which the leader holds a state of all databases.
    pub(super) hold: Option<Box<Conn>>,
    /// The address of the connected node.
    address: String,
    /// The prepared statements of the connection.
    pub(super) cache: Cache,
    /// Whether the leader supports conditional requests, which run only inside or only outside a transaction (`When`). None until
    /// it is probed.
    pub(super) conditional: Option<bool>,
    /// Whether the leader supports bulk requests, which carry many statements. None until it is probed.
    pub(super) bulk: Option<bool>,
    /// The id under which the leader stores the results of this connection's writes, so that they can be looked up after a lost
    /// response. None if the leader does not store them.
    token: Option<Token>,
    /// An earlier connection whose last write has an unknown outcome, and may yet be committed. Siblings share it.
    undecided: Arc<Mutex<Option<Writer>>>,
    pub(super) state: ConnectionState,
    transaction: Transaction,
    /// Whether a statement of the last batch failed and the leader still ran later ones. That can happen because a pipelined batch
    /// sends statements without waiting for earlier responses.
    pub(super) outlived: bool,
    wake: Arc<WakeSlot>,
    /// How long a statement waits for another session's transaction.
    pub(super) busy: Busy,
    /// The value of `busy` that `set_busy` has chosen. A reset restores it after PRAGMA busy_timeout.
    chosen_busy: Duration,
    /// The busy timeout that was last sent to the leader on this connection.
    pub(super) sent_busy_limit: Option<Duration>,
    /// What the caller has asked for, and what the present connection has.
    pub(super) features: Features,
    sent_features: Features,
    /// The maximum result size of one statement, in bytes.
    most: u64,
    reads: Arc<Reads>,
    /// The connection to this node's replica, for reads that do not need the leader.
    copy: Option<Box<LocalCopy>>,
    /// Whether the last statement ran on this node's replica.
    copy_answered: bool,
    /// Whether the open transaction on the leader is read-only.
    pub(super) read_only: bool,
    /// Whether preparing a read may leave its errors to the query.
    pub(super) defers_prepare: bool,
    pub(super) foreign_keys: ForeignKeys,
    switch: Switch,
    /// Whether the last statement was a SELECT that ran as a write.
    pub(super) select_wrote: bool,
    pub(super) replay: Replay,
}

/// The purpose of a session's connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// Runs any statement on the leader.
    Main,
    /// An additional connection to the leader, which runs reads while the main connection is busy.
    Spare,
    /// Runs reads on this node's replica.
    Copy,
}

/// Whether a query is prepared and cached, or sent as one-off SQL text.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Keep {
    No,
    Yes,
    /// As `Yes`, for a write with RETURNING whose rows are to begin with its `Changes`.
    AndCount,
}

impl Session {
    pub(crate) fn new(connector: Arc<Connector>, database: String, wake: Arc<WakeSlot>) -> Self {
        Self {
            connector,
            database,
            conn: None,
            has_abandoned_leader: false,
            hold: None,
            address: String::new(),
            cache: Cache::default(),
            conditional: None,
            bulk: None,
            token: None,
            undecided: Arc::default(),
            state: ConnectionState::default(),
            transaction: Transaction::None,
            outlived: false,
            wake,
            busy: Busy::Retries(Duration::ZERO),
            chosen_busy: Duration::ZERO,
            sent_busy_limit: None,
            features: Features::default(),
            sent_features: Features::default(),
            most: u64::MAX,
            role: Role::Main,
            restriction: Restriction::Unrestricted,
            reads: Arc::default(),
            copy: None,
            copy_answered: false,
            read_only: false,
            defers_prepare: false,
            foreign_keys: ForeignKeys::default(),
            switch: Switch::default(),
            select_wrote: false,
            replay: Replay::default(),
        }
    }

    /// Creates a spare session, which serves reads while the handle's main session is busy.
    pub(super) fn spare(connector: Arc<Connector>, database: String, wake: Arc<WakeSlot>, reads: &Arc<Reads>) -> Self {
        let mut spare = Self::new(connector, database, wake);
        spare.role = Role::Spare;
        spare.set_reads(reads);
        spare
    }

    /// Returns a new session that reads this node's replica of the database.
    pub(super) fn on_copy(&self) -> Self {
        let mut copy = self.sibling();
        copy.role = Role::Copy;
        copy.features.fence = None;
        copy.set_busy(Duration::ZERO);
        copy
    }

    /// Sets the read mode. All sessions of one handle share the same `reads`.
    pub(super) fn set_reads(&mut self, reads: &Arc<Reads>) {
        self.reads = Arc::clone(reads);
    }

    pub(super) fn reads(&self) -> &Arc<Reads> {
        &self.reads
    }

    pub(super) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Moves the local replica's connection out of the session and returns it. Creates the connection if there is none. Applies
    /// this session's limits on result size and cache size to it. Returns None if there is no local node, or if only the leader can
    /// tell what became of the previous write.
    pub(super) fn take_copy(&mut self) -> Option<Box<LocalCopy>> {
        if self.has_undecided_write() {
            return None;
        }
        let mut copy = match self.copy.take() {
            Some(copy) => copy,
            None => Box::new(LocalCopy::of(self)?),
        };
        let session = copy.session();
        session.most = self.most;
        session.features.column_info = self.features.column_info;
        session.cache.set_limit(self.cache.limit());
        Some(copy)
    }

    pub(super) fn keep_copy(&mut self, copy: Box<LocalCopy>) {
        self.copy = Some(copy);
    }

    /// Returns the session that ran the last statement: this one, or the one on the local replica.
    fn answering(&mut self) -> &mut Self {
        if !self.copy_answered || self.copy.is_none() {
            return self;
        }
        match &mut self.copy {
            Some(copy) => copy.session(),
            None => unreachable!("looked at above"),
        }
    }

    /// Returns a new session on the same database, with its own connection. Interrupting this session also interrupts the new
    /// one.
    pub(super) fn sibling(&self) -> Self {
        let mut sibling = Self::new(
            Arc::clone(&self.connector),
            self.database.clone(),
            Arc::clone(&self.wake),
        );
        sibling.busy = self.busy;
        sibling.restriction = self.restriction;
        sibling.features.fence.clone_from(&self.features.fence);
        sibling.undecided = Arc::clone(&self.undecided);
        sibling
    }

    /// Returns a new session on the same database that ignores this session's interrupts. It is used to clean up after an
    /// interrupt. It has no restriction, so it must run only the library's own SQL.
    pub(super) fn uninterrupted_sibling(&self) -> Self {
        let wake = Arc::default();
        let mut sibling = Self::new(Arc::new(self.connector.for_call(&wake)), self.database.clone(), wake);
        sibling.features.fence.clone_from(&self.features.fence);
        sibling
    }

    pub(super) fn is_on_copy(&self) -> bool {
        self.role == Role::Copy
    }

    pub(super) fn wake(&self) -> &WakeSlot {
        &self.wake
    }

    pub(super) fn database(&self) -> &str {
        &self.database
    }

    /// Sets how long a statement outside a transaction is retried while the database is locked.
    pub(super) fn set_busy(&mut self, busy: Duration) {
        self.busy = Busy::Retries(busy);
        self.chosen_busy = busy;
    }

    /// Sets the maximum result size of one statement, in bytes.
    pub(super) fn set_most(&mut self, bytes: u64) {
        self.most = bytes;
    }

    pub(super) fn set_column_info(&mut self, is_wanted: bool) {
        self.features.column_info = is_wanted;
        if let Some(copy) = &mut self.copy {
            copy.session().features.column_info = is_wanted;
        }
    }

    /// Sets how many prepared statements are cached.
    pub(super) fn set_cached(&mut self, statements: usize) {
        self.cache.set_limit(statements);
    }

    /// Returns true if the connection has temporary objects or settings that a new one would lack.
    pub(super) fn is_tainted(&self) -> bool {
        !self.state.is_default()
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.transaction != Transaction::None || self.reads_snapshot()
    }

    /// Returns true inside a read-only transaction on this node's replica. This includes a transaction that was lost and still
    /// awaits its ROLLBACK.
    pub(super) fn reads_snapshot(&self) -> bool {
        self.copy.as_ref().is_some_and(|copy| copy.in_transaction())
    }

    /// Returns true if this connection has an open transaction. Unlike `in_transaction`, it does not count a transaction that was
    /// lost with an earlier connection, or a read-only transaction on this node's replica.
    pub(super) fn is_inside(&self) -> bool {
        self.transaction.is_open()
    }

    /// Connects now rather than at the first statement.
    pub(crate) fn open(&mut self, deadline: Instant) -> Result<()> {
        self.counted(Call::Prepare, |session| session.connect(deadline))
    }

    /// Returns the leader's address, and connects first if necessary.
    pub(super) fn leader(&mut self, deadline: Instant) -> Result<String> {
        self.connect(deadline)?;
        Ok(self.address.clone())
    }

    /// Runs a statement and returns the last inserted rowid and the number of changed rows. Any result rows are discarded.
    pub(crate) fn exec(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<Changes> {
        if self.replay.is_watching {
            return self.exec_recorded(statement, None, deadline);
        }
        if statement.kind == Sql::BeginReadOnly {
            return self.counted(Call::Transaction, |session| session.begin_read_only(deadline));
        }
        self.or_variant(statement, |session, statement| {
            session.run(statement, deadline, |session| {
                if statement.rows {
                    session.exec_prepared(statement, Params::NONE, deadline)
                } else {
                    session.exec_sql(statement, deadline)
                }
            })
        })
    }

    /// Returns true if `statement`, which has just succeeded, may have committed a change.
    pub(super) fn has_committed(&self, statement: &Statement<'_>) -> bool {
        (failure::may_change(statement) || self.select_wrote) && !self.in_transaction()
    }

    /// Runs all statements of `sql`, and calls `ran` after each. Returns the changes of the last INSERT, UPDATE or DELETE.
    pub(super) fn exec_all(
        &mut self,
        sql: &str,
        deadline: Instant,
        mut ran: impl FnMut(&Self, &Statement<'_>),
    ) -> Result<Changes> {
        let (mut changes, mut kept) = (Changes::default(), false);
        for statement in statements(sql) {
            let done = self.exec(&statement, deadline);
            ran(self, &statement);
            let done = done.map_err(|error| if kept { self.behind_kept(error) } else { error })?;
            kept |= self.has_committed(&statement);
            if matches!(statement.kind, Sql::Insert | Sql::Change) {
                changes = done;
            }
        }
        Ok(changes)
    }

    fn behind_kept(&mut self, error: Error) -> Error {
        // Its own code would promise that nothing was changed; the next call says it.
        self.state.has_objects |= error.kind() == Kind::SettingsLost;
        failure::behind_kept(error)
    }

    /// Runs a statement with parameters, and returns the last inserted rowid and the number of changed rows. The prepared
    /// statement is cached.
    pub(super) fn exec_with(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        deadline: Instant,
    ) -> Result<Changes> {
        if statement.controls_transaction() {
            return self.exec(statement, deadline);
        }
        if self.replay.is_watching {
            return self.exec_recorded(statement, Some(params), deadline);
        }
        self.or_variant(statement, |session, statement| {
            session.run(statement, deadline, |session| {
                session.check_count(statement, params, deadline)?;
                session.exec_prepared(statement, params, deadline)
            })
        })
    }

    /// Runs a statement and passes its rows to `sink`.
    pub(crate) fn query(&mut self, statement: &Statement<'_>, sink: Sink<'_>, deadline: Instant) -> Result<()> {
        if statement.kind == Sql::BeginReadOnly {
            return self.exec(statement, deadline).map(drop);
        }
        if self.replay.is_watching && (self.is_inside() || statement.controls_transaction()) {
            return self.query_recorded(statement, sink, deadline);
        }
        let taken = Cell::new(false);
        let mut sink = |rows: &mut Rows<'_>| {
            taken.set(true);
            sink(rows)
        };
        let mut run = |session: &mut Self, statement: &Statement<'_>| {
            session.run_until_taken(statement, deadline, &taken, |session| {
                let fetched = match statement.kind {
                    Sql::Read => match session.fetch_direct(statement, &mut sink, deadline) {
                        // It is one statement, so the text hides another reason; the prepared way tells.
                        Err(Failed::Misreported) if !taken.get() => {
                            session.fetch_prepared(statement, &mut sink, deadline)
                        }
                        fetched => fetched,
                    },
                    _ if statement.rows => session.fetch_prepared(statement, &mut sink, deadline),
                    _ => session.exec_sql(statement, deadline).map(|_| ()),
                };
                fetched.map_err(|failed| match taken.get() {
                    true => failure::behind_rows(statement, failed),
                    false => failed,
                })
            })
        };
        run(self, statement).or_else(|error| match self.variant_after(statement, &error) {
            Some(variant) if !taken.get() => run(self, &variant),
            _ => Err(error),
        })
    }

    /// Runs a statement and receives the first message of result rows into `part`. If more messages follow, returns the
    /// connection so that the caller can read them.
    pub(super) fn start(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        keep: Keep,
        part: &mut Part,
        deadline: Instant,
    ) -> Result<Option<Conn>> {
        if self.replay.is_watching {
            return self.start_recorded(statement, params, keep, part, deadline);
        }
        *part = Part::empty();
        if statement.kind == Sql::BeginReadOnly {
            return self.exec(statement, deadline).map(|_| None);
        }
        let keep = if self.skips_prepare(statement) { Keep::No } else { keep };
        let started = self.or_variant(statement, |session, statement| {
            session.run(statement, deadline, |session| {
                if keep != Keep::No && !statement.controls_transaction() {
                    session.check_count(statement, params, deadline)?;
                }
                let most = session.most;
                session.conn()?.take_at_most(most);
                session.first_part(statement, params, keep, part, deadline)
            })
        });
        let session = self.answering();
        if started.is_ok() && !part.is_last() {
            return Ok(session.conn.take());
        }
        // Other statements have no such limit, whatever became of this one.
        session.conn.iter_mut().for_each(|conn| conn.take_at_most(u64::MAX));
        started.map(|()| None)
    }

    /// Takes back the connection that `start` lent to a query result, after that result has ended or failed.
    pub(super) fn give_back(&mut self, mut conn: Conn) {
        conn.take_at_most(u64::MAX);
        self.answering().conn = Some(conn);
        self.note_end_of_rows();
    }

    /// A write with RETURNING is committed only after its last row.
    fn note_end_of_rows(&self) {
        if !self.copy_answered {
            self.reads.note_leader();
        }
    }

    /// Handles a failure that occurs after some rows of a result were received. Returns the error to report to the caller.
    pub(super) fn rows_failed(&mut self, statement: &Statement<'_>, failed: Failed, deadline: Instant) -> Error {
        let session = self.answering();
        let failed = match session.resolve(statement, failure::behind_rows(statement, failed), deadline) {
            Ok(_) => Failed::Ended(failure::rows_are_lost()),
            Err(failed) => failed,
        };
        let error = session.settle(statement, failed, deadline);
        self.note_end_of_rows();
        if !self.replay.hides_result() {
            self.metrics().error(&error);
        }
        error
    }

    /// Returns true if the statement travels as text with its values, which saves the round trip of PREPARE.
    fn skips_prepare(&self, statement: &Statement<'_>) -> bool {
        self.defers_prepare
            && statement.kind == Sql::Read
            && self.has_current_leader()
            && self.conn.as_ref().is_some_and(Conn::is_distant)
            // `parameters` does not count the placeholders that begin with this sign.
            && !statement.text.contains('#')
    }

    /// Prepares a statement, and returns the number of its parameters.
    pub(super) fn prepare(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<u64> {
        if statement.controls_transaction() {
            return Ok(0);
        }
        if self.replay.is_watching {
            return self.prepare_recorded(statement, deadline);
        }
        // What is kept from the last time would be given out even if the session has ended.
        self.wake.check()?;
        if self.skips_prepare(statement) {
            return Ok(parameters(statement.text).len() as u64);
        }
        if self.foreign_keys.are_off_for(statement) {
            return self.ask_parameters(&statement.without_foreign_keys(), deadline);
        }
        self.or_variant(statement, |session, statement| {
            session.ask_parameters(statement, deadline)
        })
    }

    fn ask_parameters(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<u64> {
        // To prepare is to read: it changes nothing, whatever the statement is.
        self.counted(Call::Prepare, |session| {
            let mut attempt = |session: &mut Self| Ok(session.prepared(statement, deadline)?.parameters);
            if let Some(parameters) = session.try_stale_copy(statement, deadline, &mut attempt) {
                return Ok(parameters);
            }
            match session.read_locally(statement, deadline, &Cell::new(false), &mut attempt) {
                Answer::Local(parameters) => parameters,
                Answer::Redirected | Answer::Leader => session.attempts(&statement.as_read(), deadline, attempt),
            }
        })
    }

    pub(super) fn metrics(&self) -> &Arc<Metrics> {
        self.connector.metrics()
    }

    fn counted<T>(&mut self, call: Call, body: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let began = Instant::now();
        let done = body(self);
        if !self.replay.hides_result() {
            self.metrics().call(call, began.elapsed(), done.as_ref().err());
        }
        done
    }

    pub(super) fn run<T: Default>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        self.run_until_taken(statement, deadline, &Cell::new(false), attempt)
    }

    /// Like `run`, for a statement that streams rows to the caller. `attempt` sets the flag `taken` once it has delivered rows;
    /// the statement is not retried after that.
    fn run_until_taken<T: Default>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        taken: &Cell<bool>,
        mut attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        self.select_wrote = statement.variant == Variant::AnnouncedWrite;
        let dropping = self.before_drop(statement, deadline);
        let done = self.counted(about(statement), |session| {
            session.check_read_only(statement)?;
            if let Some(copy) = session.copy.as_mut().filter(|copy| copy.in_transaction()) {
                session.copy_answered = true;
                return copy.session().attempts(statement, deadline, attempt);
            }
            let answer = session.read_locally(statement, deadline, taken, &mut attempt);
            session.copy_answered = matches!(answer, Answer::Local(_));
            match answer {
                Answer::Local(done) => {
                    session.metrics().add(session.reads.count(), u64::from(done.is_ok()));
                    return done;
                }
                Answer::Redirected => session.metrics().add(Count::RedirectedReads, 1),
                Answer::Leader => {}
            }
            let done = session.attempts_until_taken(statement, deadline, taken, attempt);
            session.reads.note_leader();
            done
        });
        if done.is_ok() {
            self.after_drop(statement, dropping, deadline);
        }
        done
    }

    /// Connects, runs `attempt`, retries it where that is safe, and tracks the transaction.
    pub(super) fn attempts<T: Default>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        self.attempts_until_taken(statement, deadline, &Cell::new(false), attempt)
    }

    fn attempts_until_taken<T: Default>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        taken: &Cell<bool>,
        attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        let done = self.retry(statement, deadline, taken, attempt);
        // A transaction ends with its connection, so ROLLBACK has its effect even if it is the call that notices the loss.
        if statement.kind == Sql::Rollback && matches!(self.transaction, Transaction::Lost { .. }) {
            self.transaction = Transaction::None;
            return Ok(T::default());
        }
        done
    }

    fn retry<T>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        taken: &Cell<bool>,
        mut attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        if let Transaction::Lost { reason, unknown } = &self.transaction {
            return Err(match unknown {
                true => Error::new(
                    Kind::Unknown,
                    format!("the transaction was being committed ({reason}). Call ROLLBACK, then look what is there"),
                ),
                false if reason == reset::RESUMED => Error::new(
                    Kind::TransactionLost,
                    "the transaction is gone with its session; nothing of it was kept, unless an earlier COMMIT got no answer. \
                     Call ROLLBACK, then begin again",
                ),
                false => Error::new(
                    Kind::TransactionLost,
                    format!(
                        "the transaction is gone ({reason}); nothing of it was kept. Call ROLLBACK, then begin again"
                    ),
                ),
            });
        }
        check_text(statement.text)?;
        let mut busy_wait = BusyWait::new(self.busy.retries(), deadline);
        // An attempt may lose it on the way, and what is left of the attempt must not run alone.
        let inside = self.transaction.is_open();
        let mut repeats = 0;
        let mut lost_leaders = LostLeaders::default();
        loop {
            self.connect_for_call(Some(busy_wait.began), deadline)?;
            let term = self.token.as_ref().map(Token::term);
            lost_leaders.check(&self.address, term, &self.connector, deadline)?;
            let failed = match self
                .prepare_connection(statement, deadline)
                .and_then(|()| self.with_foreign_keys(statement, deadline, &mut attempt))
            {
                Ok(done) => {
                    self.state.note(statement, inside);
                    self.foreign_keys.note(statement, inside);
                    self.transaction.advance(&statement.kind);
                    self.note_setting(statement);
                    return Ok(done);
                }
                Err(failed) => failed,
            };
            let pause = match &failed {
                // What was before it in the transaction would not be repeated. And beside this node's copy there is the leader.
                _ if inside || self.role == Role::Copy => None,
                Failed::NotRun(_) => {
                    self.disconnect();
                    (Instant::now() + RETRY_PAUSE < deadline).then_some(RETRY_PAUSE)
                }
                Failed::Ended(error) if error.kind() == Kind::Retry && !taken.get() && repeats < limits::REPEATS => {
                    self.disconnect();
                    repeats += 1;
                    lost_leaders.note(error, &self.address, term, self.has_abandoned_leader);
                    self.metrics()
                        .add(Count::RepeatedWrites, failure::may_change(statement).into());
                    (Instant::now() + RETRY_PAUSE < deadline).then_some(RETRY_PAUSE)
                }
                Failed::Refused(error) if error.sqlite_code() == code::BUSY as i32 => busy_wait.next(),
                _ => None,
            };
            match pause {
                Some(pause) => {
                    self.metrics().add(Count::Retries, 1);
                    self.wake.pause(pause)?;
                }
                None => return Err(self.settle(statement, failed, deadline)),
            }
        }
    }

    /// Runs a read once, and disconnects after a failure that leaves the connection unusable.
    pub(super) fn attempt_once<T>(
        &mut self,
        statement: &Statement<'_>,
        deadline: Instant,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Attempt<T> {
        check_text(statement.text).map_err(Failed::Refused)?;
        self.connect(deadline).map_err(Failed::NotRun)?;
        let done = self.send_features(statement, deadline).and_then(|()| attempt(self));
        if let Err(Failed::NotRun(_) | Failed::Ended(_) | Failed::Undecided { .. } | Failed::Woken { .. }) = &done {
            self.disconnect();
        }
        done
    }
}

/// Returns the category under which the metrics count a statement.
fn about(statement: &Statement<'_>) -> Call {
    match statement.kind {
        _ if statement.controls_transaction() => Call::Transaction,
        Sql::Read => Call::Read,
        _ => Call::Write,
    }
}
