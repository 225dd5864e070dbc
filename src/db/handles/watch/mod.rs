//! Gives the rows of a query at once, and again whenever they differ (docs/internals/adr/0027).
//!
//! | file | job |
//! | --- | --- |
//! | `vet` | refuses the queries whose rows can change without a commit |
//! | `board` | decides which query runs next, and what its watcher gets |
//! | `run` | runs one query, and asks the node which pages it has read |
//! | `hub` | has the threads and sessions that the watchers of one database share |

mod board;
mod hub;
mod run;
mod vet;

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use crate::client::{Change, Changed, Wake, interrupted};
use crate::db::handles::bound_statement::BoundStatement;
use crate::db::handles::rows::ResultRows;
use crate::db::handles::session::Subscription;
use crate::db::sql::Kind as Sql;
use crate::db::sql::value::check_total;
use crate::error::{Error, Result};
pub(crate) use board::Until;
use hub::Hub;

/// A watched query. A watcher handle of the C API refers to one.
pub(crate) struct Watcher {
    hub: Arc<Hub>,
    id: u64,
    query: Arc<BoundStatement>,
}

/// What wakes a thread in `Watcher::wait`.
enum Event {
    Ready,
    /// The watcher's session was interrupted or closed.
    Session,
}

struct SessionWaker(mpsc::Sender<Event>);

impl Wake for SessionWaker {
    fn wake(&self) {
        // The wait may have ended.
        let _ = self.0.send(Event::Session);
    }

    fn is_alive(&self) -> bool {
        true
    }
}

impl Watcher {
    /// Sends no request. The query first runs when its rows are wanted.
    pub(crate) fn open(query: BoundStatement) -> Result<Self> {
        let statement = query.sql.get();
        if statement.kind != Sql::Read || statement.begins_with("EXPLAIN") {
            return Err(Error::invalid(
                "only a SELECT can be watched, and this statement is none; nothing has run",
            ));
        }
        check_total(query.first(), statement.text)?;
        vet::check(statement.text, query.first(), &vet::Views::new())?;
        let query = Arc::new(query);
        let (hub, id) = Hub::join(&query)?;
        Ok(Self { hub, id, query })
    }

    /// Returns the rows if they differ from the last ones, or None if they have not within `wait`. Before it returns None, it also
    /// waits for a run that is due.
    pub(crate) fn next(&self, wait: Duration) -> Result<Option<ResultRows>> {
        let (deadline, interrupts) = (Instant::now() + wait, self.query.session().interrupts());
        while Instant::now() < deadline {
            if self.wait(Until::NewRows, Some(deadline), interrupts)?
                && let Some(rows) = self.take()?
            {
                return Ok(Some(rows));
            }
        }
        self.wait(Until::Refreshed, None, interrupts)?;
        self.take()
    }

    /// Returns the rows for which a wait has just ended, if it has found new ones. Does not block.
    pub(crate) fn take(&self) -> Result<Option<ResultRows>> {
        let session = self.query.session();
        Ok(self.hub.update(|board| board.take(self.id))?.map(|parts| {
            session.note_watched_rows();
            ResultRows::empty(Arc::clone(session), Some(Arc::clone(&self.query.sql))).with_parts(parts)
        }))
    }

    /// Returns false at the deadline. Fails once the session's count of interrupts differs from `interrupts`.
    fn wait(&self, until: Until, deadline: Option<Instant>, interrupts: u64) -> Result<bool> {
        let (session, (sender, events)) = (self.query.session(), mpsc::channel());
        let _slot = session.wake_on_interrupt(Box::new(SessionWaker(sender.clone())));
        let Err(subscription) = self.on_ready(until, || Box::new(move |_| _ = sender.send(Event::Ready)))? else {
            return Ok(true);
        };
        let result = loop {
            if session.interrupts() != interrupts {
                break Err(interrupted());
            }
            let left = deadline.map_or(Duration::MAX, |it| it.saturating_duration_since(Instant::now()));
            match events.recv_timeout(left) {
                Ok(Event::Session) => {}
                event => break Ok(event.is_ok()),
            }
        };
        subscription.end();
        result
    }

    /// Like `SharedSession::on_change`, for the moment at which to call `take`. The version is always 0.
    pub(crate) fn on_ready(
        &self,
        until: Until,
        ready: impl FnOnce() -> Changed,
    ) -> Result<std::result::Result<u64, Subscription>> {
        let (hub, id) = (Arc::clone(&self.hub), self.id);
        Ok(
            match self.hub.update(|board| board.wait(id, until, Instant::now(), ready))? {
                Change::Made(version) => Ok(version),
                Change::Awaited(ticket) => Err(Subscription::new(move || drop(hub.update(|it| it.forget(id, ticket))))),
            },
        )
    }

    /// Ends the waiting calls. The last watcher also ends the shared threads and sessions.
    pub(crate) fn close(&self) {
        self.hub.leave(self.id);
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.close();
    }
}
