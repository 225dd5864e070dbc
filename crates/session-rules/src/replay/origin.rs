//! Decides whether a new leader still has a transaction's database, and how long other writers leave its lock to a replay.

use std::time::Duration;

use super::Obstacle;
use crate::variation::keeps;
use crate::wire::Fingerprint;

/// The amount by which each commit of a restore raises SQLite's schema version. Ordinary statements raise it by only 1.
pub const RESTORE_STEP: u32 = 1000;

/// The longest wait for the former holder of the write lock. Clients find a new leader within about 100 ms of each other.
const YIELD: Duration = Duration::from_millis(250);
/// Nobody yields once the leader has led for this long.
const SETTLED: Duration = Duration::from_millis(600);

/// The identity of a database, as a leader has reported it at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    /// The cluster's id, or 0 if the leader knows none.
    pub cluster: u64,
    /// A log index that was applied before that moment, or 0.
    pub applied: u64,
    pub schema_version: u32,
    /// The log index of the last deletion that the leader remembers, or 0.
    pub deleted_at: u64,
    /// The leader remembers all deletions after this index. `u64::MAX` for a leader of go-dqlite.
    pub deletions_since: u64,
}

impl Origin {
    /// Returns true unless the database was deleted or restored between `self` and `now`.
    pub fn continues_in(&self, now: &Self) -> bool {
        let is_other_cluster = self.cluster != now.cluster && self.cluster != 0 && now.cluster != 0;
        let was_deleted = now.deleted_at > self.applied.max(self.deleted_at);
        // Without complete knowledge, any change of the schema may hide a deletion.
        let knows_all = self.cluster == now.cluster && now.deletions_since <= self.applied;
        let allowed_changes = if knows_all { RESTORE_STEP - 1 } else { 0 };
        !is_other_cluster && !was_deleted && now.schema_version.wrapping_sub(self.schema_version) <= allowed_changes
    }
}

/// Returns the fingerprint to keep after another answer inside a transaction. The first fingerprint under the write lock is never
/// replaced.
pub fn kept_fingerprint(known: Option<Fingerprint>, reported: Option<Fingerprint>) -> Option<Fingerprint> {
    known.filter(|it| it.has_lock).or(reported).or(known)
}

/// Checks that nobody has committed since a transaction got the write lock. Its program may rely on rows that it has read through
/// another connection, which no replay compares.
///
/// `before` may be older than the lock, because only RESULT has a fingerprint. That can only prevent a replay.
pub fn check_lock(before: Option<Fingerprint>, now: Option<Fingerprint>) -> Result<(), Obstacle> {
    let (Some(before), Some(now)) = (before, now) else {
        return Err(Obstacle::UnknownContent);
    };
    // The checksum alone would miss a change that a later commit has reverted.
    let is_unchanged = before.checksum == now.checksum && now.changed <= before.index;
    if before.checksum == 0 || !now.has_lock {
        Err(Obstacle::UnknownContent)
    } else if !is_unchanged && keeps("replay_into_held_lock") {
        Err(Obstacle::OtherCommit)
    } else {
        Ok(())
    }
}

/// Returns how long a new connection waits before it takes the write lock, unless it replays a transaction that held it.
/// `leader_age` is None for a leader of go-dqlite.
pub fn time_to_yield(leader_age: Option<Duration>, has_reconnected: bool, voters: u64) -> Duration {
    match leader_age {
        // A program that has just started its only node should not wait.
        Some(age) if has_reconnected || voters > 1 => YIELD.min(SETTLED.saturating_sub(age)),
        None if has_reconnected => YIELD,
        _ => Duration::ZERO,
    }
}
