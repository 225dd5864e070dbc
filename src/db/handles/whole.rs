//! Checks the statements of a whole transaction, and turns its answers into results.

use std::iter;
use std::sync::Arc;

use crate::db::handles::bound_statement::{BoundStatement, as_values};
use crate::db::handles::rows::ResultRows;
use crate::db::handles::session::SharedSession;
use crate::db::session::connection::whole::Answers;
use crate::db::sql::Kind as Sql;
use crate::db::sql::value::{check_text, check_total};
use crate::error::{Error, Kind, Result};
use crate::memory;
use crate::wire::{Params, Value};

impl SharedSession {
    /// Runs `all` as one transaction, and returns their results. `failed` receives the position of a statement that causes an error.
    pub(crate) fn run_whole(
        self: &Arc<Self>,
        all: &[BoundStatement],
        failed: &mut Option<usize>,
    ) -> Result<Vec<ResultRows>> {
        *failed = None;
        let checked = all
            .iter()
            .enumerate()
            .map(|(at, it)| self.values_of(it).inspect_err(|_| *failed = Some(at)));
        let values = memory::collect(checked, "sets of values")?;
        let statements = iter::zip(all, &values).map(|(it, values)| Ok((it.sql.get(), Params::new(values))));
        let statements = memory::collect(statements, "statements")?;
        let (mut answers, mut results) = (Answers::default(), Vec::new());
        // Nothing may fail after the commit.
        memory::reserve(&mut results, all.len(), "results")?;
        self.call_sql("", |core, deadline| {
            for (sql, _) in &statements {
                core.check_reserved(sql.text, deadline)?;
            }
            core.run_whole(&statements, &mut answers, deadline)
        })
        .inspect_err(|error| {
            *failed = answers
                .failed
                .filter(|_| matches!(error.kind(), Kind::Sql | Kind::Invalid | Kind::Misuse));
        })?;
        results.extend(iter::zip(all, answers.complete).map(|(statement, answer)| {
            let rows = ResultRows::empty(Arc::clone(self), Some(Arc::clone(&statement.sql)));
            rows.with_parts(answer.parts).with_changes(answer.changes)
        }));
        Ok(results)
    }

    fn values_of<'a>(self: &Arc<Self>, statement: &'a BoundStatement) -> Result<Vec<Value<'a>>> {
        if !Arc::ptr_eq(statement.session(), self) {
            return Err(Error::misuse(
                "the statement belongs to another session; nothing has run",
            ));
        }
        if matches!(
            statement.sql.get().kind,
            Sql::Begin | Sql::BeginReadOnly | Sql::Commit | Sql::Rollback
        ) {
            return Err(Error::misuse(
                "a whole transaction begins and ends by itself: leave out BEGIN, COMMIT and ROLLBACK; nothing has run",
            ));
        }
        check_text(statement.sql.text())?;
        check_total(statement.first(), statement.sql.text())?;
        as_values(statement.first())
    }
}
