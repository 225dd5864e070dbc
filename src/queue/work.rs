//! Defines the database calls that can be submitted to a `Queue` for asynchronous execution, and their results.

use std::sync::Arc;

use crate::client::{Cancel, Connector, WakeSlot, cancelled};
use crate::db::{
    Answer, BoundStatement, Changes, Manner, PreparedStatement, ResultRows, SharedSession, Ticket, leaves_open,
};
use crate::error::{Error, Kind, Result};
use crate::limits::{self, Timeout};
use crate::node::Node;
use crate::open;

/// A request for the queue to execute. It owns all its data, and borrows nothing from the caller.
pub(crate) enum Work {
    OpenOnNode(Arc<Node>, String),
    OpenAt(Arc<Connector>, String),
    OpenUri(String),
    /// Executes SQL text that may contain any number of statements.
    Script(Arc<SharedSession>, String),
    Select(Arc<SharedSession>, String),
    Prepare(Arc<SharedSession>, String),
    Exec(BoundStatement),
    Query(BoundStatement),
    Batch(BoundStatement),
    Whole(Arc<SharedSession>, Vec<BoundStatement>),
    Request(Arc<SharedSession>, Manner, Box<[u8]>),
    LoadRows(Arc<ResultRows>),
    CloseRows(Arc<ResultRows>),
    CloseSession(Arc<SharedSession>),
    /// Any other blocking call. With a session it runs in that session's order, and a cancellation interrupts it.
    Call(Option<Arc<SharedSession>>, Box<dyn FnOnce() -> Result<Outcome> + Send>),
}

/// The result of a request, except for a plain error.
pub(crate) enum Outcome {
    Done,
    Changed(Changes),
    Session(Box<SharedSession>),
    /// The prepared statement (None if the SQL text held none), and the byte offset at which the unparsed text begins.
    Prepared(Option<PreparedStatement>, usize),
    Rows(ResultRows),
    /// The result of each statement of a whole transaction.
    Committed(Vec<ResultRows>),
    Answer(Answer),
    /// A whole transaction has failed because of the statement at this position.
    FailedAt(usize, Error),
    /// The new version (change counter) of a database that has changed.
    Version(u64),
    /// The number of a lease's grant.
    Grant(u64),
    Text(Vec<u8>),
    /// An answer with rows, and the caller's handle of these rows if more follow, or else 0.
    NextRows(Vec<u8>, u64),
}

/// The state needed to cancel one request.
pub(super) struct Cancellation {
    cancel: Arc<Cancel>,
    session: Option<Arc<SharedSession>>,
    /// The interrupt handle for a request that opens a session. Other requests are interrupted through their session.
    opening: Arc<WakeSlot>,
    /// None unless the request runs a statement.
    pub(super) ticket: Option<Arc<Ticket>>,
}

impl Work {
    /// Returns the session that this request uses, or None if the request opens a session. A session's requests run in order.
    pub(super) fn session(&self) -> Option<&Arc<SharedSession>> {
        match self {
            Self::OpenOnNode(..) | Self::OpenAt(..) | Self::OpenUri(_) => None,
            Self::Script(session, _) | Self::Select(session, _) | Self::Prepare(session, _) => Some(session),
            Self::Exec(bound) | Self::Query(bound) | Self::Batch(bound) => Some(bound.session()),
            Self::LoadRows(rows) | Self::CloseRows(rows) => Some(rows.session()),
            Self::Whole(session, _) | Self::Request(session, ..) | Self::CloseSession(session) => Some(session),
            Self::Call(session, _) => session.as_ref(),
        }
    }

    /// Returns true if the request releases a resource. Such a request cannot be cancelled.
    pub(super) fn closes(&self) -> bool {
        matches!(self, Self::CloseRows(_) | Self::CloseSession(_))
    }

    fn ticket(&self, id: u64) -> Option<Arc<Ticket>> {
        let begins = match self {
            Self::Script(_, sql) | Self::Select(_, sql) => leaves_open(sql),
            Self::Exec(bound) | Self::Query(bound) | Self::Batch(bound) => bound.begins_transaction(),
            Self::Request(_, how, request) => how.begins(request),
            Self::Whole(..) | Self::LoadRows(_) | Self::Call(Some(_), _) => false,
            _ => return None,
        };
        Some(Ticket::new(id, begins))
    }

    /// Returns the outcome if the request is one query that no other must precede, and `attempt` has its rows. After None, `run`
    /// makes the whole call, and so reports every error.
    pub(super) fn try_at_once(&self, attempt: impl FnOnce(&BoundStatement) -> Option<ResultRows>) -> Option<Outcome> {
        self.session().filter(|it| !it.is_engaged() && it.unseen.is_settled())?;
        match self {
            Self::Query(bound) => attempt(bound).map(loaded),
            Self::Select(session, sql) => attempt(&BoundStatement::of_short_text(session, sql)?).map(loaded),
            Self::Request(session, how, request) => {
                session.request_at_once(*how, request, attempt).map(Outcome::Answer)
            }
            _ => None,
        }
    }

    pub(super) fn run(self, cancellation: &Cancellation) -> Result<Outcome> {
        let session = self.session().cloned();
        let mut failed = None;
        let is_inside = || session.as_ref().is_some_and(|it| it.in_transaction().unwrap_or(false));
        let (was_inside, watched) = (is_inside(), session.as_ref().zip(cancellation.ticket.as_ref()));
        if let Some((session, ticket)) = watched {
            session.unseen.enter(ticket, was_inside);
        }
        let done = cancellation.cancel.cover(|| self.call(cancellation, &mut failed));
        if let Some((session, ticket)) = watched {
            session.unseen.leave(ticket, done.is_err(), was_inside || is_inside());
        }
        let Some(session) = session else { return done };
        done.or_else(|error| {
            let error = match error.kind() {
                // It was open when the request was made.
                Kind::Misuse if session.is_closed() => Error::new(Kind::Shutdown, error.message()),
                _ => error,
            };
            session.note(&error);
            match failed {
                Some(at) => Ok(Outcome::FailedAt(at, error)),
                None => Err(error),
            }
        })
    }

    fn call(self, cancellation: &Cancellation, failed: &mut Option<usize>) -> Result<Outcome> {
        let opening = || Arc::clone(&cancellation.opening);
        let changed = |rows_affected| {
            Outcome::Changed(Changes {
                rowid: None,
                rows_affected,
            })
        };
        match self {
            Self::OpenOnNode(node, name) => node.open_session(&name, opening()).map(Box::new).map(Outcome::Session),
            Self::OpenAt(connector, name) => {
                SharedSession::open(&name, connector, opening(), Timeout::new(&limits::NODE_CALL))
                    .map(Box::new)
                    .map(Outcome::Session)
            }
            Self::OpenUri(uri) => open::open(&uri).map(Box::new).map(Outcome::Session),
            Self::Script(session, sql) => session.exec(&sql).map(Outcome::Changed),
            Self::Select(session, sql) => session.query(&sql).map(loaded),
            Self::Prepare(session, sql) => session
                .prepare(&sql)
                .map(|(found, tail)| Outcome::Prepared(found, tail)),
            Self::Exec(bound) => bound.exec().map(Outcome::Changed),
            Self::Query(bound) => bound.query().map(loaded),
            Self::Batch(bound) => bound.exec_batch().map(changed),
            Self::Whole(session, all) => session.run_whole(&all, failed).map(Outcome::Committed),
            Self::Request(session, how, request) => session.request(how, &request, failed).map(Outcome::Answer),
            Self::LoadRows(rows) => rows.load().map(|()| Outcome::Done),
            Self::Call(_, call) => call(),
            Self::CloseRows(rows) => rows.close().map(|()| Outcome::Done),
            Self::CloseSession(session) => {
                session.close();
                Ok(Outcome::Done)
            }
        }
    }
}

/// Makes `rows` non-blocking and wraps them in an `Outcome`, because a queue's caller must not block while it reads the rows.
fn loaded(rows: ResultRows) -> Outcome {
    rows.never_wait();
    Outcome::Rows(rows)
}

impl Cancellation {
    pub(super) fn of(work: &Work, id: u64) -> Self {
        Self {
            ticket: work.ticket(id),
            cancel: Arc::default(),
            session: work.session().cloned(),
            opening: Arc::default(),
        }
    }

    /// Cancels the request, whether it is running or waiting.
    pub(super) fn request(&self) {
        if let (Some(session), Some(ticket)) = (&self.session, &self.ticket) {
            session.unseen.note_cancelled(ticket);
        }
        match &self.session {
            Some(session) => session.wake().cancel(&self.cancel),
            None => self.opening.close(cancelled()),
        }
    }

    /// Returns `outcome` unchanged, with one exception: if a request has opened a session but was cancelled meanwhile, drops the
    /// session and returns the cancellation error.
    pub(super) fn explain(&self, outcome: Result<Outcome>) -> Result<Outcome> {
        match outcome {
            Ok(Outcome::Session(session)) => self.opening.check().map(|()| Outcome::Session(session)),
            outcome => outcome,
        }
    }
}
