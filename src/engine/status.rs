//! Defines what dqlite's C code reports about a node's Raft state, memory and pages.

use crate::memory;
use crate::pages::StoreFigures;

/// A node's raft state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) leads: bool,
    /// True if the node holds no user data and no session is open. Its log then has only the initial configuration and no-op
    /// (barrier) entries.
    pub(crate) blank: bool,
    /// True if this node founded the cluster and no other member has ever joined.
    pub(crate) lone: bool,
    /// How long a transfer of the leadership may wait for the open transactions. 0 if there are none.
    pub(crate) drain_ms: u64,
    /// The leader's id, 0 if none is known.
    pub(crate) leader: u64,
    /// The id of the best voter to transfer leadership to: the one that has replicated most of this leader's log. 0 if there is
    /// none.
    pub(crate) heir: u64,
    /// The size in bytes of the log entries that the preferred next leader (the field `heir`) has not acknowledged yet.
    pub(crate) heir_lacks: u64,
    pub(crate) term: u64,
    pub(crate) last_index: u64,
    /// The term of the last log entry.
    pub(crate) last_term: u64,
    pub(crate) applied_index: u64,
    /// A number that changes whenever the member list changes.
    pub(crate) configuration: u64,
    /// The node's role as its protocol number, or None if the node is not a member.
    pub(crate) role: Option<u64>,
    pub(crate) databases: u64,
    /// The number of failed attempts to take a snapshot since the node started.
    pub(crate) snapshot_failures: u64,
    pub(crate) memory: memory::Figures,
    pub(crate) store: StoreFigures,
}
