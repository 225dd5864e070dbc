//! Checks a connection's requests after it has been handed to the dqlite engine. The checks run on the engine's thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::engine::visit::{Check, Event};
use crate::tls::Rights;
use crate::wire::{self, Refused};

use super::context::Context;
use super::inbound::LaterRequests;
use super::reserve::Occupancy;
use super::{Closed, ListenerState};

/// SQLite's code for running out of memory.
const NO_MEMORY: u64 = 7;

struct Served {
    id: u64,
    limit: u64,
    rights: Rights,
    /// Whether the node was near its connection limit when this client arrived.
    is_crowded: bool,
    occupancy: Occupancy,
    lacked_room: bool,
    later: LaterRequests,
    last_words: Vec<u8>,
    shared: Arc<ListenerState>,
}

/// Creates the checks that the dqlite engine calls for each request of connection `id`. `rights` are the client's permissions.
pub(super) fn check(id: u64, rights: Rights, cx: &Context) -> Check {
    let mut visit = Served {
        id,
        limit: cx.limits.request,
        rights,
        is_crowded: cx.is_crowded(),
        occupancy: cx.occupancy(),
        lacked_room: false,
        later: LaterRequests::default(),
        last_words: Vec::new(),
        shared: Arc::clone(&cx.shared),
    };
    Check {
        ask: Box::new(move |moment| visit.ask(moment)),
        read_only: rights == Rights::Reader,
    }
}

impl Served {
    fn ask(&mut self, moment: Event<'_>) -> bool {
        let checked = match moment {
            Event::Arrived => return !self.is_crowded,
            Event::Header(bytes) => self.later.header(bytes, self.limit, self.rights),
            Event::Body(body) => self
                .later
                .check(|header| {
                    self.shared.hold.check(header, body)?;
                    self.occupancy
                        .check(header, body)
                        .inspect_err(|_| self.lacked_room = true)
                })
                .and_then(|()| self.later.body(body)),
            Event::Flooded => Err(Refused {
                code: NO_MEMORY,
                message: "too much is arriving at this node at once, try again later".to_owned(),
            }),
            Event::Paused => {
                self.shared.refused.fetch_add(1, Ordering::Relaxed);
                return false;
            }
        };
        if let Err(refused) = &checked {
            self.shared.refused.fetch_add(1, Ordering::Relaxed);
            wire::encode_failure(refused.code, &refused.message, &mut self.last_words);
        }
        checked.is_ok()
    }
}

impl Drop for Served {
    /// Tells the listener that the dqlite engine has closed its descriptor of the client's socket. Also hands the listener the
    /// error response, if any, to send to the client before disconnecting.
    fn drop(&mut self) {
        self.shared.left.lock().push(Closed {
            id: self.id,
            lacked_room: self.lacked_room,
            last_words: std::mem::take(&mut self.last_words),
        });
        self.shared.wake.signal();
    }
}
