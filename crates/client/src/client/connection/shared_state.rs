//! Locates the shared memory in which a node on this host publishes its log index to other processes. [protocol 5.10]

use std::time::{Duration, Instant};

use super::{Broken, Conn, garbled};
use crate::wire::{Profile, Request};

/// Selects an applied log index in a node's shared memory.
#[derive(Clone, Copy)]
pub enum Published {
    /// One that includes every acknowledged write.
    Current,
    /// One that includes the writes that are older than this.
    Within(Duration),
    /// The node's newest one, however old that is.
    Applied,
}

/// A callback that reads a log index from shared memory. It returns None if the caller must send a request instead.
type CurrentIndex = Box<dyn Fn(Published) -> Option<u64> + Send + Sync>;

/// Whether a connection can read its node's log index from shared memory, which saves a request.
#[derive(Default)]
pub(super) enum Watch {
    #[default]
    NotAsked,
    /// Not asked yet, but the node has confirmed that its copy is fresh.
    Wanted,
    Unavailable,
    Shared(CurrentIndex),
}

impl Conn {
    /// Returns true if the caller should call `locate_shared_state` to find the node's shared memory. A connection does that only
    /// once, and only after an earlier read has received a `Response::Version` or a proof. A program that reads only once thus
    /// avoids a useless request.
    pub fn may_locate_shared_state(&self) -> bool {
        match self.watch {
            Watch::NotAsked => self.version != 0,
            Watch::Wanted => true,
            Watch::Unavailable | Watch::Shared(_) => false,
        }
    }

    /// Records that a request has proven the node's copy fresh, which its shared memory could do from now on.
    pub fn note_proof(&mut self) {
        if matches!(self.watch, Watch::NotAsked) {
            self.watch = Watch::Wanted;
        }
    }

    /// Asks the node for the location of its shared memory. Returns None unless the node is another process on this host.
    ///
    /// The first three values are the arguments for `Segment::open`: the segment's id, a random number that identifies the
    /// segment, and the uid of its creator. The fourth is the node's time in ms since boot. The caller uses it to check that both
    /// processes have the same clock.
    pub fn locate_shared_state(&mut self, deadline: Instant) -> Result<Option<[u64; 4]>, Broken> {
        self.watch = Watch::Unavailable;
        if self.stream.has_shortcut() || self.is_distant() {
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

    pub fn watch(&mut self, current_index: CurrentIndex) {
        self.watch = Watch::Shared(current_index);
    }

    /// Returns the Raft log index that `note_version` recorded, if it is still the node's last applied index. Sends no request.
    /// Returns None if the node has applied a later entry, or if that cannot be determined without a request, as for a node on
    /// another host. If `needs_lease` is true, also returns None unless the node has a lease.
    pub fn unchanged_version(&self, needs_lease: bool) -> Option<u64> {
        let index = match &self.watch {
            Watch::Shared(current_index) => current_index(match needs_lease {
                true => Published::Current,
                false => Published::Within(Duration::MAX),
            }),
            Watch::NotAsked | Watch::Wanted | Watch::Unavailable => self.stream.settled(needs_lease),
        };
        index.filter(|index| *index == self.version)
    }

    /// Returns an index from the shared memory of a node in another process.
    pub fn published(&self, wanted: Published) -> Option<u64> {
        match &self.watch {
            Watch::Shared(current_index) => current_index(wanted),
            Watch::NotAsked | Watch::Wanted | Watch::Unavailable => None,
        }
    }

    /// Returns true if this process has turned out to be unable to read that memory.
    pub fn lacks_shared_state(&self) -> bool {
        matches!(self.watch, Watch::Unavailable)
    }

    /// Takes an applied index from an answer. The node answers before it publishes that index, so `unchanged_version` could still
    /// find an earlier one.
    pub fn note_applied(&mut self, index: u64) {
        if index != self.version {
            self.version = 0;
        }
    }

    /// Returns true if the node is known, without a request, to have applied every acknowledged write, or those older than `age`.
    pub fn is_current(&self, age: Option<Duration>) -> bool {
        match &self.watch {
            Watch::Shared(current_index) => current_index(age.map_or(Published::Current, Published::Within)).is_some(),
            Watch::NotAsked | Watch::Wanted | Watch::Unavailable => self.stream.settled(true).is_some(),
        }
    }
}
