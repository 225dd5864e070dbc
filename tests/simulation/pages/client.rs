//! Replaces the library's connections with simulated ones, which carry the same bytes.

use std::rc::Rc;
use std::time::{Duration, Instant};

use dqlitepy_core::pages::{PAGE_SIZE, delta};
use dqlitepy_session_rules::broken::{Broken, Cause};
use dqlitepy_session_rules::transport::Connection;

use super::local_reads::ReadIndex;
use crate::model::{stamp_of, writer_of};
use crate::wire::{Request, Response, When};
use crate::world::{Link, chance, reach, trace, violation};

const HAS_DELTAS: u64 = 4;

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
    /// The condition of the next request.
    pub(crate) when: When,
    wants_deltas: bool,
    version: u64,
}

impl Conn {
    pub(crate) fn new(link: Link) -> Self {
        Self {
            link,
            committing: 0,
            when: When::Always,
            wants_deltas: chance(700),
            version: 0,
        }
    }
}

impl Connection for Conn {
    fn wants_deltas(&self) -> bool {
        self.wants_deltas
    }

    fn call(&mut self, request: &Request<'_>, _: Instant) -> Result<Response<'_>, Broken> {
        let (mut bytes, mut has_deltas) = (Vec::new(), false);
        request.encode_when(std::mem::replace(&mut self.when, When::Always), &mut bytes);
        if let Request::CommitPages { flags, mut pages, .. } | Request::CommitFenced { flags, mut pages, .. } = *request
        {
            let mut first = [0; PAGE_SIZE];
            has_deltas = flags & HAS_DELTAS != 0;
            if has_deltas {
                // The stamp has changed, so it needs no base.
                delta::apply(&mut pages, &mut first);
            } else {
                first = pages.as_chunks().0[0];
            }
            self.committing = writer_of(stamp_of(&first));
        }
        let is_damaged = has_deltas && chance(30);
        if is_damaged {
            // Whatever the padding, this byte belongs to the last hash.
            let at = bytes.len() - 8;
            bytes[at] ^= 1;
        }
        let (header, body) = self.link.call(&bytes).ok_or_else(|| Broken {
            sent: true,
            cause: Cause::Closed,
            reason: "the connection has ended".to_owned(),
        })?;
        let response =
            Response::decode(header, body).unwrap_or_else(|fault| violation(format!("malformed answer: {fault}")));
        if has_deltas {
            check_answer_to_deltas(&response, is_damaged);
        }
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

fn check_answer_to_deltas(response: &Response<'_>, is_damaged: bool) {
    let wants_pages = matches!(response, Response::Failure { message, .. } if message.ends_with(b"send whole pages"));
    match (response, wants_pages, is_damaged) {
        (_, true, true) => reach(c"DELTAS_REFUSED"),
        (_, true, false) => violation("wrong pages: the leader has other bases than the client".to_owned()),
        (Response::Version(_), _, true) => violation("wrong deltas: the leader has committed damaged ones".to_owned()),
        (Response::Version(_), _, false) => reach(c"DELTAS_COMMITTED"),
        _ => {}
    }
}

impl Drop for Conn {
    fn drop(&mut self) {
        self.link.close();
    }
}
