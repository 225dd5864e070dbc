//! Describes the content of a database, as the store computes it and the protocol sends it.

/// Identifies the content on which an open transaction builds, including pending commits. [protocol 5.16]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fingerprint {
    /// The sum of the pages' hashes, which is equal on all members. 0 if the leader cannot tell.
    pub checksum: u64,
    /// No commit in that content has a higher log index.
    pub index: u64,
    /// The log index of the last commit, or 0 if that commit came with a snapshot.
    pub changed: u64,
    /// Whether the transaction has the write lock. Otherwise the fingerprint describes the applied state, which may
    /// still change.
    pub has_lock: bool,
    /// Whether the transaction has an early lock, and the commits before it are not durable yet.
    pub is_early: bool,
}
