//! Shares a session between threads. Calls are serialized, and closing the session wakes all waiting callers.

mod calls;
mod changes;
mod leases;
mod managed;
mod origin;
mod reuse;
mod settings;
mod spare;
mod streaming;

use std::any::Any;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use dqlitepy_common::sql::quoted_identifier;
use parking_lot::{Mutex, ReentrantMutex};

use crate::client::{Client, Conn, Connector, ReadIndex, WakeSlot};
use crate::db::handles::feed::Feed;
use crate::db::handles::first_parts::FirstParts;
use crate::db::handles::numbered::NumberedCalls;
use crate::db::lease::Keeper;
use crate::db::session::foreign_keys::ForeignKeyMode;
use crate::db::session::local_reads::Reads;
use crate::db::session::pipelined::pipelining_of_environment;
use crate::db::session::replay::replay_of_environment;
use crate::db::session::reset::{self, StateReport};
use crate::db::session::spare::GivenRowid;
use crate::db::session::template::Template;
use crate::db::session::unseen::Unseen;
use crate::db::session::{Changes, Session};
use crate::error::{Error, Kind, Result};
use crate::limits::{self, Timeout};
use crate::metrics::Metrics;

pub(crate) use changes::Subscription;
pub(super) use origin::Origin;

const BUSY_IS_SET: u64 = u64::MAX;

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

/// A thread-safe session on one database. A session handle of the C API refers to one.
pub(crate) struct SharedSession {
    database: String,
    core: Mutex<Session>,
    connector: Arc<Connector>,
    /// Is shared by the leases that were opened through this session.
    keeper: Mutex<Weak<Keeper>>,
    /// Is closed with the node's handle, if the session has one. Leases outlive `wake`.
    node_calls: Arc<WakeSlot>,
    /// Locked first by each call, and by `run_transaction` across all its calls.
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
    pub(super) first_parts: FirstParts,
    /// The connection for which the leader holds a state of all databases.
    pub(in crate::db) hold: Mutex<Option<Box<Conn>>>,
    /// A copy of the transaction state of `core`, readable without its lock.
    in_transaction: AtomicBool,
    /// A copy of the settings of `core`, readable without its lock. Spare sessions share the value until one of them changes a
    /// setting.
    template: Mutex<Arc<Template>>,
    /// A copy of the last rowid of `core`. In a spare, this is the lender's rowid, which `core` gets at each call.
    rowid: Mutex<GivenRowid>,
    /// The spare that has borrowed the connections of `core`.
    borrower: Mutex<Option<Weak<Self>>>,
    /// In a spare, the session that the spare belongs to.
    lender: OnceLock<Weak<Self>>,
    /// Is shared with the replay of `core`, because a read of the version does not wait for a running call.
    has_read_version: Arc<AtomicBool>,
    /// Is shared with `core`, because a queue cancels requests during a call.
    pub(crate) unseen: Arc<Unseen>,
    closed: AtomicBool,
    /// Is set by `reuse_connections`, and says whether the connections outlast the session.
    passes_on: Mutex<Option<bool>>,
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
    pub(crate) numbered: NumberedCalls,
    /// Whether the last managed transaction may run again if it was lost.
    may_repeat: AtomicBool,
    /// An object of `open` that is dropped when the session is closed.
    companion: Mutex<Option<Box<dyn Any + Send>>>,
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
            unseen: Arc::clone(&core.unseen),
            template: Mutex::new(Arc::new(Template::of(&core))),
            rowid: Mutex::new(core.rowid_for_spare()),
            borrower: Mutex::default(),
            lender: OnceLock::new(),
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
            first_parts: FirstParts::default(),
            hold: Mutex::default(),
            in_transaction: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            passes_on: Mutex::default(),
            defers_prepare: AtomicBool::new(false),
            foreign_keys: Mutex::default(),
            reads,
            local,
            remote,
            statements: AtomicUsize::new(0),
            last_error: Mutex::new(None),
            interrupts: AtomicU64::new(0),
            numbered: NumberedCalls::default(),
            may_repeat: AtomicBool::new(false),
            companion: Mutex::default(),
        })
    }

    /// Interrupts running calls and closes the connection, which rolls back an open transaction.
    pub(crate) fn close(&self) {
        self.give_back();
        self.closed.store(true, Ordering::Release);
        self.pass_connections_on();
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
        // Drop the companion without the lock, because that may take long.
        let _companion = self.companion.lock().take();
    }

    pub(crate) fn set_companion(&mut self, companion: impl Any + Send) {
        *self.companion.get_mut() = Some(Box::new(companion));
    }

    /// Returns None unless the session has a companion of this type.
    pub(crate) fn with_companion<C: Any, T>(&self, look: impl FnOnce(&C) -> T) -> Result<Option<T>> {
        self.check_open()?;
        let companion = self.companion.lock();
        Ok(companion.as_deref().and_then(|it| it.downcast_ref()).map(look))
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

    pub(crate) fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Creates a client of the session's cluster, with the session's certificate.
    pub(crate) fn client(&self) -> Client {
        Client::with(self.connector.counted_apart())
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

    pub(crate) fn offer_lock(&self) -> Result<()> {
        self.call_sql("", Session::offer_lock)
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
        self.run(&format!("SAVEPOINT {}", quoted_identifier(name)))
    }

    pub(crate) fn release(&self, name: &str) -> Result<()> {
        self.run(&format!("RELEASE {}", quoted_identifier(name)))
    }

    pub(crate) fn rollback_to(&self, name: &str) -> Result<()> {
        self.run(&format!("ROLLBACK TO {}", quoted_identifier(name)))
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

    /// Ends the transaction by closing its connection, after waiting for another thread's call without a deadline.
    pub(in crate::db) fn abandon_transaction(&self) -> Result<()> {
        let feed = self.feed.lock().clone();
        if let Some(feed) = feed {
            self.drop_rows_for_rollback(&feed);
        }
        let mut core = self.core.lock();
        core.drop_connection("its rollback has failed");
        let confirmed = core.roll_back_managed(self.deadline());
        self.in_transaction.store(core.in_transaction(), Ordering::Release);
        confirmed
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub(crate) fn wake(&self) -> &WakeSlot {
        &self.wake
    }

    pub(super) fn check_open(&self) -> Result<()> {
        if self.closed.load(Ordering::Acquire) {
            return Err(Error::misuse("the session is closed"));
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

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
pub(crate) mod tests;
