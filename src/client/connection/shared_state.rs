//! Locates the shared memory in which a node on this host publishes its log index to other processes. [protocol 5.10]

use std::time::Instant;

use super::{Broken, Conn, garbled};
use crate::wire::{Profile, Request};

/// A callback that returns the log index up to which the leader has acknowledged writes, or None if only a request can tell.
type CurrentIndex = Box<dyn Fn() -> Option<u64> + Send + Sync>;

/// Whether a connection can read its node's log index from shared memory, which saves a request.
#[derive(Default)]
pub(super) enum Watch {
    #[default]
    NotAsked,
    Unavailable,
    Shared(CurrentIndex),
}

impl Conn {
    /// Returns true if it is time to ask the node for the location of its shared memory. A connection asks only once. It does not
    /// ask before the node has reported a database version, so that a program which reads just once avoids the extra request.
    pub(crate) fn may_locate_shared_state(&self) -> bool {
        self.version != 0 && matches!(self.watch, Watch::NotAsked)
    }

    /// Asks the node for the location of its shared memory: [segment id, token, user id, node's time]. Returns None unless the
    /// node is another process on this host.
    pub(crate) fn locate_shared_state(&mut self, deadline: Instant) -> Result<Option<[u64; 4]>, Broken> {
        self.watch = Watch::Unavailable;
        if self.stream.has_shortcut() || !self.stream.is_within_host() {
            return Ok(None);
        }
        let name = Request::Leader.name();
        self.make_room_for(&Request::Leader)?;
        Profile::encode_location_request(&mut self.out);
        self.requests_queued += 1;
        self.flush(name, deadline)?;
        self.answer(name, deadline)?;
        Profile::decode_location(self.last_body()).map_err(|fault| garbled(name, &fault))
    }

    pub(crate) fn watch(&mut self, current_index: CurrentIndex) {
        self.watch = Watch::Shared(current_index);
    }

    /// Returns the index recorded by `note_version` if the node runs on this host and has applied no log entry since. If
    /// `needs_lease` is true, the node must also still be the leader.
    pub(crate) fn unchanged_version(&self, needs_lease: bool) -> Option<u64> {
        let index = match &self.watch {
            Watch::Shared(current_index) => current_index(),
            Watch::NotAsked | Watch::Unavailable => self.stream.settled(needs_lease),
        };
        index.filter(|index| *index == self.version)
    }
}
