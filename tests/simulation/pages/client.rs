//! Replaces the library's connections with simulated ones, which carry the same bytes.

use std::rc::Rc;
use std::time::{Duration, Instant};

use dqlitepy_session::broken::{Broken, Cause};
use dqlitepy_session::transport::Connection;

use super::local_reads::ReadIndex;
use crate::model::{stamp_of, writer_of};
use crate::wire::{Request, Response};
use crate::world::{Link, trace, violation};

/// How a program reaches the cluster.
#[derive(Default)]
pub(crate) struct Connector {
    /// The node on the program's host; 0: there is none.
    pub(crate) home: u32,
    /// None if another process runs that node.
    pub(crate) index: Option<Rc<ReadIndex>>,
    /// The read mode is linearizable, or with `max_age` bounded.
    pub(crate) reads_own_copy: bool,
    pub(crate) max_age: Option<Duration>,
    /// Where no other cluster takes over, the later histories serve as further databases.
    pub(crate) database: u32,
}

pub(crate) struct Conn {
    pub(crate) link: Link,
    /// The transaction of the last COMMIT_PAGES.
    pub(crate) committing: u64,
    version: u64,
}

impl Conn {
    pub(crate) fn new(link: Link) -> Self {
        Self {
            link,
            committing: 0,
            version: 0,
        }
    }
}

impl Connection for Conn {
    fn checks_fences(&self) -> bool {
        true
    }

    fn locks_behind(&self) -> bool {
        true
    }

    fn call(&mut self, request: &Request<'_>, _: Instant) -> Result<Response<'_>, Broken> {
        if let Request::CommitPages { pages, .. } | Request::CommitFenced { pages, .. } = request {
            self.committing = writer_of(stamp_of(&pages.as_chunks().0[0]));
        }
        let mut bytes = Vec::new();
        request.encode(&mut bytes);
        let (header, body) = self.link.call(&bytes).ok_or_else(|| Broken {
            sent: true,
            cause: Cause::Closed,
            reason: "the connection has ended".to_owned(),
        })?;
        let response =
            Response::decode(header, body).unwrap_or_else(|fault| violation(format!("malformed answer: {fault}")));
        if let Response::Version(update) = &response {
            trace(|| {
                format!(
                    "{} is answered with {:?}, last change {}",
                    request.name(),
                    update.position,
                    update.last_change
                )
            });
        }
        Ok(response)
    }

    fn cluster(&mut self, _expected: u64, _: Instant) -> Result<u64, Broken> {
        Ok(1 + u64::from(self.link.history()))
    }

    fn note_version(&mut self, index: u64) {
        self.version = index;
    }

    fn unchanged_version(&self, needs_lease: bool) -> Option<u64> {
        Some(self.link.settled(needs_lease)).filter(|index| *index != 0 && *index == self.version)
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        self.link.close();
    }
}
