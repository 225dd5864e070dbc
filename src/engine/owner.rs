//! Defines the requests and reports that dqlite's C code (the *engine*) sends to the Rust node that owns it.

use std::os::fd::OwnedFd;

use super::cipher;
use crate::error::Result;
use crate::raft_log::survey::Member;
use crate::tls::SharedSession;

/// How a starting node initialises its Raft state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Start {
    /// Uses the Raft state on disk. If there is none, the node waits to be added to a cluster.
    AsIs,
    /// Founds a new cluster with this node as its only member.
    Bootstrap,
    /// Uses the data on disk, and makes this node the only member.
    Alone,
}

/// The progress of bringing a lagging member up to date with a snapshot or log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Progress {
    pub(crate) stage: Stage,
    /// The amount transferred so far: bytes of a snapshot, or log entries.
    pub(crate) done: u64,
    pub(crate) total: u64,
}

/// The stage of bringing a lagging member up to date. The sender's variants carry the id of the receiving member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// This node is sending a snapshot to the member with this id.
    Sending(u64),
    /// The connection broke while this node was sending a snapshot to the member with this id. The transfer will be retried.
    Failed(u64),
    /// This node stopped sending a snapshot to the member with this id, to stay within its own memory limit. It will retry.
    BrokenOff(u64),
    /// The member with this id has received the snapshot and is installing it.
    Installing(u64),
    /// This node is sending log entries to the lagging member with this id. A snapshot may have been sent first.
    Following(u64),
    CaughtUp(u64),
    /// This node is receiving a snapshot.
    Receiving,
    /// This node has installed the snapshot.
    Installed,
}

/// A part of a received Raft message. `Owner::is_whole` validates it. The `u16` is Raft's message type or entry type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Piece<'a> {
    /// A raft message's type and header. The bytes include neither the preamble (type and length) nor the payload.
    Message(u16, &'a [u8]),
    /// The Raft entry type and the data of a log entry.
    Entry(u16, &'a [u8]),
    Snapshot(&'a [u8]),
}

/// A connection to a peer.
pub(crate) struct Dialled {
    /// The socket, in blocking mode.
    pub(crate) socket: OwnedFd,
    /// A duplicate of the socket's descriptor, for monitoring the connection. None if duplicating failed.
    pub(crate) copy: Option<OwnedFd>,
    /// The TLS session, or None for a plain connection.
    pub(crate) session: Option<SharedSession>,
    pub(crate) ended: Option<cipher::Ended>,
    /// The short id of this node's cluster, or 0. The first request carries it, so that a node of another cluster can refuse.
    pub(crate) cluster: u64,
}

/// The result of connecting to a peer.
pub(crate) enum Reach {
    Connected(Dialled),
    /// All of the peer's addresses refused the connection, so the peer's process or its proxy is down.
    Refused,
    /// The connection failed for a reason other than a refusal. The peer may still be running, because the cause may be local.
    Failed,
}

/// The callbacks that the C engine makes to the Rust node that owns it.
///
/// Except for `prepare`, `connect`, `add_voters` and `lost`, they run on the engine's event loop and must not block.
pub(crate) trait Owner: Send + Sync {
    /// Checks and prepares the files in the data directory, and decides how Raft starts. Called after the directory is locked and
    /// before the node runs.
    fn prepare(&self) -> Result<Start>;
    /// Connects to a peer. dqlite's C code may call this from several threads at once.
    fn connect(&self, address: &str) -> Reach;
    /// Reports a failed assertion. This runs on the failing thread, so the implementation must only record the failure.
    fn lost(&self, reason: &str);
    /// Reports the progress of bringing a lagging member up to date.
    fn progress(&self, progress: &Progress);
    /// Returns true if this part of a raft message from `peer` is well-formed, and `peer` is not foreign. Returning false
    /// closes the connection.
    fn is_whole(&self, peer: u64, piece: Piece<'_>) -> bool;
    /// Reports that a Raft message from `peer` was dropped, because it is impossible in a correctly working cluster.
    fn left_out(&self, peer: u64, what: &str);
    /// Reports that the log entry `index` was applied, and which database it changed. Also called for entries replayed at
    /// startup.
    fn applied(&self, index: u64, database: Option<&str>);
    /// Reports that a snapshot at `index` has replaced all databases.
    fn restored(&self, index: u64);
    /// Returns the database's version, if known. The version is a log index. No entry applied after that index has changed the
    /// database.
    fn database_version(&self, _database: &str) -> Option<u64> {
        None
    }
    /// Durably records the voters among `members`, before the log or a snapshot stores that list. After an error the list is not
    /// stored. Like a vote, it may make the event loop wait for the disk.
    fn add_voters(&self, _members: &[Member]) -> Result<()> {
        Ok(())
    }
    /// Reports that the leader, the members or their roles have changed.
    fn changed(&self);
    /// Decides whether this leader hands over to the voter whose host makes nearly all commits, or returns such a leadership.
    fn yields_to(&self, _voter: u64, _is_return: bool) -> bool {
        false
    }
    /// Returns the node's encoded self-description for clients (`wire::Profile`), or an empty vector if it has none.
    fn profile(&self) -> Vec<u8> {
        Vec::new()
    }
    /// Returns the encoded text of `dqlitepy_node_set_note`, followed by the node's setup. `writes` asks for a test of the disk.
    fn note(&self, _writes: bool) -> Vec<u8> {
        Vec::new()
    }
    /// Reports the size of a response sent to a client in another process, and whether the response is an error.
    fn answered(&self, _bytes: usize, _failed: bool) {}
}
