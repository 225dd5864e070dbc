//! Locates the shared memory in which a node on this host publishes its log index to other processes. [protocol 5.10]

use std::time::{Duration, Instant};

use super::{Broken, Conn, garbled};
use crate::pages::{DatabaseKey, Pending};
use crate::wire::{Location, Profile, Request};

/// How long a client waits for the node to finish updating its shared memory. After that, the client sends a request instead.
///
/// While the node handles a request, it marks its shared memory as being updated. If clients did not wait, each request would
/// therefore cause other clients to send requests too.
const PATIENCE: Duration = Duration::from_micros(50);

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

/// A node's shared memory. After None or false, the caller must send a request instead.
pub trait SharedMemory: Send + Sync {
    /// Waits for at most `patience` while the node works.
    fn index(&self, wanted: Published, patience: Duration) -> Option<u64>;
    /// See `PendingPages::look`. Waits like `index`.
    fn pending(&self, database: DatabaseKey, patience: Duration) -> Option<Pending>;
    /// See `PendingPages::spare`.
    fn spares(&self, pending: Pending, index: u64, pages: &[u32]) -> bool;
}

/// Whether a connection can read its node's log index from shared memory, which saves a request.
#[derive(Default)]
pub(super) enum Watch {
    #[default]
    NotAsked,
    /// Not asked yet, but the node has confirmed that its copy is fresh.
    Wanted,
    Unavailable,
    Shared(Box<dyn SharedMemory>),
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

    /// Asks the node for the location of its shared memory. Returns None unless the node may be on this host.
    pub fn locate_shared_state(&mut self, deadline: Instant) -> Result<Option<Location>, Broken> {
        self.watch = Watch::Unavailable;
        if self.is_distant() {
            return Ok(None);
        }
        let name = Request::Leader.name();
        self.make_room_for(&Request::Leader)?;
        Profile::encode_location_request(&mut self.out);
        self.requests_queued += 1;
        // Only the event loop's thread creates the memory, so this request takes no shortcut.
        self.flush(name, deadline)?;
        self.answer(name, deadline)?;
        Profile::decode_location(self.last_body()).map_err(|fault| garbled(name, &fault))
    }

    pub fn watch(&mut self, memory: Box<dyn SharedMemory>) {
        self.watch = Watch::Shared(memory);
    }

    #[inline]
    pub fn shared_memory(&self) -> Option<&dyn SharedMemory> {
        match &self.watch {
            Watch::Shared(memory) => Some(&**memory),
            Watch::NotAsked | Watch::Wanted | Watch::Unavailable => None,
        }
    }

    /// Returns true if the node runs in this process.
    pub fn is_in_process(&self) -> bool {
        self.stream.has_shortcut()
    }

    /// Returns the Raft log index that `note_version` recorded, if it is still the node's last applied index. Sends no request.
    /// Returns None if the node has applied a later entry, or if that cannot be determined without a request, as for a node on
    /// another host. If `needs_lease` is true, also returns None unless the node has a lease.
    pub fn unchanged_version(&self, needs_lease: bool) -> Option<u64> {
        let wanted = match needs_lease {
            true => Published::Current,
            false => Published::Within(Duration::MAX),
        };
        let index = self.stream.settled(needs_lease).or_else(|| self.published(wanted));
        index.filter(|index| *index == self.version)
    }

    /// Returns an index from the shared memory of the node.
    fn published(&self, wanted: Published) -> Option<u64> {
        self.shared_memory()?.index(wanted, PATIENCE)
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
        let wanted = age.map_or(Published::Current, Published::Within);
        self.published(wanted).or_else(|| self.stream.settled(true)).is_some()
    }
}
