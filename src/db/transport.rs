//! Lets `PagedSession` run on a real session.

use std::sync::Arc;
use std::time::Instant;

use dqlitepy_session::transport::Transport;

use crate::client::{Broken, Conn, Connector};
use crate::db::session::failure::Failed;
use crate::db::session::local_reads::Reads;
use crate::db::session::{Attempt, Session};
use crate::db::shared_state;
use crate::db::sql::{Statement, statements};
use crate::error::Result;

pub(crate) type PagedSession = dqlitepy_session::paged::PagedSession<Session>;

impl Transport for Session {
    type Conn = Conn;
    type Connector = Connector;
    type Reads = Reads;
    type Statement = Statement<'static>;

    fn new(connector: Arc<Self::Connector>, database: &str, reads: &Arc<Self::Reads>) -> Self {
        let mut session = Self::new(connector, database.to_owned(), Arc::default());
        session.set_reads(reads);
        session
    }

    fn statement(sql: &'static str) -> Option<Self::Statement> {
        statements(sql).next()
    }

    fn as_read(statement: &Self::Statement) -> Self::Statement {
        statement.as_read()
    }

    fn watch(conn: &mut Self::Conn, deadline: Instant) -> std::result::Result<(), Broken> {
        shared_state::watch(conn, deadline)
    }

    fn conn(&mut self) -> Attempt<&mut Self::Conn> {
        Self::conn(self)
    }

    fn announce_leases(&mut self, fences: String) {
        self.features.fence = Some((0, fences));
    }

    fn is_inside(&self) -> bool {
        Self::is_inside(self)
    }

    fn is_on_copy(&self) -> bool {
        Self::is_on_copy(self)
    }

    fn has_current_leader(&self) -> bool {
        Self::has_current_leader(self)
    }

    fn note_applied(&mut self, index: u64) {
        Self::note_applied(self, index);
    }

    fn take_back(&mut self, deadline: Instant) {
        Self::take_back(self, deadline);
    }

    fn run(
        &mut self,
        statement: &Self::Statement,
        deadline: Instant,
        attempt: impl FnMut(&mut Self) -> Attempt<()>,
    ) -> Result<()> {
        Self::run(self, statement, deadline, attempt)
    }

    fn attempts<T: Default>(
        &mut self,
        statement: &Self::Statement,
        deadline: Instant,
        attempt: impl FnMut(&mut Self) -> Attempt<T>,
    ) -> Result<T> {
        Self::attempts(self, statement, deadline, attempt)
    }

    fn try_own_copy(
        &mut self,
        statement: &Self::Statement,
        deadline: Instant,
        attempt: &mut impl FnMut(&mut Self) -> Attempt<()>,
    ) -> bool {
        Self::try_own_copy(self, statement, deadline, attempt)
    }

    fn resolve(&mut self, statement: &Self::Statement, failed: Failed, deadline: Instant) -> Attempt<()> {
        Self::resolve(self, statement, failed, deadline).map(drop)
    }
}
