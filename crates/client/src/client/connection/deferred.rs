//! Keeps requests whose answers nobody needs, and sends them in front of the next request (ADR 7).

use std::mem;
use std::time::Instant;

use dqlitepy_session_rules::failure::code;

use super::{Broken, Conn};
use crate::limits;
use crate::net::Cause;
use crate::wire::{Request, Response, When};

/// The offset of the condition in a header.
const CONDITION: usize = 6;

#[derive(Default)]
pub(super) struct Deferred {
    pub(super) encoded: Vec<u8>,
    unsent: u64,
    pub(super) unanswered: u64,
}

impl Conn {
    /// Keeps a small request until the next one is sent, which inherits the condition `when` unless it has its own. If the deferred
    /// request fails, the next one may still run, and its call returns [`Broken`]. So neither of them may commit anything.
    pub fn defer(&mut self, request: &Request<'_>, when: When) {
        request.encode_when(when, &mut self.deferred.encoded);
        self.deferred.unsent += 1;
    }

    #[inline]
    pub fn has_deferred(&self) -> bool {
        self.deferred.unsent != 0
    }

    pub fn discard_deferred(&mut self) {
        self.deferred.encoded.clear();
        self.deferred.unsent = 0;
    }

    /// Puts the deferred requests in front of the queued ones. `make_room_for` has reserved the memory.
    #[cold]
    pub(super) fn queue_deferred(&mut self) {
        // A failure may roll the transaction back, and the next statement must not commit alone.
        if let Some(condition) = self.out.get_mut(CONDITION).filter(|it| **it == When::Always as u8) {
            *condition = self.deferred.encoded[CONDITION];
        }
        self.out.splice(..0, self.deferred.encoded.drain(..));
        self.deferred.unanswered = mem::take(&mut self.deferred.unsent);
        self.requests_queued += self.deferred.unanswered;
    }

    #[cold]
    pub(super) fn receive_deferred(&mut self, deadline: Instant) -> Result<(), Broken> {
        let most = mem::replace(&mut self.most, limits::RESPONSE);
        for _ in 0..mem::take(&mut self.deferred.unanswered) {
            if let Response::Failure { code, message } = self.answer("a deferred request", deadline)? {
                return Err(Broken {
                    sent: !matches!(code, code::NOT_LEADER | code::NOT_OPEN),
                    cause: Cause::Other,
                    reason: String::from_utf8_lossy(message).into_owned(),
                });
            }
        }
        self.most = most;
        Ok(())
    }
}
