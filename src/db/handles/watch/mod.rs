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

use crate::client::{Change, Changed};
use crate::db::handles::bound_statement::BoundStatement;
use crate::db::handles::rows::ResultRows;
use crate::db::handles::session::Subscription;
use crate::db::sql::Kind as Sql;
use crate::db::sql::value::check_total;
use crate::error::{Error, Result};
use hub::Hub;

/// A watched query. A watcher handle of the C API refers to one.
pub(crate) struct Watcher {
    hub: Arc<Hub>,
    id: u64,
    query: Arc<BoundStatement>,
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

    /// Returns the rows if they differ from the last ones, or None if they have not within `wait`.
    pub(crate) fn next(&self, wait: Duration) -> Result<Option<ResultRows>> {
        let (deadline, session) = (Instant::now() + wait, self.query.session());
        loop {
            if let Some(parts) = self.hub.update(|board| board.take(self.id, Instant::now()))? {
                session.note_watched_rows();
                let rows = ResultRows::empty(Arc::clone(session), Some(Arc::clone(&self.query.sql)));
                return Ok(Some(rows.with_parts(parts)));
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(None);
            }
            let (sender, ready) = mpsc::channel();
            if let Err(subscription) = self.on_ready(|| Box::new(move |_| _ = sender.send(())))? {
                // The next round tells what has happened.
                let _ = ready.recv_timeout(left);
                subscription.end();
            }
        }
    }

    /// Like `SharedSession::on_change`, for the moment at which `next` has rows or an error. The version is always 0.
    pub(crate) fn on_ready(&self, ready: impl FnOnce() -> Changed) -> Result<std::result::Result<u64, Subscription>> {
        let (hub, id) = (Arc::clone(&self.hub), self.id);
        Ok(match self.hub.update(|board| board.wait(id, Instant::now(), ready))? {
            Change::Made(version) => Ok(version),
            Change::Awaited(ticket) => Err(Subscription::new(move || drop(hub.update(|it| it.forget(id, ticket))))),
        })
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
