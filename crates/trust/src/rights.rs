//! Defines the levels of permissions.

/// The permissions of a peer whose certificate is accepted. Each level includes the levels before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rights {
    /// The peer may read databases.
    Reader,
    /// The peer may read, write and create databases.
    Client,
    /// The peer has a client's rights, and may also change the cluster's members, their roles and the leader.
    Administrator,
    /// The peer is a cluster member. It has an administrator's rights, and may also open Raft connections.
    Member,
}

impl Rights {
    /// Returns the plural noun that messages use for peers with these rights.
    pub fn owners(self) -> &'static str {
        match self {
            Self::Reader => "readers",
            Self::Client => "clients",
            Self::Administrator => "administrators",
            Self::Member => "members",
        }
    }
}
