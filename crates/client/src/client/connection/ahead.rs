//! Sends the first statement of a transaction behind its BEGIN, before the code that reads its answer runs.

use std::time::Instant;

use super::{Broken, Conn};
use crate::net::Cause;
use crate::wire::{Request, When};

impl Conn {
    /// Sends the queued requests and `first`, which has the condition `when`. Read the answers to the queued ones next, and then call
    /// `first` as usual, which only waits for its answer.
    pub fn send_ahead(&mut self, first: &Request<'_>, when: When, deadline: Instant) -> Result<(), Broken> {
        self.queue(first, when)?;
        self.flush(first.name(), deadline)?;
        self.ahead = Some((first.kind(), first.room()));
        Ok(())
    }

    /// Returns true until the request that was sent ahead is called.
    #[inline]
    pub fn has_request_ahead(&self) -> bool {
        self.ahead.is_some()
    }

    /// Takes the place of sending `request`. Fails for another request, which would get a wrong answer.
    #[cold]
    pub(super) fn catch_up(&mut self, request: &Request<'_>) -> Result<(), Broken> {
        let expected = self.ahead.take_if(|it| *it == (request.kind(), request.room()));
        expected.map(drop).ok_or_else(|| out_of_order(request))
    }
}

pub(super) fn out_of_order(request: &Request<'_>) -> Broken {
    Broken {
        sent: false,
        cause: Cause::Other,
        reason: format!(
            "{} came between BEGIN and the statement that was sent with it",
            request.name()
        ),
    }
}
