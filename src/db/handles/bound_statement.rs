//! Holds a copy of a statement and its values, so that it can run later on another thread.

use std::sync::Arc;
use std::time::Instant;

use dqlitepy_session_rules::policy::Tries;

use crate::client::WakeSlot;
use crate::db::handles::batch::{Batch, Set};
use crate::db::handles::rows::{ResultRows, start, try_at_once};
use crate::db::handles::session::SharedSession;
use crate::db::session::bulk::{self, Sets};
use crate::db::session::connection::statements::numbers;
use crate::db::session::{Changes, Keep, Session};
use crate::db::sql::order::check_sequence;
use crate::db::sql::value::check_count;
use crate::db::sql::value::{Owned, check_total};
use crate::db::sql::{Kind as Sql, OwnedStatement, Statement, statements};
use crate::error::{Error, Kind, Result};
use crate::memory;
use crate::metrics::Count;
use crate::wire::{Params, Value};

/// The statement that sets a savepoint before a batch, so that a failed batch can be undone inside the caller's transaction.
const SAVEPOINT: &str = "SAVEPOINT dqlitepy_batch";
const RELEASE: &str = "RELEASE dqlitepy_batch";
const ROLLBACK_TO: &str = "ROLLBACK TO dqlitepy_batch";

/// The most bytes of a text or a request that may run on an event loop. Parsing them cannot be interrupted.
pub(super) const SHORT: usize = 8 << 10;

pub(crate) struct BoundStatement {
    session: Arc<SharedSession>,
    pub(super) sql: Arc<OwnedStatement>,
    sets: Batch,
    /// The BEGIN that runs first, unless a transaction is open.
    begin: Option<&'static str>,
}

impl BoundStatement {
    pub(super) fn new(
        session: Arc<SharedSession>,
        sql: Arc<OwnedStatement>,
        sets: impl Into<Batch>,
        begin: Option<&'static str>,
    ) -> Self {
        Self {
            session,
            sql,
            sets: sets.into(),
            begin,
        }
    }

    /// Copies the single statement in `text` and its parameter sets. The number of parameters is not checked until the statement
    /// runs.
    pub(crate) fn of_text<'a, S: Iterator<Item = Result<Value<'a>>>>(
        session: &Arc<SharedSession>,
        text: &str,
        sets: impl Iterator<Item = S>,
    ) -> Result<Self> {
        let mut all = statements(text);
        let (Some(statement), None) = (all.next(), all.next()) else {
            return Err(Error::invalid(
                "values belong to one statement, and this text holds another number of them",
            ));
        };
        if statement.controls_transaction() {
            return Err(Error::invalid(
                "a statement that begins or ends a transaction takes no values",
            ));
        }
        check_sequence(statement.text)?;
        let copy = |(at, value): (usize, Result<Value<'a>>)| Owned::copy(value?, at + 1);
        let sets = sets.map(|set| memory::collect(set.enumerate().map(copy), "values"));
        let sets = memory::collect(sets, "sets of values")?;
        let sql = Arc::new(OwnedStatement::new(&statement)?);
        Ok(Self::new(Arc::clone(session), sql, sets, None))
    }

    /// Returns the only statement of a short text, without values.
    pub(crate) fn of_short_text(session: &Arc<SharedSession>, text: &str) -> Option<Self> {
        let mut all = statements(Some(text).filter(|it| it.len() <= SHORT)?);
        let sql = OwnedStatement::new(&all.next().filter(|_| all.next().is_none())?).ok()?;
        Some(Self::new(Arc::clone(session), Arc::new(sql), Vec::new(), None))
    }

    pub(crate) fn session(&self) -> &Arc<SharedSession> {
        &self.session
    }

    pub(crate) fn begins_transaction(&self) -> bool {
        self.begin.is_some() || matches!(self.sql.get().kind, Sql::Begin | Sql::BeginReadOnly | Sql::Savepoint(_))
    }

    pub(crate) fn exec(&self) -> Result<Changes> {
        exec(&self.session, &self.sql, self.first(), self.begin)
    }

    pub(crate) fn query(&self) -> Result<ResultRows> {
        query(&self.session, &self.sql, self.first(), self.begin)
    }

    /// Returns the text if `query_at_once` may answer it.
    pub(crate) fn short_select(&self) -> Option<&str> {
        Some(self.sql.text()).filter(|it| self.sql.get().spare && self.begin.is_none() && it.len() <= SHORT)
    }

    /// Like `query`, for a `short_select`. It waits for nothing, and returns None instead of any error, or at `until`.
    pub(crate) fn query_at_once(&self, until: Instant) -> Option<ResultRows> {
        check_total(self.first(), self.sql.text()).ok()?;
        try_at_once(&self.session, &self.sql, &as_values(self.first()).ok()?, until)
    }

    /// Runs the statement once per parameter set, atomically. Returns the total number of changed rows.
    pub(crate) fn exec_batch(&self) -> Result<i64> {
        exec_batch(&self.session, &self.sql, &self.sets, self.begin)
    }

    pub(super) fn first(&self) -> &[Owned] {
        self.sets.latest().first().map_or(&[], Vec::as_slice)
    }
}

pub(crate) fn exec(
    session: &SharedSession,
    sql: &OwnedStatement,
    values: &[Owned],
    begin: Option<&str>,
) -> Result<Changes> {
    check_total(values, sql.text())?;
    let values = as_values(values)?;
    let (statement, params) = (sql.get(), Params::new(&values));
    session.call_sql(sql.text(), |core, deadline| {
        core.after_begin(begin, &statement, params, deadline, |core| {
            core.exec_with(&statement, params, deadline)
        })
    })
}

pub(crate) fn query(
    session: &Arc<SharedSession>,
    sql: &Arc<OwnedStatement>,
    values: &[Owned],
    begin: Option<&str>,
) -> Result<ResultRows> {
    check_total(values, sql.text())?;
    let values = as_values(values)?;
    start(session, Arc::clone(sql), &values, Keep::Yes, begin)
}

pub(super) fn run(
    session: &Arc<SharedSession>,
    sql: &Arc<OwnedStatement>,
    values: &[Owned],
    begin: Option<&str>,
) -> Result<ResultRows> {
    let statement = sql.get();
    if !matches!(statement.kind, Sql::Insert | Sql::Change) {
        return Ok(query(session, sql, values, begin)?.with_changes(Some(Changes::default())));
    }
    if !statement.rows {
        let changes = exec(session, sql, values, begin)?;
        return Ok(ResultRows::empty(Arc::clone(session), Some(Arc::clone(sql))).with_changes(Some(changes)));
    }
    check_total(values, sql.text())?;
    // A request that travels together with its BEGIN cannot ask for the counters.
    begin_unless_open(session, begin)?;
    let rows = start(session, Arc::clone(sql), &as_values(values)?, Keep::AndCount, None)?;
    let counters = rows.look(|part| Ok(part.counters()))?;
    Ok(rows.with_changes(counters.map(|(rowid, count)| numbers(&statement, rowid, count))))
}

/// Runs `begin` unless a transaction is open. Checks for a transaction only under the session's lock, because another thread's
/// transaction may end during the wait for that lock.
fn begin_unless_open(session: &SharedSession, begin: Option<&str>) -> Result<()> {
    let Some(begin) = begin else { return Ok(()) };
    session.call_sql(begin, |core, deadline| match core.in_transaction() {
        true => Ok(()),
        false => core.exec(&Statement::of(begin), deadline).map(drop),
    })
}

pub(super) fn as_values(values: &[Owned]) -> Result<Vec<Value<'_>>> {
    memory::collect(values.iter().map(|value| Ok(value.as_value())), "values")
}

pub(super) fn exec_batch(
    session: &SharedSession,
    sql: &OwnedStatement,
    batch: &Batch,
    begin: Option<&str>,
) -> Result<i64> {
    let statement = sql.get();
    if batch.latest().is_empty() {
        // Without sets the statement never runs, so a deferred check of its text has to happen here.
        if session.defers_prepare() && bulk::fits(&statement) {
            session.call_sql(sql.text(), |core, deadline| core.compile(&statement, deadline))?;
        }
        return begin_unless_open(session, begin).map(|()| 0);
    }
    if statement.controls_transaction() || statement.kind == Sql::Read {
        return Err(Error::misuse(
            "a batch runs statements that change rows, and this one does not",
        ));
    }
    // The stored sets were checked when they were added.
    for set in batch.latest() {
        check_total(set, sql.text())?;
    }
    session.call_sql(sql.text(), |core, deadline| {
        let (inside, mut tries) = (begin.is_some() || core.in_transaction(), Tries::default());
        loop {
            match run_batch(core, &statement, batch, begin, deadline) {
                // The transaction was the batch's own, and nothing of it was kept.
                Err(error) if !inside && error.kind() == Kind::TransactionLost => {
                    let time_left = deadline.saturating_duration_since(Instant::now());
                    if !tries.may_begin_again(time_left) || session.wake().check().is_err() {
                        return Err(core.blame_lost_lease(not_kept(&error, session.wake())));
                    }
                    core.metrics().add(Count::RepeatedWrites, 1);
                }
                done => return done,
            }
        }
    })
}

/// Runs a batch inside the open transaction of a session that has no handle, such as a node's own.
pub(in crate::db) fn exec_inside(
    core: &mut Session,
    sql: &str,
    sets: &[&[Value<'_>]],
    deadline: Instant,
) -> Result<i64> {
    let mut all = statements(sql);
    let statement = all.next().filter(|it| matches!(it.kind, Sql::Insert | Sql::Change));
    let (Some(statement), None) = (statement, all.next()) else {
        return Err(Error::invalid("a batch runs one INSERT, REPLACE, UPDATE or DELETE"));
    };
    if !core.in_transaction() {
        return Err(Error::misuse("a batch on a node's handle needs an open transaction"));
    }
    if sets.is_empty() {
        return Ok(0);
    }
    let copies = sets.iter().map(|set| {
        let copy = memory::collect(set.iter().zip(1..).map(|(it, at)| Owned::copy(*it, at)), "values")?;
        check_total(&copy, sql).map(|()| copy)
    });
    let batch = Batch::from(memory::collect(copies, "sets of values")?);
    run_batch(core, &statement, &batch, None, deadline)
}

fn run_batch(
    core: &mut Session,
    statement: &Statement<'_>,
    batch: &Batch,
    begin: Option<&str>,
    deadline: Instant,
) -> Result<i64> {
    let inside = begin.is_some() || core.in_transaction();
    let (begin, savepoint) = if inside {
        (begin, Some(SAVEPOINT))
    } else {
        (Some("BEGIN IMMEDIATE"), None)
    };
    let control = |core: &mut Session, sql: &str| core.exec(&Statement::of(sql), deadline).map(drop);
    let parameters = core.prepare(statement, deadline)?;
    let mut stored = batch.stored();
    let first = stored.next().transpose()?;
    let mut has_started = false;
    let done = with_sets(first.as_deref().unwrap_or(batch.latest()), parameters, |sets| {
        core.batch_after_begin(begin, savepoint, statement, sets, deadline, |core| {
            match savepoint {
                Some(savepoint) => core.exec_deferred(savepoint, deadline)?,
                // The caller has seen nothing, so `exec_batch` can repeat the whole transaction.
                None => core.replay.stop_recording(),
            }
            has_started = true;
            let mut rows = core.exec_many(statement, sets, deadline)?;
            let mut run = |part: &[Set]| with_sets(part, parameters, |sets| core.exec_many(statement, sets, deadline));
            for part in stored {
                rows = rows.saturating_add(run(&part?)?);
            }
            if first.is_some() {
                rows = rows.saturating_add(run(batch.latest())?);
            }
            match inside {
                true => core.exec_deferred(RELEASE, deadline)?,
                false => control(core, "COMMIT")?,
            }
            Ok(rows)
        })
    });
    if done.is_ok() || !has_started {
        return done;
    }
    // A transaction that is gone already needs nothing; ours alone is ended here, the caller's is told.
    if !inside {
        core.roll_back(deadline);
    } else if core.is_inside() {
        let taken = control(core, ROLLBACK_TO).and_then(|()| core.exec_deferred(RELEASE, deadline));
        if taken.is_err() {
            core.drop_connection("a part of a batch could not be taken back");
        }
    }
    done
}

/// Calls `run` with a part of a batch, unless one of its sets has the wrong number of values.
fn with_sets(part: &[Set], parameters: u64, run: impl FnOnce(Sets<'_>) -> Result<i64>) -> Result<i64> {
    part.iter().try_for_each(|set| check_count(parameters, set.len()))?;
    run(Sets {
        count: part.len(),
        width: parameters as usize,
        value: &|set, at| part[set][at].as_value(),
    })
}

/// Returns the error for a batch whose automatically opened transaction was rolled back. Nothing was committed, so the caller may
/// retry.
fn not_kept(failure: &Error, wake: &WakeSlot) -> Error {
    let kind = wake.check().err().map_or(Kind::Retry, |why| why.kind());
    Error::new(
        kind,
        format!("nothing of the batch was kept, a retry is safe ({})", failure.message()),
    )
}
