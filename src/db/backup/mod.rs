//! Exports whole databases as SQLite files or pages, and imports them from SQLite files and scripts.
//!
//! Each operation uses its own connection. Closing it discards the operation's PRAGMA settings and frees the leader's buffers.
//! The session's timeout applies to each step, not to the whole operation.

mod check;
mod dump;
mod file;
mod plan;
mod restore;
mod scratch;
mod script;
mod snapshot;
mod source;
mod staging;
mod whole_dump;

use std::path::Path;
use std::time::Instant;

use crate::client::{Broken, Conn};
use crate::db::handles::session::SharedSession;
use crate::db::reindex;
use crate::db::session::failure::{code, failure};
use crate::db::session::{Changes, Session};
use crate::db::sql::statements;
use crate::engine::sqlite::SqliteFile;
use crate::error::{Error, Kind, Result};
use crate::limits;
use crate::pages::Version;
use crate::wire::{Response, Writer};

pub(crate) use restore::Restore;
pub(crate) use restore::older_member;
pub(crate) use snapshot::Snapshot;

/// A progress callback. It gets the amount that is done and the total, and returns false to cancel the operation.
pub(crate) type Report<'a> = &'a mut dyn FnMut(u64, u64) -> bool;

impl SharedSession {
    /// Writes a consistent snapshot of the database, taken during the call, to the file `target`.
    pub(crate) fn dump(&self, target: &Path, report: Report<'_>) -> Result<()> {
        self.aside(report, |task| dump::dump(task, target))
    }

    /// Passes the pages changed after version `since` to `take`, one range of consecutive pages per call. `take` gets a
    /// description of the snapshot, the range's first page number and its bytes, and returns false to cancel. If no page has
    /// changed, `take` is called once with no bytes.
    /// `at` is the index of a hold, or None for the present state.
    pub(crate) fn read_pages(
        &self,
        since: Version,
        at: Option<u64>,
        take: &mut dyn FnMut(&Snapshot, u32, &[u8]) -> bool,
    ) -> Result<()> {
        self.aside(&mut |_, _| true, |task| {
            let Some(mut reader) = snapshot::Reader::open(task, since, at)? else {
                let message = "the leader runs go-dqlite, and cannot send pages: upgrade it, or dump the database";
                return Err(failure(code::NOT_OPEN, message));
            };
            let snapshot = reader.snapshot;
            let mut take = |first, bytes: &[u8]| match take(&snapshot, first, bytes) {
                true => Ok(()),
                false => Err(Error::new(Kind::Interrupted, "ended by the callback")),
            };
            if reader.is_done() {
                return take(0, &[]);
            }
            while !reader.is_done() {
                reader.next(task, &mut take)?;
            }
            Ok(())
        })
    }

    /// Makes the leader keep all databases as they are, until the next call or the session's end. Returns the log index.
    pub(crate) fn hold_databases(&self) -> Result<u64> {
        let (conn, index) = self.aside(&mut |_, _| true, snapshot::hold)?;
        self.call(|_, _| {
            *self.hold.lock() = Some(Box::new(conn));
            Ok(index)
        })
    }

    /// Replaces the database by a SQLite file.
    pub(crate) fn restore(&self, restore: &Restore<'_>, report: Report<'_>) -> Result<()> {
        self.fill(report, |task| {
            restore.run(task).inspect_err(|error| {
                if error.kind() == Kind::Unknown {
                    task.own.note_undecided(task.taken);
                }
            })?;
            reindex::after_restore(&mut task.own.sibling(), restore.source, task.deadline());
            Ok(())
        })
    }

    /// Loads everything in the SQLite file `source` into the database.
    pub(crate) fn load_file(&self, source: &Path, report: Report<'_>) -> Result<()> {
        self.fill(report, |task| file::load(task, source))
    }

    /// Loads an SQL script into the database, batching its statements into transactions.
    pub(crate) fn load_script(&self, sql: &str, report: Report<'_>) -> Result<()> {
        self.fill(report, |task| script::load(task, sql))
    }

    /// Runs a restore or a load.
    fn fill(&self, report: Report<'_>, body: impl FnOnce(&mut Task<'_>) -> Result<()>) -> Result<()> {
        self.aside(report, |task| {
            task.check_alone()?;
            let deadline = task.deadline();
            task.own.check_reserved("CREATE", deadline)?;
            body(task)
        })
    }

    /// Runs a dump, restore or load on a separate connection. The caller's session stays locked meanwhile.
    fn aside<T>(&self, report: Report<'_>, body: impl FnOnce(&mut Task<'_>) -> Result<T>) -> Result<T> {
        self.call(|core, _| {
            body(&mut Task {
                session: self,
                inside: core.in_transaction(),
                own: core.sibling(),
                taken: None,
                watch: Watch {
                    session: self,
                    report,
                    told: None,
                    stand: (0, 0),
                },
            })
        })
    }
}

/// The state of one dump, restore or load.
struct Task<'a> {
    session: &'a SharedSession,
    /// Whether the caller's session is inside a transaction.
    inside: bool,
    own: Session,
    /// The id of the connection that `take_connection` returned last.
    taken: Option<Writer>,
    watch: Watch<'a>,
}

impl Task<'_> {
    /// Returns the deadline for a request that starts now, based on the timeout of the caller's session.
    fn deadline(&self) -> Instant {
        self.session.deadline()
    }

    /// Fails if the caller's session is in a transaction, because an import or restore uses a second connection, which would wait
    /// for any write lock that this transaction holds.
    fn check_alone(&self) -> Result<()> {
        if self.inside {
            return Err(Error::misuse(
                "the session is inside a transaction, which a load cannot be part of: commit it or roll it back first",
            ));
        }
        Ok(())
    }

    fn exec(&mut self, sql: &str) -> Result<Changes> {
        let deadline = self.deadline();
        match statements(sql).next() {
            Some(statement) => self.own.exec(&statement, deadline),
            None => Ok(Changes::default()),
        }
    }

    /// Disables foreign key checks, so that child rows may be loaded before their parent rows. Call it before each transaction:
    /// SQLite ignores the PRAGMA inside a transaction, and a reconnect enables the checks again.
    fn ignore_foreign_keys(&mut self) -> Result<()> {
        let off = "PRAGMA foreign_keys = OFF";
        match self.exec(off) {
            // A lost connection reports once that it had such a setting: the one of the transaction before.
            Err(error) if error.kind() == Kind::SettingsLost => self.exec(off),
            done => done,
        }
        .map(drop)
    }

    fn texts(&mut self, sql: &str) -> Result<Vec<String>> {
        let deadline = self.deadline();
        self.own.texts(sql, deadline)
    }

    /// Connects to the leader, and waits until it has applied everything that was committed before the call.
    fn catch_up(&mut self) -> Result<()> {
        match self.texts("SELECT 1") {
            Err(error) if !is_damage(&error) => Err(error),
            _ => Ok(()),
        }
    }

    /// Takes the connection out of the task's session, for requests other than SQL. The next statement opens a new connection.
    fn take_connection(&mut self) -> Result<Conn> {
        self.taken = self.own.leader.writer();
        let conn = self
            .own
            .leader
            .close()
            .ok_or_else(|| Error::internal("not connected"))?;
        self.own = self.own.sibling();
        self.session.wake().check()?;
        Ok(conn)
    }

    /// Runs `body` on a second connection. The task's first connection keeps its transaction open meanwhile.
    fn on_second_connection<T>(&mut self, body: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let second = self.own.sibling();
        let first = std::mem::replace(&mut self.own, second);
        let done = body(self);
        self.own = first;
        self.session.wake().check()?;
        done
    }

    /// Converts a failed or unexpected answer to an error. The request must be one that changes nothing.
    fn failure(&self, request: &str, answer: std::result::Result<Response<'_>, Broken>) -> Error {
        match answer {
            Err(broken) => self.broken(broken),
            Ok(Response::Failure {
                code: code::NOT_LEADER | code::NOT_OPEN,
                ..
            }) => Error::new(Kind::Retry, "the leader has changed; a retry is safe"),
            Ok(Response::Failure { code, message }) => failure(code, &String::from_utf8_lossy(message)),
            Ok(other) => Error::internal(format!("{request} was answered with {}", other.name())),
        }
    }

    /// Returns the error for a broken connection. If the session was interrupted, returns the interrupt's error instead.
    fn broken(&self, broken: Broken) -> Error {
        match self.session.wake().check() {
            Err(why) => why,
            Ok(()) => broken.into_error(),
        }
    }
}

/// Returns true if the error means that the database or its schema is corrupt.
fn is_damage(error: &Error) -> bool {
    const CORRUPT: i32 = 11;
    error.sqlite_code() & 0xff == CORRUPT
}

/// Reports the progress of an operation, and notices when it is cancelled.
struct Watch<'a> {
    session: &'a SharedSession,
    report: Report<'a>,
    told: Option<Instant>,
    stand: (u64, u64),
}

impl Watch<'_> {
    /// Reports the progress. Fails if the operation was cancelled or interrupted.
    fn at(&mut self, done: u64, total: u64) -> Result<()> {
        self.stand = (done, total);
        self.session.wake().check()?;
        let often = self.told.is_some_and(|told| told.elapsed() < limits::REPORT);
        if often && done != total {
            return Ok(());
        }
        self.told = Some(Instant::now());
        if (self.report)(done, total) {
            return Ok(());
        }
        Err(Error::new(Kind::Interrupted, "ended by the progress callback"))
    }

    /// Runs `body`, a long read of `file`, and polls the progress callback meanwhile so that the caller can cancel the read.
    fn over<T>(&mut self, file: &SqliteFile, body: impl FnOnce() -> Result<T>) -> Result<T> {
        let mut why = None;
        let (done, total) = self.stand;
        let mut stop = || match self.at(done, total) {
            Ok(()) => false,
            Err(error) => {
                why = Some(error);
                true
            }
        };
        let found = file.stoppable(&mut stop, body);
        why.map_or(found, Err)
    }
}
