//! Describes the cluster that a client expects because it has got its addresses from a data directory.
//!
//! Unlike a pinned id, the user has not asked for this check. So the check accepts every cluster that the directory's cluster can
//! become: the result of a recovery, and a cluster whose running members report no id.

use std::collections::HashMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::client::connection::cluster_id::{ClusterId, Identity};
use crate::error::{Error, Kind, Result};
use crate::fork::PerProcess;

/// The entry of a client's address list for a directory whose ids are unknown.
pub(super) const FIRST: &str = "member=first";

/// The last leader for each key of `Expected::OrFirst`. It outlives the connectors, because a program may open one for each request.
static MET: PerProcess<Mutex<HashMap<String, Membership>>> = PerProcess::new();

/// A node and its cluster. It displays as an entry of a client's address list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Membership {
    pub node: u64,
    pub cluster: ClusterId,
}

impl Membership {
    /// Returns None if the entry is of another kind.
    pub(super) fn parse(entry: &str) -> Option<Result<Self>> {
        let ids = entry.trim().strip_prefix("member=")?.split_once('@');
        let parsed = ids.and_then(|(node, cluster)| node.parse().ok().zip(ClusterId::parse(cluster).ok()));
        let parsed = parsed.map(|(node, cluster)| Self { node, cluster });
        Some(parsed.ok_or_else(|| Error::invalid(format!("{entry:?} is not member=NODE_ID@CLUSTER_ID"))))
    }
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "member={}@{}", self.node, self.cluster)
    }
}

/// The lock file of a data directory. It displays as an entry of a client's address list.
#[derive(Clone)]
pub struct LockFile(pub PathBuf);

impl LockFile {
    /// Returns None if the entry is of another kind.
    pub(super) fn parse(entry: &str) -> Option<Self> {
        let path = entry.trim().strip_prefix("lock=")?;
        Some(Self(
            path.replace("%2F", "/").replace("%2C", ",").replace("%25", "%").into(),
        ))
    }
}

impl fmt::Display for LockFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The program takes a list with a slash for a path.
        let path = self.0.to_string_lossy().replace('%', "%25");
        write!(f, "lock={}", path.replace(',', "%2C").replace('/', "%2F"))
    }
}

#[derive(Clone)]
pub enum Expected {
    Fixed(Option<Membership>),
    /// Like `Fixed`, with the lock by which `copy` tells the directory from a copy of it.
    Directory(Membership, LockFile),
    /// Asks the directory, whose node may join a cluster at any time.
    Current(Arc<dyn Fn() -> Option<Membership> + Send + Sync>),
    /// While `stored` has no ids, expects the first cluster that this process has used under `key`.
    OrFirst {
        stored: Box<Self>,
        key: String,
    },
}

impl Expected {
    pub(super) fn get(&self) -> Option<Membership> {
        match self {
            Self::Fixed(membership) => *membership,
            Self::Directory(membership, _) => Some(*membership),
            Self::Current(read) => read(),
            Self::OrFirst { stored, key } => stored.get().or_else(|| MET.get().lock().get(key).copied()),
        }
    }

    /// Returns true if both accept the same nodes at present. A directory without ids may still get any.
    pub(super) fn equals(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Fixed(ours), Self::Fixed(theirs)) => ours == theirs,
            (Self::Directory(ours, our_lock), Self::Directory(theirs, their_lock)) => {
                ours == theirs && our_lock.0 == their_lock.0
            }
            (Self::Current(_), Self::Current(_)) | (Self::OrFirst { .. }, Self::OrFirst { .. }) => {
                self.get().is_some_and(|ours| other.get() == Some(ours))
            }
            _ => false,
        }
    }

    /// Records a leader that has passed all checks.
    pub(super) fn note_leader(&self, leader: Membership) {
        if let Self::OrFirst { key, .. } = self {
            MET.get().lock().insert(key.clone(), leader);
        }
    }

    /// Fails unless the node belongs to the expected cluster, or to a cluster that was recovered from the expected one. The recovery
    /// must have replaced the member at `listed`, because a former member's host may run a copy that was recovered for a drill.
    pub(super) fn check(&self, node: &Identity, listed: Option<&str>) -> Result<()> {
        let Some(Membership { cluster, .. }) = self.get() else {
            return Ok(());
        };
        let is_successor =
            node.recovered_from().contains(&cluster) && listed.is_none_or(|it| node.replaces(cluster, it));
        if node.id == cluster || is_successor {
            return Ok(());
        }
        let advice = match self {
            Self::OrFirst { stored, .. } if stored.get().is_none() => {
                ", which this process has used so far. If you have replaced that cluster, restart the process"
            }
            _ => "",
        };
        Err(Error::new(
            self.kind_of_refusal(),
            format!("{OTHER_CLUSTER}: its id is {}, not {cluster}{advice}", node.id),
        ))
    }

    /// Returns the error kind for a node of another cluster. The search for the leader continues only if the expected cluster can
    /// change.
    fn kind_of_refusal(&self) -> Kind {
        match self {
            Self::Fixed(_) | Self::Directory(..) => Kind::Misuse,
            Self::Current(_) => Kind::Internal,
            Self::OrFirst { stored, .. } => stored.kind_of_refusal(),
        }
    }
}

pub(super) const OTHER_CLUSTER: &str = "belongs to another cluster than that of the data directory";
