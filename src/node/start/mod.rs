//! Decides whether and how a node may start. This happens before dqlite's C code runs.

pub(super) mod address_change;
pub(super) mod arrival;
pub(super) mod foreign_files;
pub(super) mod founding;
pub(super) mod healing;
pub(super) mod new_files;
pub(super) mod occupied;
pub(super) mod plan;
pub(super) mod reachability;
mod recovery;
mod short_names;

use crate::error::{Error, Result};

/// Records why a start waits, and sleeps until its next attempt. Fails if the start is cancelled.
pub(crate) type Pause<'a> = &'a dyn Fn(Error) -> Result<()>;

/// The way in which a node starts. `Plan::make` chooses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plan {
    /// Continue with the data on disk.
    Restart,
    /// Create a new cluster, with this node as its only member.
    Bootstrap,
    /// Continue with the data on disk, as the only member.
    Recover,
    /// Wait to be added to an existing cluster. Never create a new cluster.
    Join,
    /// Discard the node's log, which holds no data, then wait to be added to a cluster. Used if the previous run crashed while
    /// discarding the log.
    Reset,
}
