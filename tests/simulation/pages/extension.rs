//! Holds the extension's snapshots as they are, under simulated programs.

#[path = "instances.rs"]
pub(crate) mod instances;
#[path = "programs.rs"]
mod programs;
#[path = "../../../src/extension/snapshot.rs"]
mod snapshot;

/// Replaces src/extension/database.rs, which finds the cluster through markers and files.
mod database {
    use std::cell::RefCell;
    use std::sync::Arc;
    use std::time::Instant;

    use crate::client::Connector;
    use crate::db::{PagedSession, Reads};
    use crate::error::Result;
    use crate::page_cache::Cache;
    use crate::world::Mutex;

    pub(super) type Session = PagedSession;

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

        /// Nothing looks at it: requests end by the simulated clock.
        pub(super) fn deadline(&self) -> Instant {
            Instant::now()
        }

        pub(super) fn take_session(&self, _: Instant) -> Result<Session> {
            let idle = self.idle.borrow_mut().pop();
            let mut session =
                idle.map_or_else(|| PagedSession::new(Arc::clone(&self.connector), "", &self.reads), Ok)?;
            session.fences.clone_from(&self.fences);
            Ok(session)
        }

        pub(super) fn renew(&self, _: &mut Session) -> Result<()> {
            Ok(())
        }

        pub(super) fn keep_session(&self, session: Session) {
            self.idle.borrow_mut().push(session);
        }
    }
}
