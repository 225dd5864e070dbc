//! Implements group commit: concurrent writes share one transaction and the cost of its commit.
//!
//! A thread that finds the session busy queues its statement as a `Ticket`. One waiting thread is chosen to run the commit. Once
//! the session is free, that thread runs all queued statements in one transaction and hands each thread its result. No success is
//! reported before the commit.

use std::sync::Arc;
use std::time::Instant;

use parking_lot::{Condvar, Mutex};

use crate::db::session::{Changes, Session};
use crate::db::sql::{Kind as Sql, Statement, statements};
use crate::error::{Error, Kind, Result};
use crate::limits;

/// A statement that is queued for group commit, with the condition variable on which its thread waits for the result.
pub(super) struct Ticket {
    pub(super) sql: Box<str>,
    turn: Mutex<Option<Assignment>>,
    told: Condvar,
}

/// The message that wakes a thread whose statement is queued for group commit.
pub(super) enum Assignment {
    /// The thread must run the next group commit: lock the session and execute the queued statements.
    Lead,
    /// Another thread has run the statement, with this result.
    Done(Result<Changes>),
}

/// The queue of threads whose writes wait for the same session.
#[derive(Default)]
pub(super) struct Group(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    waiting: Vec<Arc<Ticket>>,
    /// Whether a waiting thread has been chosen to run the next group commit.
    led: bool,
}

/// Returns true if `sql` can be part of a group commit: it is one statement that changes rows and returns none.
pub(super) fn groups(sql: &str) -> bool {
    // What fits no group need not be copied for one.
    if sql.len() > limits::GROUP_BYTES {
        return false;
    }
    let mut all = statements(sql);
    let fits = |statement: &Statement<'_>| {
        matches!(statement.kind, Sql::Insert | Sql::Change) && !statement.rows && !statement.taints_session()
    };
    all.next().is_some_and(|first| fits(&first)) && all.next().is_none()
}

impl Group {
    pub(super) fn waits(&self) -> bool {
        self.0.lock().led
    }

    pub(super) fn join(&self, sql: &str) -> Arc<Ticket> {
        let mut queue = self.0.lock();
        let leads = !std::mem::replace(&mut queue.led, true);
        let ticket = Arc::new(Ticket {
            sql: sql.into(),
            turn: Mutex::new(leads.then_some(Assignment::Lead)),
            told: Condvar::new(),
        });
        queue.waiting.push(Arc::clone(&ticket));
        ticket
    }

    /// Blocks until another thread has run the queued statement, or this thread is chosen to run the group commit. Returns None
    /// if the statement is still queued at the deadline.
    pub(super) fn wait(&self, ticket: &Arc<Ticket>, deadline: Instant) -> Option<Assignment> {
        let turn = ticket.wait(deadline);
        if turn.is_some() || self.leave(ticket) {
            return turn;
        }
        // Its statement is under way, on somebody else's call, whose deadline may be later.
        Some(ticket.wait(deadline + limits::GROUP_GRACE).unwrap_or_else(|| {
            Assignment::Done(Err(Error::new(
                Kind::Unknown,
                "no answer before the deadline: it is not known whether the statement was applied",
            )))
        }))
    }

    /// Dequeues the statements for one group commit, starting with the caller's statement `own`. Takes at most `limits::GROUP`
    /// statements and `limits::GROUP_BYTES` of SQL. If `deadline` is near, takes no statement except `own`. The other statements
    /// stay queued.
    pub(super) fn take(&self, own: &Arc<Ticket>, deadline: Instant) -> Vec<Arc<Ticket>> {
        let mut queue = self.0.lock();
        // In the order in which they came, behind the one that has to be among them.
        queue.waiting.sort_by_key(|ticket| !Arc::ptr_eq(ticket, own));
        let mut bytes = 0;
        // Who has waited long has little time left, and the others' statements would run within it.
        let hurried = deadline < Instant::now() + limits::GROUP_TIME;
        let most = if hurried { 1 } else { limits::GROUP };
        let fits = queue.waiting.iter().take(most).take_while(|ticket| {
            bytes += ticket.sql.len();
            bytes <= limits::GROUP_BYTES
        });
        let count = fits.count().max(1).min(queue.waiting.len());
        let taken = queue.waiting.drain(..count).collect();
        queue.led = !queue.waiting.is_empty();
        if let Some(next) = queue.waiting.first() {
            next.tell(Assignment::Lead);
        }
        taken
    }

    /// Removes `ticket` from the queue, and chooses the next waiting thread to run the group commit. Call it if the ticket's thread
    /// was chosen but cannot run the commit.
    pub(super) fn resign(&self, ticket: &Arc<Ticket>) {
        *ticket.turn.lock() = Some(Assignment::Lead);
        self.leave(ticket);
    }

    /// Removes a ticket from the queue. Returns false if it was already dequeued to be run.
    fn leave(&self, ticket: &Arc<Ticket>) -> bool {
        let mut queue = self.0.lock();
        let Some(at) = queue.waiting.iter().position(|other| Arc::ptr_eq(other, ticket)) else {
            return false;
        };
        queue.waiting.remove(at);
        if matches!(*ticket.turn.lock(), Some(Assignment::Lead)) {
            match queue.waiting.first() {
                Some(next) => next.tell(Assignment::Lead),
                None => queue.led = false,
            }
        }
        true
    }
}

impl Ticket {
    fn tell(&self, turn: Assignment) {
        *self.turn.lock() = Some(turn);
        self.told.notify_one();
    }

    fn wait(&self, deadline: Instant) -> Option<Assignment> {
        let mut turn = self.turn.lock();
        while turn.is_none() && !self.told.wait_until(&mut turn, deadline).timed_out() {}
        turn.take()
    }
}

/// Delivers each result to the thread that waits for it. Returns the result of `own`, the calling thread's statement.
pub(super) fn deliver(tickets: &[Arc<Ticket>], results: Vec<Result<Changes>>, own: &Arc<Ticket>) -> Result<Changes> {
    let mut mine = Err(Error::internal("the leader of a group has no result"));
    for (ticket, result) in tickets.iter().zip(results) {
        if Arc::ptr_eq(ticket, own) {
            mine = result;
        } else {
            ticket.tell(Assignment::Done(result));
        }
    }
    mine
}

pub(super) fn run(session: &mut Session, sqls: &[&str], deadline: Instant) -> Vec<Result<Changes>> {
    let together = sqls.len() > 1 && !session.in_transaction() && !session.is_tainted();
    let mut results = if together {
        commit_together(session, sqls, deadline)
    } else {
        vec![None; sqls.len()]
    };
    results
        .iter_mut()
        .zip(sqls)
        .map(|(result, sql)| result.take().unwrap_or_else(|| exec(session, sql, deadline)))
        .collect()
}

/// Runs the statements in one transaction. A result of None means that the statement had no effect and must be retried alone.
fn commit_together(session: &mut Session, sqls: &[&str], deadline: Instant) -> Vec<Option<Result<Changes>>> {
    let none = vec![None; sqls.len()];
    let all: Vec<_> = sqls.iter().flat_map(|sql| statements(sql)).collect();
    let begun = match session.begin_with(&all, deadline) {
        Ok(Some(begun)) => begun,
        // The database is locked by others: the wait for it was everybody's.
        Err(error) if error.kind() == Kind::Sql => return vec![Some(Err(error)); sqls.len()],
        Ok(None) | Err(_) => return none,
    };
    let whole = session.is_inside() && begun.answers.iter().all(Option::is_some);
    if !whole || begun.defers_checks {
        session.roll_back(deadline);
        return none;
    }
    match exec(session, "COMMIT", deadline) {
        Ok(_) => begun.answers,
        // Refused, or not even asked.
        Err(error) if session.is_inside() || matches!(error.kind(), Kind::TransactionLost | Kind::Sql) => {
            session.roll_back(deadline);
            none
        }
        Err(error) => {
            session.roll_back(deadline);
            let failed = |done: Result<Changes>| done.and(Err(error.clone()));
            begun.answers.into_iter().map(|answer| answer.map(failed)).collect()
        }
    }
}

fn exec(session: &mut Session, sql: &str, deadline: Instant) -> Result<Changes> {
    session.exec_all(sql, deadline, |_, _| ())
}
