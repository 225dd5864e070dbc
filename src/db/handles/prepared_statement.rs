//! Holds a prepared statement's SQL, its bound values, and the parameter sets queued for batch execution.
//!
//! The server-side statement id lives in the session's cache, because it is valid for one connection only. After a reconnect, the
//! next run prepares the text again.

use std::iter;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::db::handles::batch::Batch;
use crate::db::handles::bound_statement::{self, BoundStatement};
use crate::db::handles::rows::ResultRows;
use crate::db::handles::session::{Mode, SharedSession};
use crate::db::session::columns::Column;
use crate::db::session::{Changes, bulk};
use crate::db::sql::order::check_sequence;
use crate::db::sql::value::{Owned, check_total};
use crate::db::sql::{OwnedStatement, Statement, parameters, statements};
use crate::error::{Error, Kind, Result};
use crate::memory;
use crate::wire::{Params, Value};

/// A prepared statement with its bound values. A statement handle of the C API refers to one.
pub(crate) struct PreparedStatement {
    session: Arc<SharedSession>,
    sql: Arc<OwnedStatement>,
    /// The name of each parameter. Empty if the names cannot be determined from the text.
    names: Vec<Option<String>>,
    parameters: usize,
    /// The result of `check_sequence`.
    order: Result<()>,
    /// The bound values and the pending batch. The mutex is held during execution to detect concurrent use by two threads.
    bound: Mutex<Bound>,
}

struct Bound {
    values: Vec<Owned>,
    batch: Batch,
    /// The BEGIN that runs first, unless a transaction is open.
    begin: Option<&'static str>,
    /// What `describe` has found last.
    columns: Option<Vec<Column>>,
    /// Whether the last `exec` has reported a rowid.
    has_id: bool,
}

impl SharedSession {
    /// Prepares the first statement of `sql`, if there is one. Also returns the byte offset at which the remaining SQL starts.
    pub(crate) fn prepare(self: &Arc<Self>, sql: &str) -> Result<(Option<PreparedStatement>, usize)> {
        let Some(statement) = statements(sql).next() else {
            self.check_open()?;
            return Ok((None, sql.len()));
        };
        let parameters = self.call_sql(sql, |core, deadline| core.prepare(&statement, deadline))?;
        let end = statement.text.as_ptr() as usize - sql.as_ptr() as usize + statement.text.len();
        let rest = &sql[end..];
        let blanks = rest.len() - rest.trim_start().len();
        let tail = if rest.trim_start().starts_with(';') {
            end + blanks + 1
        } else {
            end
        };
        // Comments and blanks at the end are not worth another round.
        let tail = if statements(&sql[tail..]).next().is_none() {
            sql.len()
        } else {
            tail
        };
        Ok((Some(PreparedStatement::new(self, &statement, parameters)?), tail))
    }

    /// Returns a statement for `exec_writes` without asking the leader, or None if `sql` is anything else.
    pub(crate) fn prepare_write(self: &Arc<Self>, sql: &str) -> Result<Option<PreparedStatement>> {
        self.check_open()?;
        let mut all = statements(sql);
        let write = all
            .next()
            .filter(|it| bulk::fits(it) && all.next().is_none() && !it.has_uncounted_parameter());
        let counted = write.map(|it| (parameters(it.text).len(), it));
        counted
            .filter(|(count, _)| *count <= crate::limits::PARAMETERS)
            .map(|(count, it)| PreparedStatement::new(self, &it, count as u64))
            .transpose()
    }

    /// Returns the single statement of `sql` without asking the leader.
    pub(crate) fn prepare_unchecked(self: &Arc<Self>, sql: &str) -> Result<PreparedStatement> {
        self.check_open()?;
        let mut all = statements(sql);
        let (Some(statement), None) = (all.next(), all.next()) else {
            return Err(Error::invalid("the text must hold exactly one statement"));
        };
        let count = parameters(statement.text).len().min(crate::limits::PARAMETERS);
        PreparedStatement::new(self, &statement, count as u64)
    }

    /// Runs writes of the open transaction until one fails. `ran` gets the changes of each.
    pub(crate) fn exec_writes(
        self: &Arc<Self>,
        writes: &[Arc<PreparedStatement>],
        mut ran: impl FnMut(Changes),
    ) -> Result<()> {
        if !writes
            .iter()
            .all(|it| Arc::ptr_eq(&it.session, self) && bulk::fits(&it.sql.get()))
        {
            return Err(Error::misuse(
                "each statement must come from dqlitepy_session_prepare_write on this session",
            ));
        }
        let bound = memory::collect(writes.iter().map(|it| it.lock()), "statements")?;
        let values = iter::zip(writes, &bound).map(|(write, bound)| {
            check_total(&bound.values, write.sql.text())?;
            bound_statement::as_values(&bound.values)
        });
        let values = memory::collect(values, "sets of values")?;
        let chain = iter::zip(writes, &values).map(|(write, values)| Ok((write.sql.get(), Params::new(values))));
        let chain = memory::collect(chain, "statements")?;
        self.call_sql("", |core, deadline| {
            if !core.in_transaction() {
                return Err(Error::misuse("these writes need a transaction: begin one first"));
            }
            core.exec_chain(&chain, deadline, |_, changes| ran(changes))
        })
    }
}

impl PreparedStatement {
    pub(crate) fn new(session: &Arc<SharedSession>, statement: &Statement<'_>, parameter_count: u64) -> Result<Self> {
        let count = usize::try_from(parameter_count)
            .ok()
            .filter(|count| *count <= crate::limits::PARAMETERS)
            .ok_or_else(|| Error::internal(format!("the server says {parameter_count} parameters")))?;
        let names = parameters(statement.text);
        session.statement_opened();
        Ok(Self {
            session: Arc::clone(session),
            sql: Arc::new(OwnedStatement::new(statement)?),
            names: if names.len() == count { names } else { Vec::new() },
            parameters: count,
            order: check_sequence(statement.text),
            bound: Mutex::new(Bound {
                values: memory::collect(iter::repeat_with(|| Ok(Owned::Null)).take(count), "values")?,
                batch: Batch::default(),
                begin: None,
                columns: None,
                has_id: false,
            }),
        })
    }

    pub(crate) fn session(&self) -> &Arc<SharedSession> {
        &self.session
    }

    pub(crate) fn parameter_count(&self) -> usize {
        self.parameters
    }

    /// Fails if a caller's sequence of values would not reach the parameters that their numbers name.
    pub(crate) fn check_order(&self) -> Result<()> {
        self.order.clone()
    }

    /// Returns the parameter's name with its prefix, such as ":id". Returns None for a bare "?" or a numbered parameter.
    pub(crate) fn parameter_name(&self, index: i64) -> Result<Option<&str>> {
        let at = self.place(index)?;
        Ok(self.names.get(at).and_then(Option::as_deref))
    }

    /// Returns the 1-based index of the parameter with this name.
    pub(crate) fn parameter_index(&self, name: &str) -> Result<usize> {
        let found = self.names.iter().position(|known| known.as_deref() == Some(name));
        found.map(|at| at + 1).ok_or_else(|| {
            Error::new(
                Kind::NotFound,
                format!("the statement has no parameter {name:?}; names begin with ':', '@' or '$', as in the SQL"),
            )
        })
    }

    /// Asks the leader for the columns. Returns their number, and whether the statement only reads.
    pub(crate) fn describe(&self) -> Result<(usize, bool)> {
        let mut bound = self.lock()?;
        let found = self.session.call_sql(self.sql.text(), |core, deadline| {
            core.describe(&self.sql.get(), deadline)
        })?;
        Ok((bound.columns.insert(found.columns).len(), found.only_reads))
    }

    /// Calls `look` with a column that `describe` has found.
    pub(crate) fn column<T>(&self, index: i64, look: impl FnOnce(&Column) -> T) -> Result<T> {
        let bound = self.lock()?;
        let columns = bound.columns.as_ref();
        let columns = columns.ok_or_else(|| Error::misuse("call dqlitepy_statement_describe first"))?;
        let column = usize::try_from(index).ok().and_then(|at| columns.get(at));
        column.map(look).ok_or_else(|| {
            let count = columns.len();
            Error::invalid(format!(
                "the statement has no column {index}: it has {count}, and the first one is 0"
            ))
        })
    }

    /// Binds a copy of `value` to the parameter with this 1-based index.
    pub(crate) fn bind(&self, index: i64, value: Value<'_>) -> Result<()> {
        let at = self.place(index)?;
        let value = Owned::copy(value, at + 1)?;
        self.lock()?.values[at] = value;
        Ok(())
    }

    pub(crate) fn bind_time(&self, index: i64, seconds: i64, nanoseconds: u32) -> Result<()> {
        let at = self.place(index)?;
        let value = Owned::time(seconds, nanoseconds, at + 1)?;
        self.lock()?.values[at] = value;
        Ok(())
    }

    /// Binds all parameters. If one value is invalid, none is bound.
    pub(crate) fn bind_all<'a>(&self, values: impl ExactSizeIterator<Item = Result<Value<'a>>>) -> Result<()> {
        if values.len() != self.parameters {
            return Err(Error::invalid(format!(
                "the statement has {} parameters, and {} values were given",
                self.parameters,
                values.len()
            )));
        }
        let values = values.enumerate().map(|(at, value)| Owned::copy(value?, at + 1));
        let values = memory::collect(values, "values")?;
        self.lock()?.values = values;
        Ok(())
    }

    pub(crate) fn clear_bindings(&self) -> Result<()> {
        self.lock()?.values.fill_with(|| Owned::Null);
        Ok(())
    }

    /// Discards the pending batch, and keeps the bound values.
    pub(crate) fn reset(&self) -> Result<()> {
        self.lock()?.batch = Batch::default();
        Ok(())
    }

    pub(crate) fn set_begin(&self, mode: Option<Mode>) -> Result<()> {
        if mode == Some(Mode::ReadOnly) {
            return Err(Error::invalid(
                "a statement cannot begin a read-only transaction: use dqlitepy_session_begin",
            ));
        }
        self.lock()?.begin = mode.map(Mode::sql);
        Ok(())
    }

    pub(crate) fn exec(&self) -> Result<Changes> {
        let mut bound = self.lock()?;
        let done = bound_statement::exec(&self.session, &self.sql, &bound.values, bound.begin);
        bound.has_id = done.as_ref().is_ok_and(|changes| changes.rowid.is_some());
        done
    }

    pub(crate) fn has_id(&self) -> Result<bool> {
        Ok(self.lock()?.has_id)
    }

    pub(crate) fn query(&self) -> Result<ResultRows> {
        let bound = self.lock()?;
        bound_statement::query(&self.session, &self.sql, &bound.values, bound.begin)
    }

    /// Runs any statement. Unlike those of `query`, the rows also report its changes.
    pub(crate) fn run(&self) -> Result<ResultRows> {
        let bound = self.lock()?;
        bound_statement::run(&self.session, &self.sql, &bound.values, bound.begin)
    }

    /// Returns a copy of the statement with its current values, to be run later.
    pub(crate) fn with_values(&self) -> Result<BoundStatement> {
        let bound = self.lock()?;
        Ok(self.with(vec![copies(&bound.values)?], bound.begin))
    }

    /// Moves the pending batch into a copy of the statement, to be run later.
    pub(crate) fn with_batch(&self) -> Result<BoundStatement> {
        let mut bound = self.lock()?;
        Ok(self.with(std::mem::take(&mut bound.batch), bound.begin))
    }

    fn with(&self, sets: impl Into<Batch>, begin: Option<&'static str>) -> BoundStatement {
        BoundStatement::new(Arc::clone(&self.session), Arc::clone(&self.sql), sets, begin)
    }

    /// Appends a copy of the currently bound values to the pending batch.
    pub(crate) fn add_batch(&self) -> Result<()> {
        let mut bound = self.lock()?;
        check_total(&bound.values, self.sql.text())?;
        let set = copies(&bound.values)?;
        bound.batch.push(set)
    }

    /// Runs the pending batch as one atomic write, and clears the batch. Returns the total number of changed rows.
    pub(crate) fn exec_batch(&self) -> Result<i64> {
        let mut bound = self.lock()?;
        let batch = std::mem::take(&mut bound.batch);
        bound_statement::exec_batch(&self.session, &self.sql, &batch, bound.begin)
    }

    fn place(&self, index: i64) -> Result<usize> {
        usize::try_from(index)
            .ok()
            .and_then(|index| index.checked_sub(1))
            .filter(|at| *at < self.parameters)
            .ok_or_else(|| {
                Error::invalid(format!(
                    "the statement has no parameter {index}: it has {}, and the first one is 1",
                    self.parameters
                ))
            })
    }

    fn lock(&self) -> Result<MutexGuard<'_, Bound>> {
        self.bound
            .try_lock()
            .ok_or_else(|| Error::misuse("another thread is using this statement: each thread needs its own"))
    }
}

fn copies(values: &[Owned]) -> Result<Vec<Owned>> {
    let copies = values
        .iter()
        .enumerate()
        .map(|(at, value)| Owned::copy(value.as_value(), at + 1));
    memory::collect(copies, "values")
}

impl Drop for PreparedStatement {
    fn drop(&mut self) {
        self.session.statement_closed();
    }
}

#[cfg(test)]
mod tests;
