//! Tracks the unfinished query result that holds a session's connection between calls.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use super::SharedSession;
use crate::db::handles::feed::Feed;
use crate::db::session::Session;
use crate::db::session::failure::Failed;
use crate::db::session::part::Part;
use crate::db::sql::Statement;
use crate::error::{Error, Result};
use crate::limits;

/// SQLite's code for a statement that a rollback has ended.
const ABORT_ROLLBACK: i32 = 516;

impl SharedSession {
    /// Call it inside `call`, after a query whose further rows are to be received by the `ResultRows` with the id `rows`.
    pub(in crate::db::handles) fn begin_streaming(&self, rows: u64, feed: &Arc<Feed>) {
        *self.feed.lock() = Some(Arc::clone(feed));
        self.streaming.store(rows, Ordering::Release);
    }

    /// Receives the next part of the unfinished result. The session is free again after the last part or an error.
    pub(in crate::db::handles) fn next_rows(
        &self,
        statement: &Statement<'_>,
        part: &mut Part,
        deadline: Instant,
    ) -> Result<()> {
        let mut core = self.core.lock();
        let received = core.next_rows(statement, part, deadline);
        if received.is_err() || part.is_last() {
            self.end_streaming(&mut core);
        }
        received
    }

    /// Ends the unfinished result because of `failed`. Returns the error to report to the caller.
    pub(in crate::db::handles) fn abort_rows(&self, statement: &Statement<'_>, failed: Failed) -> Error {
        let mut core = self.core.lock();
        let error = core.abort_rows(statement, failed);
        self.end_streaming(&mut core);
        error
    }

    /// Ends the unfinished result before its last row. Its statement must only read.
    pub(in crate::db::handles) fn stop_rows(&self, statement: &Statement<'_>) -> Result<()> {
        let mut core = self.core.lock();
        let stopped = core.stop_rows(statement, self.deadline());
        self.end_streaming(&mut core);
        stopped
    }

    /// Closes the connection of the unfinished result.
    fn drop_rows(&self) {
        let mut core = self.core.lock();
        core.drop_rows();
        self.end_streaming(&mut core);
    }

    fn end_streaming(&self, core: &mut Session) {
        let mut feed = self.feed.lock();
        *feed = None;
        self.streaming.store(0, Ordering::Release);
        self.leave(core);
    }

    /// Returns true while an unfinished result holds the connection.
    pub(super) fn is_streaming(&self) -> bool {
        self.streaming.load(Ordering::Acquire) != 0
    }

    /// Fails if an unfinished result holds the connection. First receives the rows behind a short first part, because a result that
    /// fits into a usual first part must never make another call fail.
    pub(super) fn check_free(&self, deadline: Instant) -> Result<()> {
        let feed = self.feed.lock().clone();
        if let Some(feed) = feed.filter(|_| self.core.try_lock().is_some_and(|mut core| core.is_paused())) {
            // The result's reader gets any error.
            let _ = feed.keep_rest(0, deadline, |part| self.next_rows(&feed.sql.get(), part, deadline));
        }
        if self.is_streaming() {
            return Err(Error::misuse(format!(
                "the session on {:?} is still sending rows: read them to their end or close them first, or use another \
                 session",
                self.database
            )));
        }
        Ok(())
    }

    /// Receives the rest of an unfinished result, so that the statement `next` can run. If that result fails, `next` fails too: it
    /// could otherwise commit without a failed write, or run outside its transaction. A rollback still runs, because callers rarely
    /// check its result.
    #[cold]
    pub(super) fn keep_unread_rows(&self, next: &str, deadline: Instant) -> Result<()> {
        let Some(feed) = self.feed.lock().clone() else {
            return Ok(());
        };
        let kept = feed.keep_rest(limits::KEPT_ROWS.min(self.max_result()), deadline, |part| {
            // A cancelled call ends the result, as it would while the part arrives.
            if self.wake.go_on().is_err() {
                self.wake.interrupt();
            }
            self.next_rows(&feed.sql.get(), part, deadline)
        });
        if Statement::of(next).begins_with("ROLLBACK") {
            if self.in_transaction.load(Ordering::Acquire) {
                self.drop_rows_for_rollback(&feed);
            }
            if !self.is_streaming() {
                return Ok(());
            }
        }
        kept.map_err(|error| error.at("this statement has not run, because of the unread rows of an earlier one"))
    }

    /// Closes the connection if `feed` still has it. The reader gets an error behind the rows that were kept.
    pub(super) fn drop_rows_for_rollback(&self, feed: &Feed) {
        feed.fail_with(|| {
            self.drop_rows();
            Error::sql(ABORT_ROLLBACK, "a rollback has discarded the remaining rows")
        });
    }

    /// Interrupts the thread that is waiting for more rows of the query result with the id `rows`. Does nothing if all rows have
    /// arrived.
    pub(in crate::db::handles) fn interrupt_rows(&self, rows: u64) {
        let _feed = self.feed.lock();
        if self.streaming.load(Ordering::Acquire) == rows {
            self.wake.interrupt();
        }
    }
}
