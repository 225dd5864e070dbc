//! Loads a script statement by statement. Statements outside the script's own transactions are batched into transactions, to
//! avoid one replicated commit per statement.

use crate::db::backup::Task;
use crate::db::session::bulk;
use crate::db::session::failure::promising_nothing;
use crate::db::sql::{Kind as Sql, Statement, statements};
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::memory;

/// The maximum number of characters of a statement that an error message quotes.
const EXCERPT: usize = 60;

pub(super) fn load(task: &mut Task<'_>, sql: &str) -> Result<()> {
    let mut script = Script {
        task,
        sql,
        ours: false,
        has_settings: false,
        bytes: 0,
        done: 0,
        kept: 0,
    };
    script.task.watch.at(0, sql.len() as u64)?;
    let (mut rest, mut group) = (statements(sql).peekable(), Vec::new());
    while let Some(first) = rest.next() {
        let (fits, mut bytes) = (bulk::fits(&first), first.text.len());
        group.clear();
        group.push(first);
        while let Some(next) = rest.next_if(|next| fits && bytes < limits::BULK_BYTES && bulk::fits(next)) {
            bytes += next.text.len();
            memory::reserve(&mut group, 1, "statements").map_err(|error| script.explain(error, group.first()))?;
            group.push(next);
        }
        script.run(&group)?;
    }
    let ended = script.end();
    ended.map_err(|error| script.explain(error, None))
}

struct Script<'t, 'a> {
    task: &'t mut Task<'a>,
    sql: &'t str,
    /// Whether the open transaction was begun by the loader rather than by a BEGIN in the script.
    ours: bool,
    /// Whether the script has changed connection settings or created temporary tables.
    has_settings: bool,
    /// The bytes of SQL in the open transaction.
    bytes: usize,
    /// The number of statements that have run.
    done: u64,
    /// The number of statements that are committed.
    kept: u64,
}

impl Script<'_, '_> {
    /// Runs a single statement, or a group of statements that can be sent together in one request.
    fn run(&mut self, mut group: &[Statement<'_>]) -> Result<()> {
        while let [first, others @ ..] = group {
            self.prepare_transaction(first)
                .map_err(|error| self.explain(error, Some(first)))?;
            let deadline = self.task.deadline();
            let (count, result) = if others.is_empty() {
                let result = self.task.own.exec(first, deadline).map(drop);
                (usize::from(result.is_ok()), result)
            } else {
                self.task.own.exec_some(first, others, deadline)
            };
            let (done, left) = group.split_at(count);
            self.done += count as u64;
            result.map_err(|error| self.explain(error, left.first()))?;
            self.note(done).map_err(|error| self.explain(error, done.last()))?;
            group = left;
        }
        Ok(())
    }

    /// Commits or begins the loader's implicit transaction as needed before `statement` runs.
    fn prepare_transaction(&mut self, statement: &Statement<'_>) -> Result<()> {
        if self.ours && (stands_alone(statement) || self.bytes >= limits::LOAD_TRANSACTION) {
            self.commit()?;
        }
        if !self.task.own.in_transaction() && !self.has_settings {
            // As in sqlite3, for which scripts are written: a dump holds child rows before their parent rows, and even before
            // the parent table. Behind settings of the script's own it is left alone: one of them may have turned the checks
            // on, and if the connection is lost with them, the script has to hear of it.
            self.task.ignore_foreign_keys()?;
        }
        if !stands_alone(statement) && !self.task.own.in_transaction() {
            self.task.exec("BEGIN IMMEDIATE")?;
            (self.ours, self.bytes) = (true, 0);
        }
        Ok(())
    }

    /// Counts statements that have succeeded, and reports the progress.
    fn note(&mut self, done: &[Statement<'_>]) -> Result<()> {
        let mut end = 0;
        for statement in done {
            self.has_settings |= statement.taints_session();
            self.bytes += statement.text.len();
            end = self.offset(statement) + statement.text.len();
        }
        if !self.task.own.in_transaction() {
            self.kept = self.done;
        }
        // All of it is done only when the last transaction is.
        let before_end = end.min(self.sql.len().saturating_sub(1));
        self.task.watch.at(before_end as u64, self.sql.len() as u64)
    }

    fn commit(&mut self) -> Result<()> {
        self.task.exec("COMMIT")?;
        self.ours = false;
        self.kept = self.done;
        Ok(())
    }

    fn end(&mut self) -> Result<()> {
        if self.ours {
            self.commit()?;
        }
        if self.task.own.in_transaction() {
            return Err(Error::invalid("the script ends inside a transaction that it began"));
        }
        let total = self.sql.len() as u64;
        // There is nothing left to end.
        let _ = self.task.watch.at(total, total);
        Ok(())
    }

    fn offset(&self, statement: &Statement<'_>) -> usize {
        statement.text.as_ptr() as usize - self.sql.as_ptr() as usize
    }

    /// Adds the failing line and the number of committed statements to the error message.
    fn explain(&self, error: Error, at: Option<&Statement<'_>>) -> Error {
        let error = match error.kind() {
            // The transaction was not the caller's, and it is over.
            Kind::TransactionLost => Error::new(Kind::Retry, error.message()),
            _ => error,
        };
        let error = match at {
            Some(statement) => {
                let text: String = statement.text.chars().take(EXCERPT).collect();
                let line = 1 + self.sql[..self.offset(statement)].matches('\n').count();
                error.at(format!("line {line} (statement {}, {text:?})", self.done + 1))
            }
            None => error.at("the end of the script"),
        };
        let open = match error.kind() {
            Kind::Unknown => ", and perhaps those after them",
            _ => "",
        };
        let error = if self.kept > 0 { promising_nothing(error) } else { error };
        error.with(match self.kept {
            0 if open.is_empty() => "nothing of the script was kept".to_owned(),
            kept => format!("the first {kept} statements were kept{open}"),
        })
    }
}

/// Returns true if a script's statement must not be batched with others into one transaction. That applies to transaction
/// control, and to statements that SQLite may ignore or refuse inside a transaction.
fn stands_alone(statement: &Statement<'_>) -> bool {
    let word = statement.text.split_whitespace().next().unwrap_or_default();
    statement.controls_transaction()
        || statement.kind == Sql::Pragma
        || ["VACUUM", "ATTACH", "DETACH"]
            .iter()
            .any(|alone| word.eq_ignore_ascii_case(alone))
}
