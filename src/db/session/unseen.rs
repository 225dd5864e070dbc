//! Keeps a queued transaction whole. Its caller may have submitted COMMIT before it could see that a statement has failed.
//!
//! A request is *blind* if it was submitted before the caller polled such a failure. It commits nothing, until a ROLLBACK has run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::SeqCst};
use std::time::Instant;

use parking_lot::Mutex;

use super::Session;
use super::transaction::{Cause, Transaction};
use crate::db::sql::{Kind as Sql, Statement, statements};
use crate::error::{Error, Result};

/// SQLITE_ABORT.
const ABORT: i32 = 4;

/// Tells when the caller has seen the result of a queued request. Request ids rise in the order of submission.
pub(crate) struct Ticket {
    id: u64,
    /// Whether the request would leave a new transaction open.
    begins: bool,
    /// The requests with a lower id were submitted without knowledge of the result. 0 after a success.
    seen_at: AtomicU64,
}

impl Ticket {
    pub(crate) fn new(id: u64, begins: bool) -> Arc<Self> {
        let seen_at = u64::MAX.into();
        Arc::new(Self { id, begins, seen_at })
    }

    pub(crate) fn note_polled(&self, next_id: u64) {
        self.seen_at.fetch_min(next_id, SeqCst);
    }
}

/// The failures of a session's queued requests that belong to a transaction.
#[derive(Default)]
pub(crate) struct Unseen {
    failed: Mutex<Vec<Arc<Ticket>>>,
    /// The cancelled requests, which may never run. Only when a later request runs is it known whether they were inside a
    /// transaction.
    cancelled: Mutex<Vec<Arc<Ticket>>>,
    is_blind: AtomicBool,
    /// The number of the session's requests that wait or run, on all queues.
    unfinished: AtomicUsize,
}

impl Unseen {
    pub(crate) fn note_submitted(&self) {
        self.unfinished.fetch_add(1, SeqCst);
    }

    pub(crate) fn note_finished(&self) {
        self.unfinished.fetch_sub(1, SeqCst);
    }

    /// Returns true if a new request would neither wait for an earlier one, nor be blind.
    pub(crate) fn is_settled(&self) -> bool {
        self.unfinished.load(SeqCst) == 0 && self.failed.lock().is_empty() && self.cancelled.lock().is_empty()
    }

    pub(crate) fn note_cancelled(&self, ticket: &Arc<Ticket>) {
        self.cancelled.lock().push(Arc::clone(ticket));
    }

    /// Decides whether the request is blind. Call it before the request runs, and `leave` afterwards.
    pub(crate) fn enter(&self, ticket: &Ticket, is_inside: bool) {
        let (mut failed, mut cancelled) = (self.failed.lock(), self.cancelled.lock());
        let skipped = cancelled.extract_if(.., |it| it.id < ticket.id);
        failed.extend(skipped.filter(|it| is_inside || it.begins));
        failed.retain(|it| it.seen_at.load(SeqCst) > ticket.id);
        self.is_blind.store(!failed.is_empty(), SeqCst);
    }

    /// Records a request's failure if it belongs to a transaction. `is_inside` tells whether a transaction was open before or
    /// after the request.
    pub(crate) fn leave(&self, ticket: &Arc<Ticket>, has_failed: bool, is_inside: bool) {
        self.is_blind.store(false, SeqCst);
        match has_failed && (is_inside || ticket.begins) {
            true => self.failed.lock().push(Arc::clone(ticket)),
            false => ticket.seen_at.store(0, SeqCst),
        }
    }
}

/// Returns true if a transaction is open after these statements, although none was before them.
pub(crate) fn leaves_open(sql: &str) -> bool {
    let mut transaction = Transaction::None;
    statements(sql).for_each(|it| transaction.advance(&it.kind));
    transaction.is_open()
}

impl Session {
    /// Keeps a blind request from committing. A ROLLBACK clears the recorded failures. Call it before each statement runs.
    #[inline]
    pub(super) fn check_unseen(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<()> {
        if statement.kind == Sql::Rollback {
            self.unseen.failed.lock().clear();
            self.unseen.is_blind.store(false, SeqCst);
        } else if self.unseen.is_blind.load(SeqCst) {
            return self.refuse_commit(statement, deadline);
        }
        Ok(())
    }

    #[cold]
    fn refuse_commit(&mut self, statement: &Statement<'_>, deadline: Instant) -> Result<()> {
        if !self.in_transaction() {
            return Err(Error::sql(
                ABORT,
                "the statement was queued for a transaction that has failed, and has not run. Poll the earlier results, then \
                 begin again",
            ));
        }
        if !self.is_inside() || !self.leader.transaction.is_committed_by(&statement.kind) {
            return Ok(());
        }
        self.roll_back(deadline);
        self.leader.transaction = Transaction::Lost {
            reason:
                "its commit was queued before the failure of one of its statements was polled; to commit in spite of a \
                     failure, poll that first"
                    .to_owned(),
            cause: Cause::Stopped,
        };
        self.leader.transaction.check()
    }
}
