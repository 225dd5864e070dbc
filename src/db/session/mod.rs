//! Runs a caller's statements on one database, across connections and leaders.
//!
//! Each method here describes its work as a `Call`. `execute` has the whole way of a call, and `dqlitepy_session_rules::policy` decides
//! what follows a failure. The state is divided by its lifetime:
//!
//! | lasts as long as | place |
//! | --- | --- |
//! | the session | `settings` has what the caller has chosen, and `state` what its SQL has left |
//! | a connection | `connection`, once for the leader and once for the local copy (`local_reads`) |
//! | a transaction | `transaction`, `managed`, `empty`, `unseen`, and the record in `replay` |
//! | a call | `call`, `lost_leaders`, and the policy's `Tries` |

pub(super) mod bulk;
pub(super) mod call;
pub(super) mod columns;
pub(super) mod connection;
mod empty;
mod execute;
pub(super) mod foreign_keys;
pub(super) mod handover;
pub(super) mod local_reads;
mod lost_leaders;
mod managed;
pub(super) mod part;
pub(super) mod pipelined;
mod receipts;
pub(super) mod replay;
pub(super) mod reset;
mod saved;
pub(super) mod settings;
pub(super) mod spare;
mod state;
pub(super) mod template;
mod transaction;
pub(super) mod unseen;
mod unused;
pub(super) mod variants;
mod whole;
pub(super) mod worker;

use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use dqlitepy_session_rules::failure::{self, Attempt};
pub(super) use dqlitepy_session_rules::route::{Place, Route};
use parking_lot::Mutex;

use crate::client::{Connector, WakeSlot};
use crate::db::sql::{Kind as Sql, Statement, parameters, statements};
use crate::error::{Error, Kind, Result};
use crate::metrics::{self, Metrics};
use crate::statements::restriction::Restriction;
use crate::wire::{Params, Rows, Value, When, Writer};
use bulk::Sets;
use call::Call;
use connection::begin::First;
use connection::chain::Write;
use connection::describe::Description;
use connection::pipeline::Begun;
use connection::rows::{Receiver, each_value};
use connection::{Connection, Role};
use empty::Progress;
use local_reads::{LocalCopy, Reads};
use part::Part;
use replay::Replay;
use settings::Settings;
use spare::GivenRowid;
use state::ConnectionState;
use transaction::{Cause, Transaction};
use unseen::Unseen;

/// The last inserted rowid and the number of rows that a statement has changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes {
    /// None unless the statement itself has inserted a row that has a rowid.
    pub(crate) rowid: Option<i64>,
    pub(crate) rows_affected: i64,
}

/// A callback that receives each message of result rows as it arrives.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(&mut Rows<'_>) -> Result<()>;

/// Whether a query is prepared and cached, or sent as one-off SQL text.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Keep {
    No,
    Yes,
    /// As `Yes`, for a write with RETURNING whose rows are to begin with its `Changes`.
    AndCount,
}

/// What a session connects to, and how another thread interrupts it.
#[derive(Clone)]
struct Target {
    connector: Arc<Connector>,
    database: String,
    wake: Arc<WakeSlot>,
    /// The leader ends the session if it holds the write lock and is idle for so long. 0: never.
    idle_lock_ms: u32,
}

pub(crate) struct Session {
    target: Target,
    pub(super) settings: Settings,
    /// The read mode, which all sessions of one handle share.
    pub(super) reads: Arc<Reads>,
    state: ConnectionState,
    pub(super) leader: Connection,
    copy: LocalCopy,
    pub(super) replay: Replay,
    /// An earlier connection whose last write has an unknown outcome, and may yet be committed. Siblings share it.
    undecided: Arc<Mutex<Option<Writer>>>,
    /// Where the present or last statement runs.
    pub(super) route: Route,
    /// Whether that statement is a SELECT that runs as a write.
    pub(super) select_wrote: bool,
    /// Whether the transaction belongs to a caller's function, so that only the library may commit it.
    is_managed: bool,
    progress: Progress,
    /// Is set only in the spares of `dqlitepy_session_spare`.
    pub(super) given_rowid: Option<GivenRowid>,
    pub(super) unseen: Arc<Unseen>,
    /// The error for all statements, until the database is found to have content.
    pub(super) refusal_if_unused: Option<String>,
}

impl Session {
    pub(crate) fn new(connector: Arc<Connector>, database: String, wake: Arc<WakeSlot>) -> Self {
        Self {
            target: Target {
                idle_lock_ms: 0,
                connector,
                database,
                wake,
            },
            settings: Settings::default(),
            reads: Arc::default(),
            state: ConnectionState::default(),
            leader: Connection::new(Role::Main),
            copy: LocalCopy::new(),
            replay: Replay::default(),
            undecided: Arc::default(),
            route: Route::Leader,
            select_wrote: false,
            is_managed: false,
            progress: Progress::Nothing,
            given_rowid: None,
            unseen: Arc::default(),
            refusal_if_unused: None,
        }
    }

    /// Creates a spare session, which serves reads while the handle's main session is busy.
    pub(super) fn spare(connector: Arc<Connector>, database: String, wake: Arc<WakeSlot>, reads: &Arc<Reads>) -> Self {
        Self {
            leader: Connection::new(Role::Spare),
            reads: Arc::clone(reads),
            ..Self::new(connector, database, wake)
        }
    }

    /// Returns a new session with the same database, fence and restriction. Interrupting this session also interrupts the new one.
    pub(super) fn sibling(&self) -> Self {
        let Target {
            connector,
            database,
            wake,
            ..
        } = &self.target;
        let mut sibling = Self::new(Arc::clone(connector), database.clone(), Arc::clone(wake));
        sibling.settings.busy = self.settings.busy;
        sibling.target.idle_lock_ms = self.target.idle_lock_ms;
        sibling.settings.restriction = self.settings.restriction;
        sibling.settings.fence.clone_from(&self.settings.fence);
        sibling.undecided = Arc::clone(&self.undecided);
        sibling
    }

    /// Returns a new session on the same database that ignores this session's interrupts. It is used to clean up after an
    /// interrupt. It has no restriction, so it must run only the library's own SQL.
    pub(super) fn uninterrupted_sibling(&self) -> Self {
        let wake = Arc::default();
        let mut sibling = Self::new(Arc::new(self.connector().for_call(&wake)), self.database().into(), wake);
        sibling.settings.fence.clone_from(&self.settings.fence);
        sibling
    }

    pub(super) fn connector(&self) -> &Connector {
        &self.target.connector
    }

    pub(super) fn metrics(&self) -> &Arc<Metrics> {
        self.target.connector.metrics()
    }

    pub(super) fn wake(&self) -> &Arc<WakeSlot> {
        &self.target.wake
    }

    pub(super) fn database(&self) -> &str {
        &self.target.database
    }

    pub(super) fn place(&self) -> Place {
        self.route.place()
    }

    /// Returns the connection of the present or last statement.
    pub(super) fn connection(&mut self) -> &mut Connection {
        match self.place() {
            Place::Leader => &mut self.leader,
            Place::Copy => &mut self.copy.connection,
        }
    }

    /// Returns true if the connection has temporary objects or settings that a new one would lack.
    pub(super) fn is_tainted(&self) -> bool {
        !self.state.is_default()
    }

    pub(crate) fn in_transaction(&self) -> bool {
        self.leader.in_transaction() || self.copy.connection.in_transaction()
    }

    /// Returns true if the leader has an open transaction. Unlike `in_transaction`, it counts neither a lost transaction, nor a
    /// read-only one on the local copy.
    pub(super) fn is_inside(&self) -> bool {
        self.leader.is_inside()
    }

    /// Returns true if `statement`, which has just succeeded, may have committed a change.
    pub(super) fn has_committed(&self, statement: &Statement<'_>) -> bool {
        (failure::may_change(statement) || self.select_wrote) && !self.in_transaction()
    }

    /// Records that a write of this connection may still be committed, although its call has returned.
    pub(super) fn note_undecided(&self, writer: Option<Writer>) {
        if writer.is_some() {
            *self.undecided.lock() = writer;
        }
    }

    pub(super) fn has_undecided_write(&self) -> bool {
        self.undecided.lock().is_some()
    }

    /// Only the leader has the session's temporary objects, and can tell what became of its previous write.
    fn depends_on_leader(&self) -> bool {
        self.state.has_objects() || self.has_undecided_write()
    }

    /// Connects now rather than at the first statement.
    pub(crate) fn open(&mut self, deadline: Instant) -> Result<()> {
        let (began, done) = (Instant::now(), self.connect(None, deadline));
        self.metrics()
            .call(metrics::Call::Prepare, began.elapsed(), done.as_ref().err());
        done
    }

    /// Returns the leader's address, and connects first if necessary.
    pub(super) fn leader(&mut self, deadline: Instant) -> Result<String> {
        self.connect(None, deadline)?;
        Ok(self.leader.address.clone())
    }

    /// Replaces the connections, and with them all that was compiled without the restriction.
    pub(crate) fn restrict(&mut self, restriction: Restriction, deadline: Instant) -> Result<()> {
        if restriction > self.settings.restriction {
            if self.in_transaction() || self.state.has_objects() || self.settings.fence.is_some() {
                return Err(Error::misuse(
                    "a session with a transaction, temporary state or a lease cannot be restricted: restrict it right after \
                     opening it",
                ));
            }
            self.settings.restriction = restriction;
            self.drop_connection("the session was restricted");
        }
        self.open(deadline)
    }

    /// The leader learns the limit from OPEN, so the next call connects again.
    pub(crate) fn set_idle_lock_timeout(&mut self, msecs: u32) -> Result<()> {
        if msecs >= 1 << 24 {
            return Err(Error::invalid(format!(
                "the timeout is at most 16777215 ms, not {msecs}"
            )));
        }
        if self.in_transaction() || self.state.has_objects() {
            return Err(Error::misuse(
                "the session has a transaction or temporary state: set this timeout right after opening it",
            ));
        }
        self.target.idle_lock_ms = msecs;
        self.drop_connection("the session got a timeout for idle locks");
        Ok(())
    }

    /// Ends both connections. An open transaction is lost.
    pub(super) fn drop_connection(&mut self, reason: &str) {
        self.leader.abandon(reason, Cause::Other);
        self.copy.connection.abandon(reason, Cause::Other);
    }

    /// Closes the connection of a result that has too many rows left to drain.
    pub(super) fn drop_rows(&mut self) {
        self.connection()
            .abandon("its rows were closed in the middle", Cause::Other);
    }

    /// Rolls back a transaction of the library's own, whose reads no program relies on.
    pub(super) fn roll_back(&mut self, deadline: Instant) {
        let _ = self.roll_back_for_caller(deadline);
    }

    /// Ends any transaction, by closing the connection if necessary. Fails only as `receipts::confirm_base`.
    pub(super) fn roll_back_for_caller(&mut self, deadline: Instant) -> Result<()> {
        if !self.in_transaction() {
            return Ok(());
        }
        let Err(error) = self.exec(&Statement::of("ROLLBACK"), deadline) else {
            return Ok(());
        };
        let has_ended = !self.in_transaction();
        self.connection().close();
        self.connection().transaction = Transaction::None;
        match error.kind() {
            Kind::TransactionLost | Kind::Interrupted if has_ended => Err(error),
            _ => receipts::confirm_base(self, deadline),
        }
    }

    /// Corrects the error of a writing transaction that the library itself has begun. While other writers wait, the leader
    /// disconnects a lease's former holder before its COMMIT, so no retry would succeed.
    pub(super) fn blame_lost_lease(&self, error: Error) -> Error {
        match error.kind() == Kind::Retry && self.replay.has_lost_lease() {
            true => Error::new(Kind::LeaseLost, "the session's lease is lost; nothing was changed"),
            false => error,
        }
    }

    /// Runs a statement, and discards its rows.
    pub(crate) fn exec(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<Changes> {
        self.execute(statement, &mut Call::Exec(None), deadline)
    }

    /// Like `exec`, with parameters. The prepared statement is cached.
    pub(super) fn exec_with(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        deadline: Instant,
    ) -> Result<Changes> {
        self.execute(statement, &mut Call::Exec(Some(params)), deadline)
    }

    /// Runs all statements of `sql`, and calls `ran` after each. Returns the changes of the last INSERT, UPDATE or DELETE.
    pub(super) fn exec_all(
        &mut self,
        sql: &str,
        deadline: Instant,
        mut ran: impl FnMut(&Self, &Statement<'_>),
    ) -> Result<Changes> {
        let (mut changes, mut has_committed) = (Changes::default(), false);
        for statement in statements(sql) {
            let done = self.exec(&statement, deadline);
            ran(self, &statement);
            let done = match done {
                Err(error) if has_committed => {
                    // That code would promise that nothing was changed, so the next call reports the loss.
                    self.state.has_other_objects |= error.kind() == Kind::SettingsLost;
                    return Err(failure::after_commits(error));
                }
                done => done?,
            };
            has_committed |= self.has_committed(&statement);
            if matches!(statement.kind, Sql::Insert | Sql::Change) {
                changes = done;
            }
        }
        Ok(changes)
    }

    /// Runs a statement once for each set of parameters, and returns the sum of the changed rows. The caller has opened a
    /// transaction, and rolls it back after an error.
    pub(super) fn exec_many(&mut self, statement: &Statement<'_>, sets: Sets<'_>, deadline: Instant) -> Result<i64> {
        Ok(self.execute(statement, &mut Call::Batch(sets), deadline)?.rows_affected)
    }

    /// Sends `first` and `others` in one request inside the open transaction. The leader may run only some of `others`. Returns the
    /// number of statements that succeeded, and the next one's error if it failed. `bulk::fits` must be true for all.
    pub(super) fn exec_some(
        &mut self,
        first: &Statement<'_>,
        others: &[Statement<'_>],
        deadline: Instant,
    ) -> (usize, Result<()>) {
        let mut done = 0;
        let mut result = self.execute(first, &mut Call::Script(others, &mut done), deadline);
        // The metrics count statements. `execute` has counted one, with the time of all.
        for _ in usize::from(result.is_ok())..done {
            self.metrics().call(metrics::Call::Write, Duration::ZERO, None);
        }
        // A variant must not apply to the other statements, so the one that needs it runs alone.
        if let (Err(error), Some(failed)) = (&result, done.checked_sub(1).map_or(Some(first), |at| others.get(at)))
            && variants::after(self, failed, error).is_some()
        {
            result = self.exec(failed, deadline);
            done += usize::from(result.is_ok());
        }
        (done, result.map(drop))
    }

    /// Runs writes until one fails, and passes the changes of each to `ran`. Inside a transaction they share round trips.
    pub(super) fn exec_chain(
        &mut self,
        writes: &[Write<'_>],
        deadline: Instant,
        mut ran: impl FnMut(&Statement<'_>, Changes),
    ) -> Result<()> {
        let mut may_chain = true;
        let done = writes.iter().enumerate().try_for_each(|(at, (statement, params))| {
            let mut call = Call::Chained(*params, if may_chain { &writes[at + 1..] } else { &[] });
            let done = self.execute(statement, &mut call, deadline);
            may_chain = !matches!(call, Call::Chained(_, []));
            done.map(|changes| ran(statement, changes))
        });
        if self.leader.has_request_ahead() {
            self.drop_connection("a statement was refused after it had been sent");
        }
        done
    }

    /// Runs the text `begin` unless a transaction is open, and then `run`, which has to run `statement` with `params`. To a leader
    /// on another host both travel in one round trip, but they remain two calls for retries, errors and replay (ADR 7).
    #[inline]
    pub(super) fn after_begin<T>(
        &mut self,
        begin: Option<&str>,
        statement: &Statement<'_>,
        params: Params<'_>,
        deadline: Instant,
        run: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let first = First {
            savepoint: None,
            statement,
            params,
            when: When::InTransaction,
        };
        self.begin_and_run(begin, Some(first), deadline, run)
    }

    /// Like `after_begin`, where `run` has to call `exec_deferred` for `savepoint`, and then `exec_many`.
    pub(super) fn batch_after_begin<T>(
        &mut self,
        begin: Option<&str>,
        savepoint: Option<&str>,
        statement: &Statement<'_>,
        sets: Sets<'_>,
        deadline: Instant,
        run: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let (mut values, mut first, is_bulk) = (Vec::new(), None, sets.suit_bulk(statement));
        if !self.in_transaction() && self.leader.saves_round_trips() {
            sets.fill(&mut values, 0, is_bulk)?;
            let when = if is_bulk { When::Bulk } else { When::InTransaction };
            first = Some(First {
                savepoint,
                statement,
                params: Params::new(&values),
                when,
            });
        }
        self.begin_and_run(begin, first, deadline, run)
    }

    /// Sets or releases a batch's savepoint. The next call may be the one that sends it, and a failure then ends the transaction.
    pub(super) fn exec_deferred(&mut self, sql: &str, deadline: Instant) -> Result<()> {
        self.execute(&Statement::of(sql), &mut Call::Deferred, deadline)
            .map(drop)
    }

    #[inline]
    fn begin_and_run<T>(
        &mut self,
        begin: Option<&str>,
        first: Option<First<'_>>,
        deadline: Instant,
        run: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        if let Some(begin) = begin.filter(|_| !self.in_transaction()) {
            self.execute(&Statement::of(begin), &mut Call::Begin(first), deadline)?;
        }
        let done = run(self);
        if begin.is_some() && self.leader.has_request_ahead() {
            self.drop_connection("the first statement was refused after it had been sent");
        }
        done
    }

    /// Begins a transaction, and runs statements without rows in it, all in one round trip. Runs nothing and returns None if the
    /// leader runs go-dqlite.
    pub(super) fn begin_with(&mut self, all: &[Statement<'_>], deadline: Instant) -> Result<Option<Begun>> {
        self.connect(None, deadline)?;
        if !self.leader.keeps_receipts() {
            return Ok(None);
        }
        let (began, mut begun) = (Instant::now(), Begun::default());
        self.execute(
            &Statement::of("BEGIN IMMEDIATE"),
            &mut Call::Group(all, &mut begun),
            deadline,
        )?;
        for (statement, answer) in all.iter().zip(&begun.answers) {
            let Some(answer) = answer else { continue };
            self.metrics()
                .call(metrics::Call::Write, began.elapsed(), answer.as_ref().err());
            if let Ok(changes) = answer {
                let rowid = changes.rowid.or(self.state.known_rowid());
                self.state.note_counters(statement, rowid);
            }
        }
        if begun.may_have_ended() && self.leader.ask_transaction(deadline).is_err() {
            self.drop_connection("it cannot be told whether a transaction is open");
        }
        Ok(Some(begun))
    }

    /// Runs a statement, and receives its first message of rows into `part`. Until the last one has arrived, the session takes only
    /// `next_rows`, `stop_rows`, `abort_rows` and `drop_rows`. `first_part` is for `Conn::shorten_first_part`.
    pub(super) fn start(
        &mut self,
        statement: &Statement<'_>,
        params: Params<'_>,
        keep: Keep,
        first_part: u8,
        part: &mut Part,
        deadline: Instant,
    ) -> Result<()> {
        let is_text = statement.kind == Sql::Read && self.skips_prepare(statement);
        let mut receiver = Receiver::part(part, self.settings.max_result);
        receiver.first_part = first_part;
        let mut call = Call::Query(params, if is_text { Keep::No } else { keep }, receiver);
        self.execute(statement, &mut call, deadline).map(drop)
    }

    /// Returns true if the node waits behind the short first part of the result that `start` has begun.
    pub(super) fn is_paused(&mut self) -> bool {
        self.connection().is_paused()
    }

    /// Ends the read that `start` has begun. Fails only if that loses a transaction or the connection's state: as in SQLite, an error
    /// in rows that nobody reads does not count.
    pub(super) fn stop_rows(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<()> {
        let (was_in_transaction, was_inside) = (self.in_transaction(), self.connection().is_inside());
        if !was_in_transaction {
            // A replay would wait for a leader only to discard the rows.
            self.replay.stop_recording();
        }
        let may_close = !was_in_transaction && !self.is_tainted();
        let stopped = self.run(statement, &mut Call::StopRows(may_close), Instant::now(), deadline);
        let is_intact = self.connection().is_open() && self.connection().is_inside() == was_inside;
        match stopped {
            Err(error) if !may_close && !is_intact => {
                self.replay.stop_recording();
                self.metrics().error(&error);
                Err(error)
            }
            _ => {
                self.replay.note_stopped_rows();
                Ok(())
            }
        }
    }

    /// Receives the next message of the result that `start` has begun.
    pub(super) fn next_rows(&mut self, statement: &Statement<'_>, part: &mut Part, deadline: Instant) -> Result<()> {
        let mut call = Call::NextRows(Receiver::part(part, self.settings.max_result));
        self.execute(statement, &mut call, deadline).map(drop)
    }

    /// Runs a statement, and passes all its rows to `sink` without copying them.
    pub(crate) fn query(&mut self, statement: &Statement<'_>, sink: Sink<'_>, deadline: Instant) -> Result<()> {
        self.execute(
            statement,
            &mut Call::Query(Params::NONE, Keep::No, Receiver::sink(sink)),
            deadline,
        )?;
        while self.connection().has_more_rows() {
            let write = self.select_wrote.then(|| statement.as_write());
            self.execute(
                write.as_ref().unwrap_or(statement),
                &mut Call::NextRows(Receiver::sink(sink)),
                deadline,
            )?;
        }
        Ok(())
    }

    /// Runs a query, and returns the first column of each row as a string.
    pub(crate) fn texts(&mut self, sql: &str, deadline: Instant) -> Result<Vec<String>> {
        let mut texts = Vec::new();
        let mut take = |column, value: Value<'_>| {
            texts.extend((column == 0).then(|| match value {
                Value::Text(bytes) | Value::Blob(bytes) => String::from_utf8_lossy(bytes).into_owned(),
                Value::Integer(number) => number.to_string(),
                _ => String::new(),
            }));
            Ok(())
        };
        self.query(&Statement::of(sql), &mut |rows| each_value(rows, &mut take), deadline)?;
        Ok(texts)
    }

    /// Prepares a statement, and returns the number of its parameters.
    pub(super) fn prepare(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<u64> {
        if statement.controls_transaction() {
            return Ok(0);
        }
        // The cache would answer even if the session has ended.
        self.wake().check()?;
        if self.skips_prepare(statement) {
            return Ok(parameters(statement.text).len() as u64);
        }
        self.compile(statement, deadline)
    }

    /// Like `prepare`, but never defers the compilation to the statement's first run.
    pub(super) fn compile(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<u64> {
        let mut count = 0;
        self.execute(statement, &mut Call::Prepare(&mut count), deadline)?;
        Ok(count)
    }

    /// Returns true if the statement travels as text with its values, which saves the round trip of PREPARE.
    fn skips_prepare(&self, statement: &Statement<'_>) -> bool {
        let gains = || match statement.kind {
            Sql::Read => self.leader.saves_round_trips(),
            // Outside a transaction, a wrong text has to fail before the driver's BEGIN.
            _ => bulk::fits(statement) && self.is_inside() && self.leader.keeps_receipts(),
        };
        self.settings.defers_prepare
            && gains()
            // `parameters` does not count the placeholders that begin with this sign.
            && !statement.text.contains('#')
    }

    pub(super) fn describe(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<Description> {
        let mut description = Description::default();
        if !statement.controls_transaction() {
            self.execute(statement, &mut Call::Describe(&mut description), deadline)?;
        }
        Ok(description)
    }
}
