//! Runs the requests of one pipeline on a stream's session. All calls block.

use std::borrow::Cow;
use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use dqlitepy::{Changes, Connection, ErrorKind};
use dqlitepy_hrana_requests::{Request, Sql, Statement, Step};

use super::pool::Stream;
use super::texts::Texts;
use super::{arguments, dialect, whole};
use crate::answer::{Answer, Outcome};
use crate::fault::{Fault, Result};
use crate::{limits, metrics};

const LOST: &str = "DQLITEPY_TRANSACTION_LOST";
/// How often one batch runs a lost transaction again.
const REPEATS: u32 = 5;
/// The time for a ROLLBACK after the request's own time has ended.
const LATE_ROLLBACK: Duration = Duration::from_secs(3);
/// The SQL of the steps that are prepared at once. Each has its own copy of a stored text.
const WRITES_BYTES: usize = 64 << 10;

struct Runner<'a> {
    session: &'a Connection,
    texts: &'a mut Texts,
    has_only_begun: &'a Cell<bool>,
    deadline: Instant,
    /// The stream closes before another request runs SQL.
    is_last: bool,
    began_in_transaction: bool,
    /// The request has set `PRAGMA foreign_keys`, and has run only PRAGMAs since.
    ends_with_foreign_keys: Cell<bool>,
    /// The next request closes the stream.
    precedes_close: bool,
    guards_transactions: bool,
}

pub(crate) fn run(
    stream: &mut Stream,
    requests: Vec<Request>,
    answer: &mut Answer,
    deadline: Instant,
    guards_transactions: bool,
) {
    let runs_sql = |it: &Request| matches!(it, Request::Execute(_) | Request::Batch(_) | Request::Sequence(_));
    let close = requests.iter().position(|it| matches!(it, Request::Close));
    let last = close.and_then(|close| requests[..close].iter().rposition(runs_sql));
    for (index, request) in requests.into_iter().enumerate() {
        let mut runner = Runner {
            session: &stream.session,
            texts: &mut stream.texts,
            has_only_begun: &stream.has_only_begun,
            deadline,
            is_last: last == Some(index),
            began_in_transaction: stream.session.in_transaction(),
            ends_with_foreign_keys: Cell::new(false),
            precedes_close: close == Some(index + 1),
            guards_transactions,
        };
        let start = answer.position();
        let outcome = match close.is_some_and(|close| index > close) {
            true => Err(Fault::new("STREAM_CLOSED", "the request follows the stream's close")),
            false => runner.request(request, answer),
        };
        if let Err(fault) = outcome {
            answer.rewind(start);
            answer.error(&fault);
        }
    }
    stream.is_closed = close.is_some();
}

impl Runner<'_> {
    fn request(&mut self, request: Request, answer: &mut Answer) -> Result<()> {
        match request {
            Request::Execute(statement) => {
                answer.response("execute", |it| self.execute(&statement, 0, true, it.result()))
            }
            Request::Batch(steps) => answer.response("batch", |it| self.batch(&steps, it.result())),
            Request::Sequence(sql) => answer.response("sequence", |_| self.sequence(&sql)),
            Request::Describe(sql) => answer.response("describe", |it| self.describe(&sql, it.result())),
            Request::StoreSql(id, text) => answer.response("store_sql", |_| {
                self.texts.store(id, text, self.session.in_transaction())
            }),
            Request::CloseSql(id) => answer.response("close_sql", |_| {
                self.texts.remove(id);
                Ok(())
            }),
            Request::GetAutocommit => answer.response("get_autocommit", |it| {
                // Python's client applies this answer to its next stream, and would leave out the BEGIN there.
                it.autocommit(self.precedes_close || !self.session.in_transaction());
                Ok(())
            }),
            Request::Close => answer.response("close", |_| Ok(())),
        }
    }

    /// A lost transaction that began in this batch runs again, because its client has seen nothing of it.
    fn batch(&self, steps: &[Step], answer: &mut Answer) -> Result<()> {
        let mut outcomes: Vec<Outcome> = Vec::with_capacity(steps.len());
        let (mut before_begin, mut repeats) = (None, 0);
        let (mut ahead, mut has_failed) = (VecDeque::new(), false);
        answer.begin_batch();
        if self.limit_time().is_ok() {
            whole::run(self.session, self.texts, steps, &mut outcomes, answer)?;
        }
        while let Some(step) = steps.get(outcomes.len()) {
            let (index, start) = (outcomes.len(), answer.position());
            let is_autocommit = ahead.is_empty() && !self.session.in_transaction();
            if is_autocommit {
                let state = self.session.state().ok().filter(|it| !it.has_temporary_state);
                before_begin = state.map(|state| (index, start, state.saved));
            } else if ahead.is_empty() && !has_failed {
                // Each further failure would discard the work on the later steps. The last step needs the checks of `execute`.
                ahead = self.run_writes(&steps[index..steps.len() - 1], &mut outcomes);
            }
            let is_due = step.is_due(&outcomes, is_autocommit);
            let outcome = is_due.then(|| match ahead.pop_front() {
                Some(changes) => answer.without_rows(index, changes?),
                None => self.execute(&step.stmt, index, index + 1 == steps.len(), answer),
            });
            let outcome = outcome.map(|it| it.map_err(|fault| answer.limit_message(&fault)));
            let fault = outcome.as_ref().and_then(|it| it.as_ref().err());
            match (fault.map(|it| it.code), &before_begin) {
                // A COMMIT may have been applied, or this error may itself have ended the transaction.
                (Some(code), _) if code != LOST || self.session.state().is_ok_and(|it| it.was_stopped) => {
                    before_begin = None;
                }
                (Some(LOST), Some((first, position, state))) if repeats < REPEATS && self.limit_time().is_ok() => {
                    // Unlike ROLLBACK, this also restores the PRAGMAs and last_insert_rowid().
                    self.session.resume(state).map_err(Fault::unknown)?;
                    outcomes.truncate(*first);
                    answer.rewind(*position);
                    repeats += 1;
                    metrics::REPEATED.add(1);
                    continue;
                }
                _ => {}
            }
            if fault.is_some() || !is_due {
                answer.rewind(start);
                answer.step_without_result(index, fault);
            }
            has_failed |= fault.is_some();
            outcomes.push(outcome);
        }
        answer.end_batch(&outcomes);
        Ok(())
    }

    /// Runs the plain writes at the start of `steps` together, which saves round trips under the write lock. Returns their results,
    /// up to the first error. A write runs only if those before it succeed, so its condition is decided on that assumption.
    fn run_writes(&self, steps: &[Step], outcomes: &mut Vec<Outcome>) -> VecDeque<Result<Changes>> {
        let (known, mut room, mut changes) = (outcomes.len(), WRITES_BYTES, Vec::new());
        let prepare = |step: &Step| {
            self.limit_time().ok()?;
            let sql = self
                .texts
                .get(&step.stmt.sql)
                .filter(|_| step.is_due(outcomes, false))?;
            room = room.checked_sub(sql.len())?;
            let mut write = self.session.prepare_write(sql).ok()??;
            arguments::bind(&mut write, &step.stmt).ok()?;
            outcomes.push(Some(Ok(())));
            Some(write)
        };
        let writes: Vec<_> = steps.iter().map_while(prepare).collect();
        outcomes.truncate(known);
        if writes.is_empty() {
            return VecDeque::new();
        }
        self.has_only_begun.set(false);
        self.ends_with_foreign_keys.set(false);
        let done = self.guard_transaction(|| Ok(self.session.execute_writes(&writes, &mut changes)?));
        changes.into_iter().map(Ok).chain(done.err().map(Err)).collect()
    }

    fn execute(&self, statement: &Statement, step: usize, ends_request: bool, answer: &mut Answer) -> Result<()> {
        self.has_only_begun.set(false);
        // Clients ignore the error of a batch's ROLLBACK. Their next statements would then join the abandoned transaction.
        if self.session.in_transaction()
            && self.texts.get(&statement.sql).is_some_and(dialect::is_rollback)
            && self.limit_time().is_err()
        {
            self.session.set_timeout(LATE_ROLLBACK)?;
            self.session.execute_batch("ROLLBACK")?;
            return answer.without_rows(step, Changes::default());
        }
        let sql = self.text(&statement.sql)?;
        let Some(mut prepared) = self.prepare(&sql)? else {
            return self
                .check_discarded_state(&sql, ends_request)
                .and_then(|()| answer.without_rows(step, Changes::default()));
        };
        arguments::bind(&mut prepared, statement)?;
        self.limit_time()?;
        self.guard_transaction(|| self.read(prepared, &sql, step, statement.wants_rows, answer))?;
        self.has_only_begun.set(dialect::is_deferred_begin(&sql));
        self.check_discarded_state(&sql, ends_request)
    }

    fn read(
        &self,
        mut prepared: dqlitepy::Statement<'_>,
        sql: &str,
        step: usize,
        wants_rows: bool,
        answer: &mut Answer,
    ) -> Result<()> {
        let (start, mut rows) = (answer.position(), prepared.run()?);
        let mut written = rows
            .columns()
            .map_err(Fault::from)
            .and_then(|it| answer.begin_rows(step, &it));
        // Rows that do not fit are read too, because only their end tells whether a write was applied.
        let error = loop {
            if written.is_err() {
                // Otherwise answers that grow side by side would all fail.
                answer.rewind(start);
            }
            match rows.next_row() {
                Ok(Some(row)) if wants_rows && written.is_ok() => written = answer.row(row.values()),
                Ok(Some(_)) => {}
                Ok(None) => break None,
                Err(error) => break Some(Fault::from(error)),
            }
            if Instant::now() > self.deadline {
                let reason = "the request's time ended while rows arrived";
                return Err(match dialect::only_reads(sql) {
                    true => Fault::new("DQLITEPY_TIMEOUT", reason),
                    false => Fault::unknown(reason),
                });
            }
        };
        let changes = match error {
            None => rows.changes().map_err(Fault::unknown)?,
            Some(fault) if fault.code == "SQLITE_TOOBIG" => return written.and(Err(fault)),
            // The library has the counts if it dropped the rows of an applied write.
            Some(fault) if fault.code == "DQLITEPY_UNKNOWN" => {
                written = written.and(Err(fault.clone()));
                rows.changes().map_err(|_| fault)?
            }
            Some(fault) => return Err(fault),
        };
        drop(rows);
        match written {
            Ok(()) => answer.end_rows(changes),
            // A write to a view counts no rows.
            Err(fault) if changes.rows == 0 && prepared.describe().is_ok_and(|it| it.read_only) => return Err(fault),
            Err(fault) => {
                let message = format!(
                    "the statement has run, and only its result is missing: {}",
                    fault.message
                );
                return Err(Fault::new("ROWS_OMITTED", message));
            }
        }
        Ok(())
    }

    fn sequence(&self, sql: &Sql) -> Result<()> {
        self.has_only_begun.set(false);
        let sql = self.text(sql)?;
        arguments::refuse_parameters(&sql)?;
        // The guard must see a COMMIT and a later failure separately, or it would report a committed transaction as lost.
        let (mut rest, needs_steps) = (&*sql, self.guards_transactions && dialect::may_end_transaction(&sql));
        while !rest.is_empty() {
            self.limit_time()?;
            let later = match needs_steps && self.session.in_transaction() {
                true => self.session.prepare_first(rest)?.map_or("", |(_, later)| later),
                false => "",
            };
            let has_time = |done, total| done == total || self.limit_time().is_ok();
            self.guard_transaction(|| {
                match self.session.execute_script(&rest[..rest.len() - later.len()], has_time) {
                    Err(error) if error.kind() == ErrorKind::Interrupted => self.limit_time().and(Err(error.into())),
                    outcome => Ok(outcome?),
                }
            })?;
            rest = later;
        }
        self.check_discarded_state(&sql, true)
    }

    fn describe(&self, sql: &Sql, answer: &mut Answer) -> Result<()> {
        let sql = self.text(sql)?;
        let Some(mut prepared) = self.prepare(&sql)? else {
            return answer.description(&[], &[], false, true);
        };
        let (found, names) = (prepared.describe()?, arguments::described_names(&prepared, &sql)?);
        self.release_snapshot()?;
        let is_read_only = found.read_only || (found.columns.is_empty() && dialect::only_reads(&sql));
        answer.description(&names, &found.columns, dialect::is_explain(&sql), is_read_only)
    }

    /// A description reads the schema, and a transaction that has read cannot wait for other writers. Python's client describes
    /// each statement, so its first write would fail beside any of them. A transaction that is still empty therefore begins again.
    fn release_snapshot(&self) -> Result<()> {
        if !self.has_only_begun.get() || !self.session.in_transaction() {
            return Ok(());
        }
        let before = self.session.state()?;
        if let Err(error) = self.session.execute_batch("ROLLBACK; BEGIN") {
            // The client's next statements must not commit alone.
            self.has_only_begun.set(false);
            self.session.resume(&before.saved)?;
            return Err(error.into());
        }
        Ok(())
    }

    /// SQLite ends a transaction after some errors. Version 2 and cursors lack `get_autocommit`, so the client's next statements
    /// would commit alone. Its transaction therefore counts as lost until ROLLBACK.
    fn guard_transaction(&self, run: impl FnOnce() -> Result<()>) -> Result<()> {
        if !self.guards_transactions || !self.session.in_transaction() {
            return run();
        }
        let before = self.session.state()?;
        let outcome = run();
        // Only a ROLLBACK ends a transaction with LOST. The earlier state would make each further one fail too.
        if let Err(fault) = &outcome
            && !matches!(fault.code, "DQLITEPY_UNKNOWN" | LOST)
            && !self.session.in_transaction()
        {
            // Writes before the failed one may have changed last_insert_rowid(). The state of a new transaction has that value.
            let has_begun = fault.code.starts_with("SQLITE_") && self.session.execute_batch("BEGIN").is_ok();
            let after = self.session.state().ok().filter(|_| has_begun);
            self.session.resume(&after.unwrap_or(before).saved)?;
        }
        outcome
    }

    /// Fails if the stream's close would undo what the request has just set up.
    fn check_discarded_state(&self, sql: &str, ends_request: bool) -> Result<()> {
        // The client would take its transaction for open, while its next statements commit alone.
        if self.is_last && ends_request && !self.began_in_transaction && self.session.in_transaction() {
            return Err(Fault::new(
                "SQLITE_MISUSE",
                "the new transaction is rolled back, because the client closes its stream after this request. Use transaction() in \
                 JavaScript, send BEGIN before SAVEPOINT in Python, or end the script with COMMIT",
            ));
        }
        self.check_foreign_keys(sql, ends_request)
    }

    /// Some migration tools send this PRAGMA on a stream of its own. Their next DELETE would still cascade to child tables.
    fn check_foreign_keys(&self, sql: &str, ends_request: bool) -> Result<()> {
        let is_unused = self.is_last && dialect::ends_with_foreign_keys(sql, self.ends_with_foreign_keys.get());
        self.ends_with_foreign_keys.set(is_unused);
        if is_unused && ends_request && self.session.state()?.foreign_keys_off {
            return Err(Fault::new(
                "SQLITE_MISUSE",
                "foreign keys would stay enforced, because the client closes its stream after PRAGMA foreign_keys. Send it in one batch \
                 or script with the statements that need it. To rebuild a table, leave it out: DROP TABLE keeps child rows. \
                 With drizzle-kit, change from push to generate and migrate (docs/using/http.md#migrations)",
            ));
        }
        Ok(())
    }

    /// Returns the SQL to run, unless the request's time has ended.
    fn text<'s>(&'s self, sql: &'s Sql) -> Result<Cow<'s, str>> {
        self.limit_time()?;
        let Some(text) = self.texts.get(sql) else {
            // If the text was lost with a transaction, the client has to learn of the transaction.
            if self.session.in_transaction() {
                self.session.execute_batch("SELECT 1")?;
            }
            return Err(Fault::new(
                "SQL_NOT_FOUND",
                "no SQL text is stored under this id, or it has expired",
            ));
        };
        Ok(dialect::translate(text))
    }

    fn prepare(&self, sql: &str) -> Result<Option<dqlitepy::Statement<'_>>> {
        match self.session.prepare_first(sql)? {
            Some((_, rest)) if !rest.is_empty() => Err(Fault::new(
                "SQL_MANY_STATEMENTS",
                "the text contains more than one statement; send them as a batch or a script",
            )),
            found => Ok(found.map(|(prepared, _)| prepared)),
        }
    }

    /// Gives the session's next call the time that is left.
    fn limit_time(&self) -> Result<()> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left < Duration::from_millis(10) {
            let message = format!(
                "the request has used its {:?}, so this statement did not run",
                limits::REQUEST
            );
            return Err(Fault::new("DQLITEPY_TIMEOUT", message));
        }
        Ok(self.session.set_timeout(left)?)
    }
}
