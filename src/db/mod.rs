//! Runs SQL on a database through the leader or the local copy.
//!
//! `backup` uses `handles`, which uses `session`, which uses `sql`. This file has the database of a node handle.

mod backup;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod group_commit;
mod handles;
mod like_indexes;
mod name;
mod paged;
mod session;
mod sql;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};

use crate::client::{Connector, WakeSlot, interrupted};
use crate::db::group_commit::{Assignment, Group};
use crate::db::session::{Session, Sink};
use crate::db::sql::Statement;
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::metrics::Count;
use crate::render::JsonArray;

pub(crate) use crate::db::handles::bound_statement::BoundStatement;
pub(crate) use crate::db::handles::prepared_statement::PreparedStatement;
pub(crate) use crate::db::handles::rows::{Next, ResultRows};
pub(crate) use crate::db::handles::session::{Mode, SharedSession, Subscription};
pub(crate) use crate::db::like_indexes::LikeIndexes;
pub(crate) use crate::db::paged::{PagedSession, Source, Wait};
pub(crate) use crate::db::session::Changes;
pub(crate) use crate::db::session::failure::without_rows;
pub(crate) use crate::db::session::local_reads::{ReadMode, Reads};
pub(crate) use crate::db::sql::statements;
pub(crate) use crate::db::sql::value::check_size;
use crate::wire::Rows;
pub(crate) use backup::{Restore, Snapshot};
pub(crate) use name::check_name;

pub(crate) use crate::wire::Value;

/// What SQLite says when a text that has to be one statement holds more.
const SQLITE_ERROR: i32 = 1;

const NOT_AUTHORIZED: i32 = 23;

/// One database of one handle. Calls of several threads queue on its session; while that is busy outside a
/// transaction, a plain read may take a spare one.
pub(crate) struct Database {
    name: String,
    connector: Arc<Connector>,
    wake: Arc<WakeSlot>,
    session: Mutex<Session>,
    group: Group,
    /// The session's connection shows what another one would not: an open transaction, temporary objects, settings.
    private: AtomicBool,
    tainted: AtomicBool,
    spares: Mutex<Vec<Session>>,
    reads: Arc<Reads>,
}

impl Database {
    /// Opens (and creates, where it does not exist) the database on the leader. A write waits `busy` for the transaction
    /// of another one.
    pub(crate) fn open(
        name: &str,
        connector: Arc<Connector>,
        wake: Arc<WakeSlot>,
        reads: &Arc<Reads>,
        busy: Duration,
        deadline: Instant,
    ) -> Result<Self> {
        let mut session = Session::new(Arc::clone(&connector), name.to_owned(), wake.child()?);
        session.busy = session::settings::Busy::OfNode(busy);
        session.set_reads(reads);
        endable(&mut session, |session| session.open(deadline))?;
        Ok(Self {
            name: name.to_owned(),
            connector,
            wake,
            session: Mutex::new(session),
            group: Group::default(),
            private: AtomicBool::new(false),
            tainted: AtomicBool::new(false),
            spares: Mutex::new(Vec::new()),
            reads: Arc::clone(reads),
        })
    }

    /// Runs all statements of `sql` and reports what the last one of them that changes rows changed.
    pub(crate) fn exec(&self, sql: &str, deadline: Instant) -> Result<Changes> {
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

    /// For a statement that found the session busy: it is committed with the others that did.
    fn exec_with_others(&self, sql: &str, interrupts: u64, deadline: Instant) -> Result<Changes> {
        let ticket = self.group.join(sql);
        match self.group.wait(&ticket, deadline) {
            Some(Assignment::Done(result)) => result,
            Some(Assignment::Lead) => {
                let locked = self.lock(interrupts, deadline);
                let mut session = locked.inspect_err(|_| self.group.resign(&ticket))?;
                let taken = self.group.take(&ticket, deadline);
                let changes = endable(&mut session, |session| {
                    group_commit::serve(session, &taken, &ticket, deadline)
                });
                self.private.store(session.in_transaction(), Ordering::Release);
                changes
            }
            None => Err(self.too_busy()),
        }
    }

    fn exec_on(&self, session: &mut Session, sql: &str, deadline: Instant) -> Result<Changes> {
        self.wake.check()?;
        let changes = endable(session, |session| {
            session.exec_all(sql, deadline, |session, statement| self.note(session, statement))
        });
        self.private.store(session.in_transaction(), Ordering::Release);
        changes
    }

    /// The rows of the one statement in `sql` as a JSON array of objects; of none: `[]`.
    pub(crate) fn query(&self, sql: &str, deadline: Instant) -> Result<Vec<u8>> {
        let mut json = JsonArray::new();
        let mut all = statements(sql);
        if let Some(statement) = all.next() {
            if all.next().is_some() {
                return Err(Error::sql(
                    SQLITE_ERROR,
                    "a query is one statement, and this text holds more: use exec for scripts",
                ));
            }
            let mut take = |rows: &mut Rows<'_>| match json.can_take(rows) {
                true => garbled(json.part(rows)).and_then(|()| json.is_whole().then_some(()).ok_or_else(no_room)),
                false => Err(no_room()),
            };
            self.fetch(&statement, &mut take, deadline)?;
        }
        self.connector.metrics().add(Count::RowsRead, json.row_count());
        json.finish().ok_or_else(|| without_rows(may_change(sql), no_room()))
    }

    fn fetch(&self, statement: &Statement<'_>, sink: Sink<'_>, deadline: Instant) -> Result<()> {
        let interrupts = self.wake.interrupts();
        if let Some(mut session) = self.session.try_lock() {
            return self.fetch_on(&mut session, statement, sink, deadline);
        }
        if statement.spare && !self.private.load(Ordering::Acquire) && !self.tainted.load(Ordering::Acquire) {
            let fetched = self.fetch_beside(statement, sink, deadline);
            if !fetched.as_ref().is_err_and(is_own_to_connection) {
                return fetched;
            }
        }
        let mut session = self.lock(interrupts, deadline)?;
        self.fetch_on(&mut session, statement, sink, deadline)
    }

    /// On a spare session, while the handle's own is busy.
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

    /// Keeps what other threads have to know of the session without its lock.
    fn note(&self, session: &Session, statement: &Statement<'_>) {
        self.private.store(session.in_transaction(), Ordering::Release);
        if statement.taints_session() {
            self.tainted.store(true, Ordering::Release);
        }
    }

    /// For a call that began when so many interrupts had been made.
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

/// Makes a call that another thread may interrupt. The call may not have noticed; its connection is ended all the same.
fn endable<T>(session: &mut Session, call: impl FnOnce(&mut Session) -> Result<T>) -> Result<T> {
    session.wake().enter()?;
    let done = call(session);
    if session.wake().leave() {
        session.drop_connection("the call was interrupted by another thread");
    }
    done
}

/// How a spare connection refuses a statement that depends on the handle's own one: SQLite gives a code for tables only.
fn is_own_to_connection(error: &Error) -> bool {
    error.sqlite_code() == NOT_AUTHORIZED || error.message().starts_with("not authorized to use function")
}

/// Whether a text may change the database.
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
