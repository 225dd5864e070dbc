//! Replaces src/extension/database.rs, which finds the cluster through markers and files.

use std::cell::RefCell;
use std::ops::DerefMut;
use std::sync::Arc;
use std::time::Instant;

use dqlitepy_session_rules::paged::PagedSession;
use dqlitepy_session_rules::snapshot::{self, Shared};

use super::local_reads::Reads;
use super::session;
use crate::client::Connector;
use crate::error::Result;
use crate::page_cache::Cache;
use crate::world::Mutex;

pub(super) type Session = Box<PagedSession<session::Session>>;
pub(super) type Snapshot = snapshot::Snapshot<Database>;

pub(super) struct Database {
    pub(super) connector: Arc<Connector>,
    reads: Arc<Reads>,
    idle: RefCell<Vec<Session>>,
    pub(super) cache: Mutex<Cache>,
    pub(super) fences: String,
}

impl Database {
    pub(super) fn new(connector: Connector) -> Self {
        let (connector, idle, cache) = (Arc::new(connector), RefCell::default(), Mutex::default());
        Self {
            connector,
            reads: Arc::default(),
            idle,
            cache,
            fences: String::new(),
        }
    }
}

impl Shared for Database {
    type Transport = session::Session;
    type Session = Session;

    fn cache(&self) -> impl DerefMut<Target = Cache> {
        self.cache.lock()
    }

    /// Nothing looks at it: requests end by the simulated clock.
    fn deadline(&self) -> Instant {
        Instant::now()
    }

    fn take_session(&self, _: Instant) -> Result<Session> {
        let idle = self.idle.borrow_mut().pop();
        let mut session = idle.map_or_else(
            || PagedSession::new(Arc::clone(&self.connector), "", &self.reads).map(Box::new),
            Ok,
        )?;
        session.fences.clone_from(&self.fences);
        Ok(session)
    }

    fn renew(&self, _: &mut Session) -> Result<()> {
        Ok(())
    }

    fn keep_session(&self, session: Session) {
        self.idle.borrow_mut().push(session);
    }
}
