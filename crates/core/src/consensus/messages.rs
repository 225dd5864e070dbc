//! Defines the messages about leases (docs/internals/protocol.md, 5.3), and queues those for the heartbeat connections.

use super::cluster::{Cluster, record_mut};

/// A follower asks for a read lease, and the leader grants it. `enum glue_note_kind` has the same numbers.
pub(super) const ASK: u64 = 5;
pub(super) const GRANT: u64 = 6;
/// On a heartbeat connection, the leader asks for a promise, and a voter makes it.
pub(super) const REQUEST: u64 = 7;
pub(super) const PROMISE: u64 = 8;
/// The leader asks for arrival reports, and a follower sends one.
pub(super) const ARRIVAL_QUESTION: u64 = 14;
pub(super) const ARRIVAL_REPORT: u64 = 15;

pub(super) const NUMBER_BITS: u32 = 34;
pub(super) const NUMBER_MASK: u64 = (1 << NUMBER_BITS) - 1;

/// Returns true if two numbers of a follower's lease requests come from one process. Each start draws its first number.
pub(super) fn is_same_run(one: u64, other: u64) -> bool {
    const NEAR: u64 = 256;
    one.wrapping_sub(other).wrapping_add(NEAR) & NUMBER_MASK < 2 * NEAR
}

/// A message about a lease, or about the arrival of entries.
#[derive(Clone, Copy, Debug, Default)]
#[repr(C)]
pub struct Message {
    /// 0: there is no message.
    pub kind: u64,
    pub term: u64,
    /// The follower's last index in `ASK` and `ARRIVAL_REPORT`, and the commit index in `GRANT`.
    pub index: u64,
    /// The lease's duration above the request's number.
    tag: u64,
}

impl Message {
    pub(super) fn new(kind: u64, term: u64, index: u64, number: u64, length: u64) -> Self {
        let tag = (length << NUMBER_BITS) | (number & NUMBER_MASK);
        Self { kind, term, index, tag }
    }

    pub(super) fn number(&self) -> u64 {
        self.tag & NUMBER_MASK
    }

    pub(super) fn length(&self) -> u64 {
        self.tag >> NUMBER_BITS
    }
}

#[derive(Default)]
struct Voter {
    understands: bool,
    request: Option<Message>,
    grant: Option<Message>,
}

/// The newest messages for each voter's heartbeat connection, on which no entries delay them.
#[derive(Default)]
pub struct Outbox(Vec<(u64, Voter)>);

impl Outbox {
    pub(super) fn update(&mut self, cluster: &Cluster) {
        cluster.align(&mut self.0);
    }

    /// A voter of go-dqlite would close the connection after such a message.
    pub fn note_support(&mut self, id: u64, understands: bool) {
        if let Some(voter) = record_mut(&mut self.0, id) {
            voter.understands = understands;
        }
    }

    /// Returns true if the heartbeat thread has to send the message.
    pub fn put(&mut self, to: u64, message: Message) -> bool {
        match record_mut(&mut self.0, to).filter(|voter| voter.understands) {
            Some(voter) if message.kind == GRANT => voter.grant = Some(message),
            Some(voter) => voter.request = Some(message),
            None => return false,
        }
        true
    }

    pub fn take(&mut self, to: u64) -> Option<Message> {
        let voter = record_mut(&mut self.0, to)?;
        voter.request.take().or_else(|| voter.grant.take())
    }
}
