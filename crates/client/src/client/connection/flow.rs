//! Continues or stops a result that has further parts. [protocol 7.1]

use std::time::Instant;

use super::{Broken, Conn};
use crate::net::Cause;
use crate::wire::{Request, Response, encode_more};

const STOP: Request<'static> = Request::Interrupt { db: 0 };

impl Conn {
    /// Asks for the rows behind a short first part.
    pub fn ask_for_more(&mut self, deadline: Instant) -> Result<(), Broken> {
        encode_more(&mut self.out);
        self.write_queued("MORE", deadline)
    }

    /// Asks the node to end the result. Read parts until EMPTY comes, or call `forget_stop` if the result ends first. `is_paused`
    /// says that the node waits behind a short first part, so that no other part is on its way.
    pub fn stop_rows(&mut self, is_paused: bool, deadline: Instant) -> Result<(), Broken> {
        STOP.encode(&mut self.out);
        self.requests_queued += 1;
        if is_paused && self.took_shortcut() {
            return Ok(());
        }
        self.write_queued(STOP.name(), deadline)
    }

    /// Discards the answer to `stop_rows`. If the node is on another host, the answer is read with the next request, which saves
    /// a round trip.
    pub fn forget_stop(&mut self, deadline: Instant) -> Result<(), Broken> {
        self.awaits_empty = self.is_distant();
        if self.awaits_empty {
            Ok(())
        } else {
            self.skip_empty(deadline)
        }
    }

    #[cold]
    pub(super) fn skip_empty(&mut self, deadline: Instant) -> Result<(), Broken> {
        self.awaits_empty = false;
        // The deferred requests were sent after the INTERRUPT, so their answers must not be read first.
        let deferred = std::mem::take(&mut self.deferred.unanswered);
        let reason = match self.answer(STOP.name(), deadline)? {
            Response::Empty => {
                self.deferred.unanswered = deferred;
                return Ok(());
            }
            other => format!("{} was answered with {}", STOP.name(), other.name()),
        };
        Err(Broken {
            sent: true,
            cause: Cause::Other,
            reason,
        })
    }
}
