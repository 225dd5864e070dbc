//! Runs SQL on a database, through the leader or this node's replica.
//!
//! The modules are layered in the order that tests/architecture.rs has. This file defines `Database`, which serves the SQL
//! calls made directly on a node handle.

mod backup;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod group_commit;
mod handles;
mod lease;
mod name;
mod outdated_indexes;
pub(crate) mod polled_interrupts;
mod reindex;
mod repeat;
mod session;
mod shared_state;
mod sql;
#[cfg(test)]
pub(crate) mod tests;
mod transport;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::client::{Connector, WakeSlot, interrupted};
use crate::db::group_commit::{Assignment, Group};
use crate::db::handles::bound_statement::exec_inside;
use crate::db::session::Sink;
use crate::db::session::variants::is_unannounced_write;
use crate::db::sql::{Kind as Sql, Statement};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::log;
use crate::metrics::Count;
use crate::render::{JsonArray, Pickle};

pub(crate) use crate::db::handles::bound_statement::BoundStatement;
pub(crate) use crate::db::handles::prepared_statement::PreparedStatement;
pub(crate) use crate::db::handles::request::{Action, Answer, Manner, Wanted};
pub(crate) use crate::db::handles::rows::{Next, ResultRows};
pub(crate) use crate::db::handles::session::{Mode, SharedSession, Subscription};
pub(crate) use crate::db::handles::watch::{Until, Watcher};
pub(crate) use crate::db::lease::{Home as LeaseHome, Lease};
pub(crate) use crate::db::outdated_indexes::OutdatedIndexes;
pub(crate) use crate::db::session::columns::Column;
pub(crate) use crate::db::session::failure::without_rows;
pub(crate) use crate::db::session::foreign_keys::ForeignKeyMode;
pub(crate) use crate::db::session::local_reads::{ReadMode, Reads};
pub(crate) use crate::db::session::replay::replay_of_environment;
pub(crate) use crate::db::session::unseen::{Ticket, leaves_open};
pub(crate) use crate::db::session::worker::pool::{allow_attempts, end_attempts};
pub(crate) use crate::db::session::worker::report::report_worker_reads;
pub(crate) use crate::db::session::{Changes, Session};
pub(crate) use crate::db::sql::value::{check_no_parameters, check_size};
pub(crate) use crate::db::sql::{statements, words};
pub(crate) use crate::db::transport::PagedSession;
use crate::wire::Rows;
pub(crate) use backup::{Restore, Snapshot, older_member};
pub(crate) use dqlitepy_session_rules::paged::Wait;
pub(crate) use name::check_name;

pub(crate) use crate::statements::restriction::Restriction;
pub(crate) use crate::wire::Value;

/// SQLite's code for a text with several statements where one is expected.
const SQLITE_ERROR: i32 = 1;

const NOT_AUTHORIZED: i32 = 23;

/// A database opened through a node handle. Threads share its main session under a mutex. If that session is busy and not in a
/// transaction, a read may use an extra connection (a spare session) instead.
pub(crate) struct Database {
    name: String,
    connector: Arc<Connector>,
    wake: Arc<WakeSlot>,
    session: Mutex<Session>,
    group: Group,
    /// Whether reads must use the main session: other connections see neither its open transaction, nor wait for its write of
    /// unknown outcome.
    private: AtomicBool,
    tainted: AtomicBool,
    /// Whether the log has said that `exec` discards rows.
    has_warned: AtomicBool,
    spares: Mutex<Vec<Session>>,
    reads: Arc<Reads>,
}

impl Database {
    /// Opens the database on the leader, and creates it if necessary. A write waits up to `busy` for another
    /// transaction.
    pub(crate) fn open(
        name: &str,
        connector: Arc<Connector>,
        wake: Arc<WakeSlot>,
        reads: &Arc<Reads>,
        busy: Duration,
        deadline: Instant,
    ) -> Result<Self> {
        let mut session = Session::new(Arc::clone(&connector), name.to_owned(), wake.child()?);
        session.settings.busy = session::settings::Busy::OfNode(busy);
        // dqlitepy's connections share their foreign keys with this session.
        session.settings.foreign_keys.mode = ForeignKeyMode::Fixed;
        session.reads = Arc::clone(reads);
        session.settings.pipelines_commits = session::pipelined::pipelining_of_environment()?;
        endable(&mut session, |session| session.open(deadline))?;
        Ok(Self {
            name: name.to_owned(),
            connector,
            wake,
            session: Mutex::new(session),
            group: Group::default(),
            private: AtomicBool::new(false),
            tainted: AtomicBool::new(false),
            has_warned: AtomicBool::new(false),
            spares: Mutex::new(Vec::new()),
            reads: Arc::clone(reads),
        })
    }

    pub(crate) fn with_replay(mut self, limit: u64) -> Self {
        self.session.get_mut().replay.set_limit(limit);
        self
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns true if the main session has no transaction, settings or temporary objects that a new one would lack.
    pub(crate) fn is_stateless(&self) -> bool {
        self.session.try_lock().is_some_and(|session| {
            !session.in_transaction() && !session.is_tainted() && !session.settings.foreign_keys.keep_rows()
        })
    }

    /// Runs all statements of `sql`. Returns the rowid and row count of the last INSERT, UPDATE or DELETE.
    pub(crate) fn exec(&self, sql: &str, deadline: Instant) -> Result<Changes> {
        refuse_placeholders(sql)?;
        let interrupts = self.wake.interrupts();
        // Not past those who wait already.
        if !self.group.waits()
            && let Some(mut session) = self.session.try_lock()
        {
            return self.exec_on(&mut session, sql, deadline);
        }
        if group_commit::groups(sql) {
            return self.exec_with_others(sql, interrupts, deadline);
        }
        self.exec_on(&mut *self.lock(interrupts, deadline)?, sql, deadline)
    }

    /// Runs `sql` for all sets of values or for none, inside the open transaction. Returns the number of changed rows.
    pub(crate) fn exec_batch(&self, sql: &str, sets: &[&[Value<'_>]], deadline: Instant) -> Result<i64> {
        let mut session = self.lock(self.wake.interrupts(), deadline)?;
        let count = endable(&mut session, |session| exec_inside(session, sql, sets, deadline));
        self.private.store(is_private(&session), Ordering::Release);
        count
    }

    /// Queues a statement so that it runs in one transaction with the statements of other waiting threads (a group commit). Used
    /// when another thread is using the session or waiting for it.
    fn exec_with_others(&self, sql: &str, interrupts: u64, deadline: Instant) -> Result<Changes> {
        let ticket = self.group.join(sql);
        match self.group.wait(&ticket, deadline) {
            Some(Assignment::Done(result)) => result.inspect_err(|error| {
                // The thread that has run the statement may not have set this yet.
                self.private.fetch_or(error.kind() == Kind::Unknown, Ordering::Release);
            }),
            Some(Assignment::Lead) => {
                let locked = self.lock(interrupts, deadline);
                let mut session = locked.inspect_err(|_| self.group.resign(&ticket))?;
                let taken = self.group.take(&ticket, deadline);
                let sqls: Vec<&str> = taken.iter().map(|ticket| &*ticket.sql).collect();
                let results = endable(&mut session, |session| Ok(group_commit::run(session, &sqls, deadline)));
                self.private.store(is_private(&session), Ordering::Release);
                // Waking the others takes as long as their statements, so the next group begins meanwhile.
                drop(session);
                let results = results.unwrap_or_else(|error| vec![Err(error); taken.len()]);
                group_commit::deliver(&taken, results, &ticket)
            }
            None => Err(self.too_busy()),
        }
    }

    fn exec_on(&self, session: &mut Session, sql: &str, deadline: Instant) -> Result<Changes> {
        self.wake.check()?;
        let mut discards_rows = false;
        let changes = endable(session, |session| {
            session.exec_all(sql, deadline, |session, statement| {
                discards_rows |= statement.rows && statement.kind != Sql::Pragma;
                self.note(session, statement);
            })
        });
        if discards_rows && changes.is_ok() && !self.has_warned.swap(true, Ordering::Relaxed) {
            log::warn(format_args!(
                "dqlitepy_node_exec has discarded the rows of a statement on the database {:?}; this is logged once. A cursor of \
                 the package dqlitepy returns rows only if the text begins with SELECT or PRAGMA: use Node.query or \
                 libdqlitepy.connect for WITH and RETURNING",
                self.name
            ));
        }
        self.private.store(is_private(session), Ordering::Release);
        changes
    }

    /// Runs the single statement in `sql`, and returns its rows as a JSON array of objects. An empty text returns `[]`.
    pub(crate) fn query(&self, sql: &str, deadline: Instant) -> Result<Vec<u8>> {
        self.query_into(JsonArray::new(), sql, deadline)
    }

    /// Like `query`, with JSON that every parser reads exactly.
    pub(crate) fn query_exact(&self, sql: &str, deadline: Instant) -> Result<Vec<u8>> {
        self.query_into(JsonArray::exact(), sql, deadline)
    }

    /// Like `query`, with a pickle in place of JSON.
    pub(crate) fn query_pickle(&self, sql: &str, deadline: Instant) -> Result<Vec<u8>> {
        let mut pickle = Pickle::of_dictionaries();
        let mut take = |rows: &mut Rows<'_>| {
            garbled(pickle.add_part(rows)).and_then(|()| pickle.is_whole().then_some(()).ok_or_else(no_room))
        };
        self.fetch_only(sql, &mut take, deadline)?;
        self.connector.metrics().add(Count::RowsRead, pickle.row_count());
        pickle.finish().ok_or_else(|| without_rows(may_change(sql), no_room()))
    }

    fn query_into(&self, mut json: JsonArray, sql: &str, deadline: Instant) -> Result<Vec<u8>> {
        let mut take = |rows: &mut Rows<'_>| match json.can_take(rows) {
            true => garbled(json.part(rows)).and_then(|()| json.is_whole().then_some(()).ok_or_else(no_room)),
            false => Err(no_room()),
        };
        self.fetch_only(sql, &mut take, deadline)?;
        self.connector.metrics().add(Count::RowsRead, json.row_count());
        json.finish().ok_or_else(|| without_rows(may_change(sql), no_room()))
    }

    /// Passes the rows of the only statement in `sql` to `sink`.
    fn fetch_only(&self, sql: &str, sink: Sink<'_>, deadline: Instant) -> Result<()> {
        refuse_placeholders(sql)?;
        let mut all = statements(sql);
        let Some(statement) = all.next() else { return Ok(()) };
        if all.next().is_some() {
            return Err(Error::sql(
                SQLITE_ERROR,
                "a query is one statement, and this text holds more: use exec for scripts",
            ));
        }
        self.fetch(&statement, sink, deadline)
    }

    fn fetch(&self, statement: &Statement<'_>, sink: Sink<'_>, deadline: Instant) -> Result<()> {
        let interrupts = self.wake.interrupts();
        if let Some(mut session) = self.session.try_lock() {
            return self.fetch_on(&mut session, statement, sink, deadline);
        }
        if statement.spare && !self.private.load(Ordering::Acquire) && !self.tainted.load(Ordering::Acquire) {
            let mut has_rows = false;
            let mut take = |rows: &mut Rows<'_>| {
                has_rows = true;
                sink(rows)
            };
            let fetched = self.fetch_beside(statement, &mut take, deadline);
            let needs_main = |error: &Error| is_own_to_connection(error) || is_unannounced_write(error);
            if has_rows || !fetched.as_ref().is_err_and(needs_main) {
                return fetched;
            }
        }
        let mut session = self.lock(interrupts, deadline)?;
        self.fetch_on(&mut session, statement, sink, deadline)
    }

    /// Runs a read on an extra connection while the main session is busy.
    fn fetch_beside(&self, statement: &Statement<'_>, sink: Sink<'_>, deadline: Instant) -> Result<()> {
        let kept = self.spares.lock().pop();
        let mut spare = match kept {
            Some(spare) => spare,
            None => Session::spare(
                Arc::clone(&self.connector),
                self.name.clone(),
                self.wake.child()?,
                &self.reads,
            ),
        };
        let fetched = endable(&mut spare, |spare| spare.query(statement, sink, deadline));
        let mut spares = self.spares.lock();
        if spares.len() < limits::SPARES {
            spares.push(spare);
        }
        fetched
    }

    fn fetch_on(
        &self,
        session: &mut Session,
        statement: &Statement<'_>,
        sink: Sink<'_>,
        deadline: Instant,
    ) -> Result<()> {
        let fetched = endable(session, |session| session.query(statement, sink, deadline));
        self.note(session, statement);
        fetched
    }

    /// Copies the session's transaction and connection state into atomic flags after a statement, so that other threads can read
    /// them without the lock.
    fn note(&self, session: &Session, statement: &Statement<'_>) {
        self.private.store(is_private(session), Ordering::Release);
        if statement.taints_session() {
            self.tainted.store(true, Ordering::Release);
        }
    }

    /// Locks the main session. Fails if the caller's operation has been interrupted. To detect that, the caller reads
    /// `WakeSlot::interrupts` when its operation begins, and passes the value as `interrupts`.
    fn lock(&self, interrupts: u64, deadline: Instant) -> Result<MutexGuard<'_, Session>> {
        let session = self.session.try_lock_until(deadline).ok_or_else(|| self.too_busy())?;
        self.wake.check()?;
        if self.wake.interrupts() != interrupts {
            return Err(interrupted());
        }
        Ok(session)
    }

    fn too_busy(&self) -> Error {
        Error::new(
            Kind::Timeout,
            format!(
                "other threads kept the database {:?} of this handle busy until the deadline",
                self.name
            ),
        )
    }
}

fn is_private(session: &Session) -> bool {
    session.in_transaction() || session.has_undecided_write()
}

/// Fails if `sql` has a placeholder, which SQLite would take for NULL. The whole text is checked first, because the value that
/// belongs there may have been pasted into an earlier statement.
fn refuse_placeholders(sql: &str) -> Result<()> {
    sql::first_placeholder(sql).map_or(Ok(()), |placeholder| {
        Err(Error::invalid(format!(
            "the SQL has the placeholder {placeholder:.40}, but this call takes no parameters; nothing was changed. The package \
             dqlitepy pastes parameters into the SQL, and leaves a placeholder if a value contains '?'. Bind them with \
             libdqlitepy.connect or dqlitepy_session_prepare"
        )))
    })
}

/// Runs `call` so that another thread can interrupt it. After an interrupt the connection is closed, even if `call` succeeded.
fn endable<T>(session: &mut Session, call: impl FnOnce(&mut Session) -> Result<T>) -> Result<T> {
    session.wake().enter()?;
    let done = call(session);
    if session.wake().leave() {
        session.drop_connection("the call was interrupted");
    }
    done
}

/// Returns true if `error` means that a statement must run on the main connection. The extra connections for concurrent reads
/// refuse a statement if its result depends on the connection. This function also checks the error message, because SQLite has no
/// distinct error code for a denied function.
fn is_own_to_connection(error: &Error) -> bool {
    error.sqlite_code() == NOT_AUTHORIZED || error.message().starts_with("not authorized to use function")
}

/// Returns true if any statement in `sql` may change the database.
pub(crate) fn may_change(sql: &str) -> bool {
    statements(sql).any(|statement| session::failure::may_change(&statement))
}

fn no_room() -> Error {
    Error::new(
        Kind::NoMemory,
        "no memory for the text of the result; read its rows one by one (dqlitepy_session_query), or ask for less",
    )
}

fn garbled(part: std::result::Result<(), crate::wire::Malformed>) -> Result<()> {
    part.map_err(|fault| Error::internal(format!("the rows make no sense: {fault}")))
}
