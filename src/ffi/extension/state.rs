//! Holds the state behind a replicated database's file. Converts its errors to SQLite codes, and saves the message for
//! `PRAGMA dqlitepy_error`.

use std::cell::Cell;
use std::ffi::c_int;

use super::block;
use super::connection::Connection;
use super::host::code;
use super::names::Names;
use super::opening::Opening;
use crate::db::polled_interrupts::{Flag, heeding};
use crate::error::{Error, Kind, Result};
use crate::extension::{Answer, File, Host, Pragmas, RUN_AGAIN};
use crate::ffi::guard::caught;
use crate::fork;
use crate::log;
use crate::pages::FENCED_OFF;

thread_local! {
    /// The cause of this thread's last error that has only a vague text in SQLite. `PRAGMA dqlitepy_new_error` takes it and the next
    /// transaction drops it, so that it never explains a later error of SQLite's own. It may be that of an attached database.
    static NEW_ERROR: Cell<String> = const { Cell::new(String::new()) };
}

/// A thread whose variables are gone has no error.
fn exchange_new_error(cause: String) -> String {
    NEW_ERROR.try_with(|it| it.replace(cause)).unwrap_or_default()
}

pub(super) fn forget_failure() {
    exchange_new_error(String::new());
}

pub(super) struct Inner {
    /// The file, or the error from opening it. The error is deferred to the first use, because `PRAGMA dqlitepy_error` works only
    /// on an open database.
    pub(super) file: Result<File>,
    pub(super) connection: Connection,
    pub(super) names: Names,
    pub(super) generation: u64,
    pub(super) last_error: String,
    /// The code that SQLite got for `last_error`, for drivers that hide extended codes.
    pub(super) last_code: c_int,
    pub(super) warning: String,
    pub(super) outcomes: Outcomes,
    pub(super) is_writing: bool,
    /// Holds the text that a PRAGMA returns.
    pub(super) answer: String,
    /// Set if the strict VFS has refused a local file.
    pub(super) local: Option<Opening>,
    /// The address of the connection that has opened the file.
    pub(super) opener: Option<usize>,
    pub(super) pragmas: Pragmas,
    /// Whether SQLite's xFileControl calls reach this file. SQLite makes some while opening a file, but a VFS that wraps ours may
    /// not forward them.
    pub(super) gets_controls: bool,
    /// The address of the connection under which `joint_commit` lists this file.
    pub(super) listed_under: Option<usize>,
    /// None if `sqlite3_interrupt` ends no wait.
    pub(super) interrupt_flag: Option<Flag>,
}

/// Counts the ends of a connection's transactions. From `PRAGMA dqlitepy_outcomes` before and after a failed one, Python's
/// `run_transaction` learns whether a repetition is safe. SQLite's error codes do not tell what was committed before the error.
#[derive(Default)]
pub(super) struct Outcomes {
    /// The commits that have succeeded, or may have.
    commits: u64,
    /// The failures that have changed nothing, and that another attempt may not meet.
    losses: u64,
}

impl Inner {
    /// Runs the body of an I/O method. `otherwise` is the result code for errors without a specific SQLite code.
    pub(super) fn call(
        &mut self,
        otherwise: c_int,
        body: impl FnOnce(&mut File, &Connection) -> Result<c_int>,
    ) -> c_int {
        let mut was_interrupted = false;
        let error = match &mut self.file {
            _ if self.generation != fork::generation() => {
                Error::misuse("the connection was opened before fork(): open a new one in this process")
            }
            Ok(file) => {
                let flag = self.interrupt_flag.clone();
                let flag = flag.filter(|is_set| !is_set() || self.connection.runs_statement());
                let done;
                (done, was_interrupted) = heeding(flag, || caught(|| body(file, &self.connection)));
                match done {
                    Ok(code) => return code,
                    Err(error) => file.explain(error),
                }
            }
            Err(error) => {
                let error = error.clone();
                return self.fail(code::CANTOPEN, &error);
            }
        };
        let code = match (error.kind(), error.sqlite_code() & 0xff) {
            (kind, _) if was_interrupted && kind != Kind::Unknown => code::INTERRUPT,
            // After a failed commit, SQLITE_BUSY would say that the transaction is still open.
            (_, code::BUSY) if otherwise == code::IOERR_LOCK => error.sqlite_code(),
            (_, code @ (code::FULL | code::CANTOPEN | RUN_AGAIN)) => code,
            _ if error.sqlite_code() == FENCED_OFF => FENCED_OFF,
            (Kind::Unknown, _) => code::IOERR_FSYNC,
            (Kind::NoMemory, _) => code::IOERR_NOMEM,
            _ => otherwise,
        };
        self.fail(code, &error)
    }

    pub(super) fn fail(&mut self, code: c_int, error: &Error) -> c_int {
        (self.last_error, self.last_code) = (error.to_string(), code);
        if [code::IOERR, code::FULL, code::CANTOPEN].contains(&(code & 0xff)) {
            exchange_new_error(self.last_error.clone());
        }
        match error.kind() {
            Kind::Unknown => self.outcomes.commits += 1,
            _ if code == code::INTERRUPT => {}
            Kind::TransactionLost | Kind::Retry | Kind::Stale => self.outcomes.losses += 1,
            _ => {}
        }
        if code & 0xff != code::BUSY && code != RUN_AGAIN && code != code::INTERRUPT {
            self.connection.api.log(code, &self.last_error);
            log::error(format_args!("{error}"));
        }
        code
    }

    pub(super) fn commit(&mut self) -> c_int {
        self.call(code::IOERR_WRITE, |file, host| {
            block::check(file, host)?;
            file.sync(host).map(|()| code::OK)
        })
    }

    /// Returns an error code if the statement that is ending has seen rows that may never be committed.
    pub(super) fn confirm(&mut self) -> c_int {
        // SQLite gets here at the end of each commit, and never in a rollback.
        self.outcomes.commits += 1;
        self.call(code::IOERR_WRITE, |file, _| file.confirm().map(|()| code::OK))
    }

    /// Fails if another VFS that wraps ours makes writing unsafe. Writing is unsafe if that VFS does not forward xFileControl
    /// calls. It is also unsafe if this database's journal could be mistaken for that of an ordinary database at the same path.
    pub(super) fn check_stack(&self) -> Result<()> {
        if !self.gets_controls {
            return Err(Error::invalid(
                "a VFS above dqlitepy withholds xFileControl, so a commit could go unnoticed: make it pass those calls on",
            ));
        }
        if self.names.is_ambiguous() {
            return Err(Error::invalid(format!(
                "under another VFS its journal would be taken for that of the plain database {}: give the URI another path",
                self.names.path().display()
            )));
        }
        Ok(())
    }

    /// Fails if another connection than the opener uses the file. A program can share SQLite's cache without `cache=shared`, by a
    /// flag that xOpen does not get. Under `dqlitepy run` the file behaves as a local one does, so it may be shared.
    pub(super) fn check_opener(&self) -> Result<()> {
        if self.opener == self.connection.address() || self.names.is_placeholder() {
            return Ok(());
        }
        Err(Error::sql(
            code::CANTOPEN,
            "this connection shares SQLite's cache with an earlier one, so it would get that one's keys, and lose its own, such \
             as a fence. What to do: open it without SQLITE_OPEN_SHAREDCACHE and sqlite3_enable_shared_cache",
        ))
    }

    pub(super) fn pragma(&mut self, name: &str, value: Option<&str>) -> Answer<'_> {
        if name.eq_ignore_ascii_case("dqlitepy_error") {
            return Answer::Text(&self.last_error);
        }
        if name.eq_ignore_ascii_case("dqlitepy_error_code") {
            self.answer = self.last_code.to_string();
            return Answer::Text(&self.answer);
        }
        if name.eq_ignore_ascii_case("dqlitepy_warning") {
            return Answer::Text(&self.warning);
        }
        if name.eq_ignore_ascii_case("dqlitepy_outcomes") {
            self.answer = format!("{} {}", self.outcomes.commits, self.outcomes.losses);
            return Answer::Text(&self.answer);
        }
        if name.eq_ignore_ascii_case("dqlitepy_new_error") {
            self.answer = exchange_new_error(String::new());
            return Answer::Text(&self.answer);
        }
        if name.eq_ignore_ascii_case("dqlitepy_is_writing") {
            return Answer::Text(if self.is_writing { "1" } else { "0" });
        }
        if name.eq_ignore_ascii_case("dqlitepy_takes_backup") {
            let takes_backup = self.local.is_some() && File::is_any_open();
            return Answer::Text(if takes_backup { "1" } else { "0" });
        }
        if name.eq_ignore_ascii_case("dqlitepy_database") {
            return Answer::Text(self.file.as_ref().map_or("", File::name));
        }
        self.pragmas.answer(name, value, self.connection.place())
    }
}
