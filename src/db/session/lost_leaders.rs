//! Stops retrying a statement after two leaders have failed while running it, because the statement may be crashing them.

use std::time::Instant;

use super::connection::Connection;
use crate::client::Connector;
use crate::error::{Detail, Error, Kind, Result};
use crate::limits;

struct Leader {
    address: String,
    term: Option<u64>,
    /// Whether its connection was still open after it had been replaced. A crash would have closed that.
    was_abandoned: bool,
}

impl Leader {
    /// A healthy node that has handed over answers late if one long step of SQLite runs, or holds the write lock.
    fn has_survived(&self, connector: &Connector, deadline: Instant) -> bool {
        self.was_abandoned && connector.inquirer().ask(&self.address, limits::PROBE, deadline).is_ok()
    }
}

/// Tracks the leaders that received a statement but were replaced before they answered. Each call has its own instance.
#[derive(Default)]
pub(super) struct LostLeaders {
    /// The leader that did not answer the last attempt. That leader counts as lost only when a retry finds a
    /// different leader or term, because a missing answer may just mean a broken connection.
    silent: Option<Leader>,
    first: Option<Leader>,
}

impl LostLeaders {
    /// Records a failed attempt that will be retried, after its connection was closed. See `Failed::is_silence`.
    pub(super) fn note(&mut self, is_silence: bool, closed: &Connection) {
        if is_silence {
            self.silent = Some(Leader {
                address: closed.address.clone(),
                term: closed.term(),
                was_abandoned: closed.was_abandoned,
            });
        }
    }

    /// Fails if two leaders have been lost while running this statement. `next` is the connection for the next attempt.
    #[inline]
    pub(super) fn check(&mut self, next: &Connection, connector: &Connector, deadline: Instant) -> Result<()> {
        let Some(lost) = self
            .silent
            .take()
            .filter(|it| it.address != next.address || it.term != next.term())
        else {
            return Ok(());
        };
        // Nobody is asked after the first loss, because a vanished host would delay every failover.
        let Some(first) = self.first.as_ref().filter(|it| !it.has_survived(connector, deadline)) else {
            self.first = Some(lost);
            return Ok(());
        };
        if lost.has_survived(connector, deadline) {
            return Ok(());
        }
        let (first, lost) = (&first.address, &lost.address);
        Err(Error::new(
            Kind::Retry,
            format!(
                "two leaders, at {first} and at {lost}, failed while they ran this statement, so it was not sent to a third. \
                 It may be the cause, for example by its memory: read their logs before you repeat it; nothing was changed"
            ),
        ).with_detail(Detail::Stopped))
    }
}
