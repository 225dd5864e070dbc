//! Holds the page cache and the idle sessions of a database. All of this process's connections to the database share them.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use dqlitepy_session_rules::snapshot::{self, Shared};
use parking_lot::{FairMutex, Mutex};

use super::access::Access;
use super::guessed_locks::GuessedLocks;
use super::handover::Handover;
use super::openers::Openers;
use super::rehearsal::Rehearsal;
use crate::db::polled_interrupts::wait_in_steps;
use crate::db::{PagedSession, Reads, SharedSession, Wait};
use crate::error::{Error, Result};
use crate::fork::PerProcess;
use crate::limits::{self, Timeout};
use crate::node::OpenRead;
use crate::page_cache::Cache;
use crate::pages::Fence;
use crate::settings::Settings;

/// The maximum number of databases that stay open after their last connection has closed. This keeps the cache warm for web
/// frameworks that connect once per request.
const MOST_UNUSED: usize = 8;

/// The open databases of this process, with the most recently opened one last.
static OPEN: PerProcess<Mutex<Vec<Arc<Database>>>> = PerProcess::new();

/// The maximum number of idle sessions of a process. Each takes a descriptor here and one of the leader's connections.
const MOST_IDLE: usize = 32;

/// The idle sessions of this process, the oldest first. Each has the address of its `Database`, which removes them when it ends.
static IDLE: PerProcess<Mutex<VecDeque<(usize, Session)>>> = PerProcess::new();

/// A schema's `Cookie::identity`, and its rehearsal if one could be made.
type Rehearsed = (Option<(u32, u32)>, Option<Rehearsal>);

pub(super) type Snapshot = snapshot::Snapshot<Database>;

pub(super) struct Database {
    settings: Settings,
    /// The fences of named leases among the settings.
    pub(super) leases: Option<String>,
    access: Arc<Access>,
    reads: Arc<Reads>,
    timeout: Timeout,
    has_looked_for_older: AtomicBool,
    /// Held by the thread that waits in the leader's queue (see `one_by_one`).
    asking: FairMutex<()>,
    /// The number of connections with an open write transaction.
    pub(super) writers: AtomicUsize,
    pub(super) cache: Mutex<Cache>,
    pub(super) openers: Mutex<Openers>,
    pub(super) guessed_locks: GuessedLocks<Session>,
    pub(super) rehearsal: Mutex<Rehearsed>,
}

/// A session, paired with the value of `Access::changes` at the session's creation. That counter grows whenever this process
/// changes how it reaches the cluster, which makes the session outdated.
pub(super) struct Session(Box<PagedSession>, u64);

impl Deref for Session {
    type Target = PagedSession;

    fn deref(&self) -> &PagedSession {
        &self.0
    }
}

impl DerefMut for Session {
    fn deref_mut(&mut self) -> &mut PagedSession {
        &mut self.0
    }
}

impl Database {
    pub(super) fn open(settings: Settings) -> Result<Arc<Self>> {
        let mut open = OPEN.get().lock();
        let database = match open.iter().position(|known| known.settings == settings) {
            Some(at) => open.remove(at),
            None => Arc::new(Self::new(settings)?),
        };
        let is_unused = |known: &Arc<Self>| Arc::strong_count(known) == 1;
        let shares_access = |known: &Arc<Self>| Arc::ptr_eq(&known.access, &database.access) && !is_unused(known);
        let keeps_cluster = database.access.keeps_cluster(database.settings.keeps_cluster);
        // The connector outlives the connections. If none is open, the new one may use a new cluster at the same addresses.
        if database.settings.cluster.dir().is_none()
            && !keeps_cluster
            && is_unused(&database)
            && !open.iter().any(shares_access)
            && let Ok(connector) = database.access.connector(Instant::now())
        {
            connector.set_bound(false);
        }
        let unused = open.iter().filter(|known| is_unused(known)).count();
        let surplus = (unused + 1).saturating_sub(MOST_UNUSED);
        open.extract_if(.., |known| is_unused(known))
            .take(surplus)
            .for_each(drop);
        open.push(Arc::clone(&database));
        Ok(database)
    }

    pub(super) fn is_any_used() -> bool {
        OPEN.get().lock().iter().any(|known| Arc::strong_count(known) > 1)
    }

    fn new(settings: Settings) -> Result<Self> {
        let (reads, timeout) = (Reads::default(), Timeout::new(&limits::NODE_CALL));
        reads.set(settings.read_mode, false);
        timeout.set(settings.timeout_ms);
        Ok(Self {
            access: Access::of(&settings.cluster)?,
            leases: Fence::of_named_leases(&settings.fences),
            settings,
            reads: Arc::new(reads),
            timeout,
            has_looked_for_older: AtomicBool::new(false),
            asking: FairMutex::new(()),
            writers: AtomicUsize::new(0),
            cache: Mutex::default(),
            openers: Mutex::default(),
            guessed_locks: GuessedLocks::default(),
            rehearsal: Mutex::default(),
        })
    }

    pub(super) fn name(&self) -> &str {
        &self.settings.database
    }

    /// Opens a session that runs SQL on the leader, through this database's node and with its certificate.
    pub(super) fn open_sql_session(&self) -> Result<SharedSession> {
        let connector = self.access.connector(self.deadline())?;
        SharedSession::open_for_extension(self.name(), connector, self.timeout.clone())
    }

    /// Returns why the database must not be used if it is still empty.
    pub(super) fn doubt(&self) -> Option<String> {
        let is_reserved = || dqlitepy_common::reserved::refusal(self.name());
        let doubt = self.settings.local_file.as_ref().or(self.settings.doubt.as_ref());
        doubt.cloned().or_else(is_reserved)
    }

    pub(super) fn begin_read(&self) -> Result<OpenRead> {
        self.access.begin_read(|| self.deadline())
    }

    pub(super) fn handover(&self) -> Option<&Arc<Handover>> {
        self.access.handover()
    }

    pub(super) fn explain(&self, error: Error) -> Error {
        self.access.explain(error).at(format!("database {}", self.name()))
    }

    /// Calls `lock` with the rest of `wait`. On a follower's host, first waits until no other thread asks for the write lock.
    ///
    /// The writers then share a few busy connections. TCP shrinks the window of an idle one, and needs another round trip for
    /// more than three pages. The leader counts the time here towards the place in its queue.
    pub(super) fn one_by_one<T>(&self, wait: Wait, lock: impl FnOnce(Wait) -> Result<T>) -> Result<T> {
        let began = Instant::now();
        if !self.access.connector(began).is_ok_and(|it| it.is_beside_follower()) {
            return lock(wait);
        }
        let _turn = wait_in_steps(began + wait.more, |step| self.asking.try_lock_until(step))?;
        let waited = began.elapsed();
        lock(Wait {
            so_far: wait.so_far + waited,
            more: wait.more.saturating_sub(waited),
        })
    }

    fn take_idle(&self) -> Option<Session> {
        let mut idle = IDLE.get().lock();
        let at = idle
            .iter()
            .rposition(|(owner, _)| *owner == std::ptr::from_ref(self).addr())?;
        idle.remove(at).map(|(_, session)| session)
    }

    /// Returns true on the first call only. The caller then warns if a member runs older software, so each database gets at most
    /// one such warning.
    pub(super) fn should_look_for_older_members(&self) -> bool {
        !self.has_looked_for_older.swap(true, Ordering::Relaxed)
    }
}

impl Shared for Database {
    type Transport = crate::db::Session;
    type Session = Session;

    fn cache(&self) -> impl DerefMut<Target = Cache> {
        self.cache.lock()
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.timeout.get()
    }

    fn take_session(&self, deadline: Instant) -> Result<Session> {
        while let Some(session) = self.take_idle() {
            if session.1 == self.access.changes() {
                return Ok(session);
            }
        }
        let route = self.access.changes();
        let mut session = PagedSession::new(self.access.connector(deadline)?, self.name(), &self.reads)?;
        session.fences.clone_from(&self.settings.fences);
        session.leases.clone_from(&self.leases);
        Ok(Session(Box::new(session), route))
    }

    fn renew(&self, session: &mut Session) -> Result<()> {
        if self.access.has_ended(session.1) {
            *session = self.take_session(self.deadline())?;
        }
        Ok(())
    }

    fn keep_session(&self, session: Session) {
        // Bind the connector here. Usually the search for the leader does that, but a reused session has needed no search.
        session.connector().set_bound(true);
        let mut idle = IDLE.get().lock();
        idle.push_back((std::ptr::from_ref(self).addr(), session));
        let oldest = (idle.len() > MOST_IDLE).then(|| idle.pop_front());
        // Other threads need not wait while the connection closes.
        drop(idle);
        drop(oldest);
    }

    fn writes_elsewhere(&self) -> bool {
        let is_written = |other: &Arc<Self>| other.name() != self.name() && other.writers.load(Ordering::Relaxed) > 0;
        OPEN.get().lock().iter().any(is_written)
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        while self.take_idle().is_some() {}
    }
}
