//! Shares a session between threads. Calls are serialized, and closing the session wakes all waiting callers.

mod spare;

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, ReentrantMutex, ReentrantMutexGuard};

use crate::client::{Cancel, Change, Changed, Client, Conn, Connector, ReadIndex, WakeSlot};
use crate::db::handles::feed::Feed;
use crate::db::lease::{Keeper, Lease};
use crate::db::session::failure::Failed;
use crate::db::session::foreign_keys::ForeignKeyMode;
use crate::db::session::local_reads::{ReadMode, Reads};
use crate::db::session::part::Part;
use crate::db::session::pipelined::pipelining_of_environment;
use crate::db::session::replay::{LeaseCheck, replay_of_environment};
use crate::db::session::reset::{self, StateReport};
use crate::db::session::template::Template;
use crate::db::session::{Changes, Session};
use crate::db::sql::Statement;
use crate::error::{Error, Kind, Result};
use crate::limits::{self, Timeout};
use crate::metrics::Metrics;
use crate::statements::restriction::Restriction;

const BUSY_IS_SET: u64 = u64::MAX;
/// SQLite's code for a statement that a rollback has ended.
const ABORT_ROLLBACK: i32 = 516;

/// The initial interval between cancellation checks while a call waits for the session's lock. Each check costs the call its
/// place in the lock's queue. The interval therefore doubles after each check, so that the call eventually reaches the front.
const CANCEL_LOOK: Duration = Duration::from_millis(50);
/// The maximum interval between cancellation checks while a call waits for the session's lock.
const LONGEST_LOOK: Duration = Duration::from_secs(1);

/// The transaction mode of a BEGIN statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Deferred,
    Immediate,
    Exclusive,
    ReadOnly,
}

impl Mode {
    pub(super) fn sql(self) -> &'static str {
        match self {
            Self::Deferred => "BEGIN DEFERRED",
            Self::Immediate => "BEGIN IMMEDIATE",
            Self::Exclusive => "BEGIN EXCLUSIVE",
            Self::ReadOnly => "BEGIN READ ONLY",
        }
    }
}

/// A registered callback for the next change of a database.
pub(crate) struct Subscription {
    index: Arc<ReadIndex>,
    database: String,
    ticket: u64,
}

impl Subscription {
    /// Drops the callback without calling it.
    pub(crate) fn end(&self) {
        self.index.replica().forget(&self.database, self.ticket);
    }
}

/// A thread-safe session on one database. A session handle of the C API refers to one.
pub(crate) struct SharedSession {
    database: String,
    core: Mutex<Session>,
    connector: Arc<Connector>,
    /// Is shared by the leases that were opened through this session.
    keeper: Mutex<Weak<Keeper>>,
    /// Is closed with the node's handle, if the session has one. Leases outlive `wake`.
    node_calls: Arc<WakeSlot>,
    /// Locked first by each call, and by `run_exclusive` across all its calls.
    owner: ReentrantMutex<()>,
    /// Locked together with `core` during a call. It knows its owner, so a callback of that call does not wait for itself.
    caller: ReentrantMutex<()>,
    metrics: Arc<Metrics>,
    wake: Arc<WakeSlot>,
    timeout: Timeout,
    /// A new busy timeout in ms, which the next call applies to the session. `BUSY_IS_SET` means that no change is pending.
    busy_ms: AtomicU64,
    /// The largest result that one statement may return, in bytes.
    max_result: AtomicU64,
    /// The id of the unfinished query result that holds the connection, or 0.
    streaming: AtomicU64,
    /// The rest of that result. It cannot end while this is locked, so an interrupt that is meant for it does not hit the next call.
    feed: Mutex<Option<Arc<Feed>>>,
    /// The connection for which the leader holds a state of all databases.
    pub(in crate::db) hold: Mutex<Option<Box<Conn>>>,
    /// A copy of the transaction state of `core`, readable without its lock.
    in_transaction: AtomicBool,
    /// The same for its settings. Spare sessions share the value until one of them changes a setting.
    template: Mutex<Arc<Template>>,
    /// Is shared with the replay of `core`, because a read of the version does not wait for a running call.
    has_read_version: Arc<AtomicBool>,
    closed: AtomicBool,
    defers_prepare: AtomicBool,
    foreign_keys: Mutex<ForeignKeyMode>,
    reads: Arc<Reads>,
    /// The `ReadIndex` that reports the database's version and signals changes. If this process has a node, the index belongs to
    /// that node. Otherwise the field `remote` owns it.
    local: Weak<ReadIndex>,
    /// Keeps the target of the weak reference `local` alive if the session has no in-process node.
    remote: Option<Arc<ReadIndex>>,
    /// The number of open statement handles. The prepared statement cache grows by this number, to make room for their
    /// statements.
    statements: AtomicUsize,
    last_error: Mutex<Option<Error>>,
    interrupts: AtomicU64,
}

impl SharedSession {
    /// Opens the database on the leader, and creates it if it does not exist.
    pub(crate) fn open(name: &str, connector: Arc<Connector>, wake: Arc<WakeSlot>, timeout: Timeout) -> Result<Self> {
        Self::new(
            name,
            connector,
            wake,
            timeout,
            pipelining_of_environment()?,
            Session::open,
        )
    }

    /// Like `open`, but ignores DQLITEPY_PIPELINED_COMMITS, even if that is invalid.
    pub(crate) fn open_for_extension(name: &str, connector: Arc<Connector>, timeout: Timeout) -> Result<Self> {
        Self::new(name, connector, Arc::default(), timeout, false, Session::open)
    }

    /// Creates a session that connects when a call needs a node.
    pub(crate) fn unconnected(
        name: &str,
        connector: Arc<Connector>,
        wake: Arc<WakeSlot>,
        timeout: Timeout,
    ) -> Result<Self> {
        Self::new(name, connector, wake, timeout, pipelining_of_environment()?, |_, _| {
            Ok(())
        })
    }

    fn new(
        name: &str,
        connector: Arc<Connector>,
        wake: Arc<WakeSlot>,
        timeout: Timeout,
        pipelines_commits: bool,
        connect: fn(&mut Session, Instant) -> Result<()>,
    ) -> Result<Self> {
        crate::db::name::check_name(name)?;
        let reads = Arc::new(Reads::of_environment()?);
        let mut core = Session::new(Arc::clone(&connector), name.to_owned(), Arc::clone(&wake));
        core.reads = Arc::clone(&reads);
        core.replay.set_limit(replay_of_environment()?);
        core.settings.pipelines_commits = pipelines_commits;
        connect(&mut core, Instant::now() + timeout.get())?;
        let (local, remote) = match core.connector().read_index() {
            Some(local) => (Arc::downgrade(&local), None),
            None => {
                let remote = Arc::new(ReadIndex::without_node(core.connector().for_call(&wake.child()?)));
                (Arc::downgrade(&remote), Some(remote))
            }
        };
        Ok(Self {
            database: name.to_owned(),
            metrics: Arc::clone(core.metrics()),
            has_read_version: Arc::clone(&core.replay.has_read_version),
            template: Mutex::new(Arc::new(Template::of(&core))),
            core: Mutex::new(core),
            connector,
            keeper: Mutex::default(),
            node_calls: Arc::default(),
            owner: ReentrantMutex::new(()),
            caller: ReentrantMutex::new(()),
            wake,
            timeout,
            busy_ms: AtomicU64::new(millis(limits::SESSION_BUSY)),
            max_result: AtomicU64::new(u64::MAX),
            streaming: AtomicU64::new(0),
            feed: Mutex::default(),
            hold: Mutex::default(),
            in_transaction: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            defers_prepare: AtomicBool::new(false),
            foreign_keys: Mutex::default(),
            reads,
            local,
            remote,
            statements: AtomicUsize::new(0),
            last_error: Mutex::new(None),
            interrupts: AtomicU64::new(0),
        })
    }

    /// Interrupts running calls and closes the connection, which rolls back an open transaction.
    pub(crate) fn close(&self) {
        self.closed.store(true, Ordering::Release);
        self.wake
            .close(Error::new(Kind::Shutdown, "the session was closed during the call"));
        self.remote.iter().for_each(|remote| remote.close());
        // In a callback, the surrounding call closes the connection when it ends.
        if !self.caller.is_owned_by_current_thread()
            && let Some(mut core) = self.core.try_lock_for(limits::STOP.get())
        {
            core.drop_connection("the session was closed");
            *self.hold.lock() = None;
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Returns true if the session is in a transaction or is streaming rows, and so may be blocking other sessions.
    pub(crate) fn is_engaged(&self) -> bool {
        self.in_transaction.load(Ordering::Acquire) || self.is_streaming()
    }

    /// Interrupts the running call and any streamed result. Does nothing if the session is idle.
    pub(crate) fn interrupt(&self) -> Result<()> {
        self.check_open()?;
        self.interrupts.fetch_add(1, Ordering::SeqCst);
        self.wake.interrupt();
        self.wake.interrupt_children();
        Ok(())
    }

    /// Returns how often `interrupt` was called.
    pub(in crate::db) fn interrupts(&self) -> u64 {
        self.interrupts.load(Ordering::SeqCst)
    }

    /// Sets the timeout of later calls. 0 selects the process-wide value.
    pub(crate) fn set_timeout(&self, ms: u32) -> Result<()> {
        self.check_open()?;
        self.timeout.set(ms);
        Ok(())
    }

    /// Sets how long later calls wait for other sessions' transactions. Zero means no wait.
    pub(crate) fn set_busy_timeout(&self, busy: Duration) -> Result<()> {
        self.check_open()?;
        self.busy_ms.store(millis(busy), Ordering::Relaxed);
        Ok(())
    }

    /// Sets the maximum result size of later statements, in bytes. Zero means no limit.
    pub(crate) fn set_max_result(&self, bytes: u64) -> Result<()> {
        self.check_open()?;
        let bytes = if bytes == 0 { u64::MAX } else { bytes };
        self.max_result.store(bytes, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn set_deferred_prepare(&self, is_deferred: bool) -> Result<()> {
        self.check_open()?;
        self.defers_prepare.store(is_deferred, Ordering::Relaxed);
        Ok(())
    }

    pub(crate) fn set_foreign_keys(&self, mode: ForeignKeyMode) -> Result<()> {
        self.check_open()?;
        *self.foreign_keys.lock() = mode;
        Ok(())
    }

    pub(crate) fn set_column_info(&self, is_wanted: bool) -> Result<()> {
        self.call(|core, _| {
            core.settings.column_info = is_wanted;
            Ok(())
        })
    }

    /// Sets the limit of a transaction's record in bytes. Zero switches replay off.
    pub(crate) fn set_replay(&self, limit: u64) -> Result<()> {
        self.call(|core, _| {
            if core.in_transaction() {
                return Err(Error::misuse(
                    "replay cannot change inside a transaction: commit or roll back first",
                ));
            }
            core.replay.set_limit(limit);
            Ok(())
        })
    }

    pub(crate) fn set_pipelined_commits(&self, is_on: bool) -> Result<()> {
        self.call(|core, _| {
            if core.in_transaction() {
                return Err(Error::misuse(
                    "pipelined_commits cannot change inside a transaction: commit or roll back first",
                ));
            }
            core.settings.pipelines_commits = is_on;
            Ok(())
        })
    }

    /// Makes waits for this session's leases end when `node_calls` is closed.
    pub(crate) fn of_node(mut self, node_calls: Arc<WakeSlot>) -> Self {
        self.node_calls = node_calls;
        self
    }

    pub(crate) fn node_calls(&self) -> &Arc<WakeSlot> {
        &self.node_calls
    }

    /// Creates a client of the session's cluster, with the session's certificate.
    pub(crate) fn client(&self) -> Client {
        Client::with(self.connector.counted_apart())
    }

    pub(crate) fn open_lease(&self, name: &str, holder: &str, length: Duration) -> Result<Lease> {
        self.check_open()?;
        let mut shared = self.keeper.lock();
        let keeper = shared.upgrade().map_or_else(|| Keeper::start(&self.connector), Ok)?;
        *shared = Arc::downgrade(&keeper);
        Lease::new(keeper, name, holder, length, self.timeout.get(), &self.node_calls)
    }

    /// Sets the fence of later commits, with the handle of its lease.
    pub(crate) fn set_fence(&self, fence: Option<(u64, String)>, is_held: Option<LeaseCheck>) -> Result<()> {
        self.call(|core, _| {
            if core.in_transaction() {
                return Err(Error::misuse(
                    "a session's lease cannot change inside a transaction: commit or roll back first",
                ));
            }
            if fence.is_some() && core.settings.restriction != Restriction::Unrestricted {
                return Err(Error::misuse(
                    "a restricted session cannot use leases and fences: use another session",
                ));
            }
            if matches!((&core.settings.fence, &fence), (Some((old, _)), Some((new, _))) if old != new) {
                return Err(Error::misuse(
                    "the session has another lease: clear that first, or use another session",
                ));
            }
            (core.settings.fence, core.replay.lease) = (fence, is_held);
            Ok(())
        })
    }

    /// Selects whether the leader or the local replica answers later reads. With `local_only`, a read that the replica cannot
    /// answer fails instead of going to the leader.
    pub(crate) fn set_read_mode(&self, mode: ReadMode, local_only: bool) -> Result<()> {
        self.check_open()?;
        self.reads.set(mode, local_only);
        Ok(())
    }

    /// Waits until the database's version is above `since`, and returns the new version. A version is a Raft log index at or after
    /// the database's last change. Other calls on the session can run meanwhile.
    pub(crate) fn await_change(&self, since: u64) -> Result<u64> {
        let index = self.changes()?;
        let deadline = self.deadline();
        let name = &self.database;
        self.wake
            .call(|call| match index.replica().wait_changed(name, since, call, deadline) {
                // A node that is cut off, or was made a spare a moment ago, hears of no change either.
                Err(unchanged) if unchanged.kind() == Kind::Timeout => {
                    self.note_version_read();
                    let version = index.confirmed_version(name)?;
                    if version > since { Ok(version) } else { Err(unchanged) }
                }
                ended => ended,
            })
            .inspect(|_| self.note_change())
    }

    /// Returns the database's version, a Raft log index at or after its last change. Checks with the leader that it is current.
    pub(crate) fn database_version(&self) -> Result<u64> {
        self.note_version_read();
        self.changes()?
            .confirmed_version(&self.database)
            .inspect(|_| self.note_change())
    }

    fn note_version_read(&self) {
        self.has_read_version.store(true, Ordering::SeqCst);
    }

    /// Subscribes to the first database version above `since`. Returns `Ok(Ok(version))` if that version exists already. Otherwise
    /// calls `changed` to create a callback, registers that callback, and returns `Ok(Err(subscription))`.
    pub(crate) fn on_change(
        &self,
        since: u64,
        changed: impl FnOnce() -> Changed,
    ) -> Result<std::result::Result<u64, Subscription>> {
        let index = self.changes()?;
        let changed = || -> Changed {
            let (changed, reads) = (changed(), self.remote.as_ref().map(|_| Arc::clone(&self.reads)));
            Box::new(move |version| {
                reads.inspect(|reads| reads.note_leader());
                changed(version);
            })
        };
        match index.replica().when_changed(&self.database, since, changed)? {
            Change::Made(version) => {
                self.note_change();
                Ok(Ok(version))
            }
            Change::Awaited(ticket) => Ok(Err(Subscription {
                index,
                database: self.database.clone(),
                ticket,
            })),
        }
    }

    /// Makes later bounded reads see a change that the leader has reported, and that the host's node may still lack.
    fn note_change(&self) {
        if self.remote.is_some() {
            self.reads.note_leader();
        }
    }

    fn changes(&self) -> Result<Arc<ReadIndex>> {
        self.check_open()?;
        let stopped = || Error::new(Kind::Stopped, "the node is stopped");
        let index = self.local.upgrade().ok_or_else(stopped)?;
        index.listen();
        Ok(index)
    }

    pub(super) fn max_result(&self) -> u64 {
        self.max_result.load(Ordering::Relaxed)
    }

    /// Returns true if the session is in a transaction. If a broken connection has ended the transaction, this still returns true
    /// until the caller runs ROLLBACK.
    pub(crate) fn in_transaction(&self) -> Result<bool> {
        self.check_open()?;
        Ok(self.in_transaction.load(Ordering::Acquire))
    }

    /// Resets the session, and gives it the state `saved`. The empty text is the state of a new session.
    pub(crate) fn resume(&self, saved: &str) -> Result<()> {
        self.call(|core, deadline| reset::resume(core, saved, deadline))?;
        *self.last_error.lock() = None;
        Ok(())
    }

    pub(crate) fn state(&self) -> Result<StateReport> {
        self.call(|core, _| Ok(reset::report(core)))
    }

    pub(crate) fn leader(&self) -> Result<String> {
        self.call(|core, deadline| core.leader(deadline))
    }

    /// Runs all statements of `sql`. Returns the rowid and row count of the last INSERT, UPDATE or DELETE.
    pub(crate) fn exec(&self, sql: &str) -> Result<Changes> {
        self.call_sql(sql, |core, deadline| core.exec_all(sql, deadline, |_, _| ()))
    }

    pub(crate) fn begin(&self, mode: Mode) -> Result<()> {
        self.run(mode.sql())
    }

    pub(crate) fn commit(&self) -> Result<()> {
        self.run("COMMIT")
    }

    pub(crate) fn rollback(&self) -> Result<()> {
        self.run("ROLLBACK")
    }

    pub(crate) fn savepoint(&self, name: &str) -> Result<()> {
        self.run(&format!("SAVEPOINT {}", quoted(name)))
    }

    pub(crate) fn release(&self, name: &str) -> Result<()> {
        self.run(&format!("RELEASE {}", quoted(name)))
    }

    pub(crate) fn rollback_to(&self, name: &str) -> Result<()> {
        self.run(&format!("ROLLBACK TO {}", quoted(name)))
    }

    fn run(&self, sql: &str) -> Result<()> {
        self.exec(sql).map(|_| ())
    }

    /// Stores `error` as the session's last error.
    pub(crate) fn note(&self, error: &Error) {
        *self.last_error.lock() = Some(error.clone());
    }

    pub(crate) fn last_error(&self) -> Option<Error> {
        self.last_error.lock().clone()
    }

    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.timeout.get()
    }

    pub(super) fn statement_opened(&self) {
        self.statements.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn statement_closed(&self) {
        self.statements.fetch_sub(1, Ordering::Relaxed);
    }

    /// Locks the session and runs `body` with the call's deadline. Another thread can interrupt the call.
    pub(crate) fn call<T>(&self, body: impl FnOnce(&mut Session, Instant) -> Result<T>) -> Result<T> {
        self.call_after(|session, _| session.check_free(), body)
    }

    /// Like `call`, for a statement. An unfinished result does not prevent it, because its rows are received first.
    pub(in crate::db) fn call_sql<T>(
        &self,
        sql: &str,
        body: impl FnOnce(&mut Session, Instant) -> Result<T>,
    ) -> Result<T> {
        self.call_after(|session, deadline| session.keep_unread_rows(sql, deadline), body)
    }

    /// A failure stops the next statement too, which could otherwise commit without a failed write, or run outside its transaction.
    /// A rollback still runs, because callers rarely check its result.
    #[cold]
    fn keep_unread_rows(&self, next: &str, deadline: Instant) -> Result<()> {
        let Some(feed) = self.feed.lock().clone() else {
            return Ok(());
        };
        let kept = feed.keep_rest(limits::KEPT_ROWS.min(self.max_result()), deadline, |part| {
            // A cancelled call ends the result, as it would while the part arrives.
            if self.wake.go_on().is_err() {
                self.wake.interrupt();
            }
            self.next_rows(&feed.sql.get(), part, deadline)
        });
        if Statement::of(next).begins_with("ROLLBACK") {
            if self.in_transaction.load(Ordering::Acquire) {
                self.drop_rows_for_rollback(&feed);
            }
            if !self.is_streaming() {
                return Ok(());
            }
        }
        kept.map_err(|error| error.at("this statement has not run, because of the unread rows of an earlier one"))
    }

    /// Closes the connection if `feed` still has it. The reader gets an error behind the rows that were kept.
    fn drop_rows_for_rollback(&self, feed: &Feed) {
        feed.fail_with(|| {
            self.drop_rows();
            Error::sql(ABORT_ROLLBACK, "a rollback has discarded the remaining rows")
        });
    }

    /// Ends the transaction by closing its connection, after waiting for another thread's call without a deadline.
    pub(in crate::db) fn abandon_transaction(&self) {
        let feed = self.feed.lock().clone();
        if let Some(feed) = feed {
            self.drop_rows_for_rollback(&feed);
        }
        let mut core = self.core.lock();
        core.drop_connection("its rollback has failed");
        core.roll_back_managed(self.deadline());
        self.in_transaction.store(core.in_transaction(), Ordering::Release);
    }

    /// Calls `make_free` while an unfinished result has the connection.
    fn call_after<T>(
        &self,
        make_free: impl Fn(&Self, Instant) -> Result<()>,
        body: impl FnOnce(&mut Session, Instant) -> Result<T>,
    ) -> Result<T> {
        self.check_open()?;
        if self.caller.is_owned_by_current_thread() {
            return Err(Error::misuse(
                "a callback cannot use the session whose call it belongs to; nothing was changed. Use another session",
            ));
        }
        let deadline = self.deadline();
        let _owner = self.own(deadline)?;
        let mut core = loop {
            if self.is_streaming() {
                make_free(self, deadline)?;
            }
            let core = self.turn(deadline, |until| self.core.try_lock_until(until))?;
            if !self.is_streaming() {
                break core;
            }
        };
        let _caller = self.caller.lock();
        self.check_open()?;
        self.wake.enter()?;
        // Only once, because PRAGMA busy_timeout may replace it.
        match self.busy_ms.swap(BUSY_IS_SET, Ordering::Relaxed) {
            BUSY_IS_SET => {}
            ms => core.settings.set_busy(Duration::from_millis(ms)),
        }
        core.settings.defers_prepare = self.defers_prepare.load(Ordering::Relaxed);
        core.settings.foreign_keys.mode = *self.foreign_keys.lock();
        core.settings.max_result = self.max_result();
        core.settings.cached_statements = limits::CACHED_STATEMENTS + self.statements.load(Ordering::Relaxed);
        let done = body(&mut core, deadline);
        self.leave(&mut core);
        done
    }

    /// Keeps the calls of other threads out, after waiting for earlier ones until the deadline.
    pub(in crate::db) fn own(&self, deadline: Instant) -> Result<ReentrantMutexGuard<'_, ()>> {
        let wait = || self.turn(deadline, |until| self.owner.try_lock_until(until));
        self.owner.try_lock().map_or_else(wait, Ok)
    }

    /// Waits for one of the session's locks until the deadline, or until the call is cancelled.
    fn turn<G>(&self, deadline: Instant, lock_until: impl Fn(Instant) -> Option<G>) -> Result<G> {
        let mut pause = CANCEL_LOOK;
        loop {
            let until = match Cancel::of_this_thread()? {
                Some(_) => deadline.min(Instant::now() + pause),
                None => deadline,
            };
            pause = LONGEST_LOOK.min(2 * pause);
            if let Some(guard) = lock_until(until) {
                return Ok(guard);
            }
            if until == deadline {
                return Err(Error::new(
                    Kind::Timeout,
                    format!(
                        "other threads kept the session on {:?} busy until the deadline",
                        self.database
                    ),
                ));
            }
        }
    }

    /// Call it inside `call`, after a query whose further rows are to be received by the `ResultRows` with the id `rows`.
    pub(super) fn begin_streaming(&self, rows: u64, feed: &Arc<Feed>) {
        *self.feed.lock() = Some(Arc::clone(feed));
        self.streaming.store(rows, Ordering::Release);
    }

    /// Receives the next part of that result. The session is free again after the last part or an error.
    pub(super) fn next_rows(&self, statement: &Statement<'_>, part: &mut Part, deadline: Instant) -> Result<()> {
        let mut core = self.core.lock();
        let received = core.next_rows(statement, part, deadline);
        if received.is_err() || part.is_last() {
            self.end_streaming(&mut core);
        }
        received
    }

    /// Ends that result because of `failed`. Returns the error to report to the caller.
    pub(super) fn abort_rows(&self, statement: &Statement<'_>, failed: Failed) -> Error {
        let mut core = self.core.lock();
        let error = core.abort_rows(statement, failed);
        self.end_streaming(&mut core);
        error
    }

    /// Closes the connection of a query that was abandoned with too many unread rows to drain.
    pub(super) fn drop_rows(&self) {
        let mut core = self.core.lock();
        core.drop_rows();
        self.end_streaming(&mut core);
    }

    fn end_streaming(&self, core: &mut Session) {
        let mut feed = self.feed.lock();
        *feed = None;
        self.streaming.store(0, Ordering::Release);
        self.leave(core);
    }

    /// Returns true while an unfinished result holds the connection.
    fn is_streaming(&self) -> bool {
        self.streaming.load(Ordering::Acquire) != 0
    }

    /// Interrupts the thread that is waiting for more rows of the query result with the id `rows`. Does nothing if all rows have
    /// arrived.
    pub(super) fn interrupt_rows(&self, rows: u64) {
        let _feed = self.feed.lock();
        if self.streaming.load(Ordering::Acquire) == rows {
            self.wake.interrupt();
        }
    }

    /// Returns true if dropping the connection loses no transaction and no connection state.
    pub(super) fn may_drop(&self) -> bool {
        !self.in_transaction.load(Ordering::Acquire) && !self.core.lock().is_tainted()
    }

    /// Prevents the replay of a read that is being closed, which would wait for a leader only to discard the rows.
    pub(super) fn forget_read(&self) {
        let mut core = self.core.lock();
        if !core.in_transaction() {
            core.replay.stop_recording();
        }
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(crate) fn wake(&self) -> &WakeSlot {
        &self.wake
    }

    fn leave(&self, core: &mut Session) {
        self.update_template(core);
        if self.is_streaming() {
            self.in_transaction.store(core.in_transaction(), Ordering::Release);
            return;
        }
        if self.wake.leave() {
            // The call may not have noticed; its connection is ended all the same.
            core.drop_connection("the call was interrupted");
        }
        if self.closed.load(Ordering::Acquire) {
            core.drop_connection("the session was closed");
        }
        self.in_transaction.store(core.in_transaction(), Ordering::Release);
    }

    pub(super) fn check_open(&self) -> Result<()> {
        if self.closed.load(Ordering::Acquire) {
            return Err(Error::misuse("the session is closed"));
        }
        Ok(())
    }

    fn check_free(&self) -> Result<()> {
        if self.is_streaming() {
            return Err(Error::misuse(format!(
                "the session on {:?} is still sending rows: read them to their end or close them first, or use another \
                 session",
                self.database
            )));
        }
        Ok(())
    }
}

impl Drop for SharedSession {
    fn drop(&mut self) {
        // A statement or rows may have kept it until now.
        self.close();
    }
}

/// Quotes a name as an SQL identifier.
pub(crate) fn quoted(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(crate) mod tests;
