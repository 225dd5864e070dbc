//! Lets `PagedSession` run on a real session.

use std::sync::Arc;
use std::time::Instant;

use dqlitepy_session_rules::transport::Transport;

use crate::client::{Broken, Conn, Connector};
use crate::db::polled_interrupts::Polled;
use crate::db::session::call::Call;
use crate::db::session::local_reads::{Reads, try_version};
use crate::db::session::replay::survey;
use crate::db::session::{Attempt, Place, Route, Session};
use crate::db::shared_state;
use crate::db::sql::{Statement, statements};
use crate::error::Result;

pub(crate) type PagedSession = dqlitepy_session_rules::paged::PagedSession<Session>;

impl Session {
    /// Runs `requests` so that `sqlite3_interrupt` ends their waits. An interrupt closes the connections, even after a success.
    fn polled<T>(&mut self, requests: impl FnOnce(&mut Self) -> T) -> T {
        let Some(polled) = Polled::begin(self.wake()) else {
            return requests(self);
        };
        let done = requests(self);
        if polled.end() {
            self.drop_connection("the call was interrupted");
        }
        done
    }
}

impl Transport for Session {
    type Conn = Conn;
    type Connector = Connector;
    type Reads = Reads;
    type Statement = Statement<'static>;

    fn new(connector: Arc<Self::Connector>, database: &str, reads: &Arc<Self::Reads>) -> Self {
        let mut session = Self::new(connector, database.to_owned(), Arc::default());
        session.reads = Arc::clone(reads);
        session
    }

    fn statement(sql: &'static str) -> Option<Self::Statement> {
        statements(sql).next()
    }

    fn as_read(statement: &Self::Statement) -> Self::Statement {
        statement.as_read()
    }

    fn watch(conn: &mut Self::Conn, deadline: Instant) -> std::result::Result<(), Broken> {
        // In the node's process, `Conn::unchanged_version` needs no shared memory.
        match conn.is_in_process() {
            true => Ok(()),
            false => shared_state::watch(conn, deadline),
        }
    }

    fn conn(&mut self) -> Attempt<&mut Self::Conn> {
        self.connection().conn()
    }

    fn announce_leases(&mut self, fences: String) {
        self.settings.fence = Some((0, fences));
    }

    fn let_interrupted_writer_pass(&mut self, deadline: Instant) -> Attempt<()> {
        survey::before_page_lock(self, deadline)
    }

    fn is_inside(&self) -> bool {
        Self::is_inside(self)
    }

    fn is_on_copy(&self) -> bool {
        self.place() == Place::Copy
    }

    fn keeps_receipts(&self) -> bool {
        self.leader.keeps_receipts()
    }

    fn note_applied(&mut self, index: u64) {
        self.connection().note_applied(index);
    }

    fn roll_back(&mut self, deadline: Instant) {
        if self.in_transaction() {
            self.polled(|session| session.roll_back(deadline));
        }
    }

    fn run(
        &mut self,
        statement: &Self::Statement,
        deadline: Instant,
        mut attempt: impl FnMut(&mut Self) -> Attempt<()>,
    ) -> Result<()> {
        self.polled(|session| session.execute(statement, &mut Call::Requests(&mut attempt), deadline))
            .map(drop)
    }

    fn attempts<T: Default>(
        &mut self,
        statement: &Self::Statement,
        deadline: Instant,
        mut attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        let mut result = T::default();
        let mut send = |session: &mut Self| attempt(session).map(|it| result = it);
        self.route = Route::Leader;
        self.polled(|session| session.run(statement, &mut Call::Requests(&mut send), Instant::now(), deadline))?;
        Ok(result)
    }

    fn try_own_copy(
        &mut self,
        statement: &Self::Statement,
        deadline: Instant,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<()>,
    ) -> bool {
        self.polled(|session| try_version(session, statement, &mut Call::Requests(attempt), deadline))
    }
}
