//! Runs a driver's request: statements with their values in one buffer, answered by another (docs/reference/requests.md).

mod format;
#[cfg(any(test, fuzzing))]
pub(in crate::db) mod fuzz;
mod parameters;

use std::sync::Arc;

use crate::db::handles::bound_statement::{self, BoundStatement};
use crate::db::handles::rows::ResultRows;
use crate::db::handles::session::{Mode, SharedSession};
use crate::db::session::Changes;
use crate::db::session::failure::{after_commits, may_change, without_rows};
use crate::db::session::unseen::leaves_open;
use crate::db::sql::{Kind as Sql, Lifetime, OwnedStatement, Setting, Statement, statements};
use crate::error::{Error, Result};
use crate::memory;
use format::{Entry, Writer, entries};
use parameters::Supply;

/// SQLite's code for a text with several statements where one is expected.
const SQLITE_ERROR: i32 = 1;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Run,
    Whole,
    Begin(Mode),
    Commit,
    Rollback,
}

/// The rows that an answer holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    None,
    /// The rows that have arrived. The others follow through `ResultRows::pack`.
    First,
    All,
}

#[derive(Clone, Copy)]
pub(crate) struct Manner {
    pub(crate) action: Action,
    pub(crate) rows: Wanted,
    /// Whether a text may hold several statements.
    pub(crate) is_script: bool,
    /// Whether the session's next request may come from another user.
    pub(crate) is_shared: bool,
}

#[derive(Default)]
pub(crate) struct Answer {
    pub(crate) bytes: Vec<u8>,
    /// The result, if more rows follow.
    pub(crate) rest: Option<ResultRows>,
}

impl Manner {
    /// Returns true if the request would leave a new transaction open.
    pub(crate) fn begins(self, request: &[u8]) -> bool {
        match self.action {
            Action::Begin(_) => true,
            Action::Run if !self.is_shared => {
                entries(request).is_ok_and(|all| all.iter().any(|it| leaves_open(it.sql)))
            }
            _ => false,
        }
    }
}

impl SharedSession {
    /// `failed` receives the position of the entry of a whole transaction that causes an error.
    pub(crate) fn request(self: &Arc<Self>, how: Manner, request: &[u8], failed: &mut Option<usize>) -> Result<Answer> {
        let nothing = |()| Answer::default();
        match (how.action, &entries(request)?[..]) {
            (Action::Run, [entry]) => self.run_entry(how, entry),
            (Action::Whole, all) => self.run_entries(how, all, failed),
            (Action::Begin(mode), []) => self.begin_managed(mode).map(nothing),
            (Action::Commit, []) => self.commit_managed().map(nothing),
            (Action::Rollback, []) => self.roll_back_managed().map(nothing),
            (Action::Run, _) => Err(Error::invalid("this request needs exactly one entry")),
            _ => Err(Error::invalid(
                "a request that begins or ends a transaction has no entries",
            )),
        }
    }

    /// Answers a short request for the rows of one statement, if `attempt` has them all.
    pub(crate) fn request_at_once(
        self: &Arc<Self>,
        how: Manner,
        request: &[u8],
        attempt: impl FnOnce(&BoundStatement) -> Option<ResultRows>,
    ) -> Option<Answer> {
        if how.action != Action::Run || how.rows == Wanted::None || request.len() > bound_statement::SHORT {
            return None;
        }
        let (entries, mut all) = (entries(request).ok()?, Vec::new());
        let [entry] = &entries[..] else { return None };
        self.bind(how, entry, false, &mut all).ok()?;
        let [bound] = &all[..] else { return None };
        let rows = attempt(bound)?.with_changes(Some(Changes::default()));
        Some(rows.pack_arrived().ok()?.0.into())
    }

    /// Returns the only statement of a request, with its values.
    pub(crate) fn bind_only(self: &Arc<Self>, request: &[u8]) -> Result<BoundStatement> {
        let how = Manner {
            action: Action::Run,
            rows: Wanted::All,
            is_script: false,
            is_shared: false,
        };
        let mut all = Vec::new();
        if let [entry] = &entries(request)?[..] {
            self.bind(how, entry, false, &mut all)?;
        }
        all.pop()
            .ok_or_else(|| Error::invalid("this request needs exactly one entry, with one statement"))
    }

    fn run_entry(self: &Arc<Self>, how: Manner, entry: &Entry<'_>) -> Result<Answer> {
        let mut all = Vec::new();
        self.bind(how, entry, self.in_transaction()?, &mut all)?;
        let with_rows = if how.rows == Wanted::None { None } else { all.pop() };
        let (mut has_committed, mut changes) = (false, Changes::default());
        let explain = |error, has_committed| if has_committed { after_commits(error) } else { error };
        for bound in &all {
            let done = match bound.first() {
                // Without values the statement runs as text, because the statements of a migration would fill the cache
                // of prepared statements.
                [] => self.exec(bound.sql.text()),
                _ => bound.exec(),
            };
            let (done, statement) = (done.map_err(|it| explain(it, has_committed))?, bound.sql.get());
            has_committed |= may_change(&statement) && !self.in_transaction().unwrap_or(false);
            if matches!(statement.kind, Sql::Insert | Sql::Change) {
                changes.rows_affected = done.rows_affected;
            }
            if statement.kind == Sql::Insert && done.rows_affected > 0 {
                changes = done;
            }
        }
        let Some(last) = with_rows else {
            let mut writer = Writer::default();
            writer.changes(Some(changes)).map_err(|it| without_rows(true, it))?;
            return Ok(writer.bytes.into());
        };
        let answer = bound_statement::run(self, &last.sql, last.first(), None).and_then(|rows| {
            if how.rows == Wanted::All {
                rows.buffer()?;
            }
            let (bytes, has_more) = rows.pack_arrived()?;
            let rest = has_more.then_some(rows);
            Ok(Answer { bytes, rest })
        });
        answer.map_err(|error| explain(error, has_committed))
    }

    fn run_entries(self: &Arc<Self>, how: Manner, entries: &[Entry<'_>], failed: &mut Option<usize>) -> Result<Answer> {
        let (mut all, mut ends) = (Vec::new(), Vec::new());
        memory::reserve(&mut ends, entries.len(), "statements")?;
        for (at, entry) in entries.iter().enumerate() {
            self.bind(how, entry, true, &mut all)
                .inspect_err(|_| *failed = Some(at))?;
            ends.push(all.len());
        }
        let results = self.run_whole(&all, failed);
        *failed = failed.map(|at| ends.partition_point(|end| *end <= at));
        let (results, mut writer, mut start) = (results?, Writer::default(), 0);
        for end in ends {
            let written = match results.get(start..end).and_then(<[_]>::last) {
                Some(rows) if how.rows != Wanted::None => writer.rows(rows).map(drop),
                Some(rows) => writer.changes(rows.changes().ok()),
                None => writer.changes(Some(Changes::default())),
            };
            written.map_err(|error| without_rows(true, error))?;
            start = end;
        }
        Ok(writer.bytes.into())
    }

    /// Appends the entry's statements to `all`. Nothing runs unless each one is allowed and has its values.
    fn bind(
        self: &Arc<Self>,
        how: Manner,
        entry: &Entry<'_>,
        is_inside: bool,
        all: &mut Vec<BoundStatement>,
    ) -> Result<()> {
        let (mut supply, mut found) = (Supply::new(&entry.values)?, statements(entry.sql).peekable());
        let start = all.len();
        while let Some(statement) = found.next() {
            let is_only = all.len() == start && found.peek().is_none();
            if !is_only && !how.is_script {
                return Err(Error::sql(
                    SQLITE_ERROR,
                    "this call runs one statement, and the text holds more; nothing has run",
                ));
            }
            if how.is_shared {
                let is_first = all.is_empty() && (how.action == Action::Whole || !is_inside);
                check_shared(&statement, is_inside, is_first)?;
            }
            let (sql, values) = (OwnedStatement::new(&statement)?, supply.take(&statement, is_only)?);
            memory::reserve(all, 1, "statements")?;
            all.push(BoundStatement::new(Arc::clone(self), Arc::new(sql), vec![values], None));
        }
        supply.check_used()
    }
}

impl From<Vec<u8>> for Answer {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, rest: None }
    }
}

impl ResultRows {
    /// Waits for rows unless some have arrived. Returns them as an answer, and whether more follow.
    pub(crate) fn pack(&self) -> Result<(Vec<u8>, bool)> {
        self.load()?;
        self.pack_arrived()
    }

    fn pack_arrived(&self) -> Result<(Vec<u8>, bool)> {
        let mut writer = Writer::default();
        let has_more = writer.rows(self)?;
        Ok((writer.bytes, has_more))
    }
}

/// Refuses a statement that would affect the session's next user, or see what the previous one has done.
fn check_shared(statement: &Statement<'_>, is_inside: bool, is_first: bool) -> Result<()> {
    let ends_with_transaction = || {
        is_inside && statement.lifetime(true) == Lifetime::Transaction && statement.requests_foreign_keys().is_none()
    };
    let (what, remedy) = match statement.kind {
        Sql::Savepoint(_) | Sql::Release(_) | Sql::RollbackTo(_) if is_inside => return Ok(()),
        _ if statement.controls_transaction() => (
            "begins or ends a transaction",
            "use the driver's calls for transactions",
        ),
        Sql::Pragma => match statement.setting() {
            Some(Setting::BusyTimeout(Some(_)) | Setting::Autocheckpoint(Some(_))) => SETTING,
            _ if statement.taints_session() && !ends_with_transaction() => SETTING,
            _ => return Ok(()),
        },
        Sql::Read if statement.explains_setting() => SETTING,
        _ if statement.taints_session() => (
            "makes a temporary object or attaches a database",
            "use an ordinary table",
        ),
        _ if is_first && !statement.spare && statement.counters().next().is_some() => (
            "reads a counter of earlier statements, such as last_insert_rowid()",
            "use the result of the write, or RETURNING",
        ),
        _ => return Ok(()),
    };
    Err(Error::misuse(format!(
        "the statement {what}, but other calls share this session; nothing has run. What to do: {remedy}"
    )))
}

const SETTING: (&str, &str) = (
    "changes a setting",
    "give the PRAGMA to the driver when you open the database",
);
