//! Checks that a voter reaches every member that the leader reaches, before the leadership moves there for speed alone.

use super::cluster::{Cluster, record_mut};
use crate::variation::keeps;

/// A smaller difference between two round trips is not worth a change of the leader.
const NOTICEABLE_MS: u64 = 10;

#[derive(Default)]
pub struct Successor {
    id: u64,
    /// The answers repeat this time.
    asked_at: u64,
    /// How long the first answer took.
    round_trip: Option<u64>,
    /// For each member, whether the successor has confirmed that it reaches it.
    members: Vec<(u64, bool)>,
}

impl Successor {
    pub(super) fn new(id: u64, asked_at: u64) -> Self {
        Self {
            id,
            asked_at,
            ..Self::default()
        }
    }

    /// Adds a member that the successor has to reach.
    pub fn expect(&mut self, member: u64) {
        match self.members.try_reserve(1) {
            Ok(()) => self.members.push((member, false)),
            Err(_) => *self = Self::default(),
        }
    }

    /// Notes that the voter `from` reaches `member`. Returns true if that was the last answer which the move needs.
    pub fn confirm(&mut self, cluster: &Cluster, from: u64, asked_at: u64, member: u64, now: u64) -> bool {
        let took = now.saturating_sub(asked_at);
        if (from, asked_at) != (self.id, self.asked_at) || took >= cluster.standing.election_timeout {
            return false;
        }
        self.round_trip.get_or_insert(took);
        record_mut(&mut self.members, member).is_some_and(|is_reached| !std::mem::replace(is_reached, true))
            && (self.members.iter().all(|(_, is_reached)| *is_reached) || !keeps("successor_reaches_all"))
    }

    /// Returns true if the successor is further from a majority than the leader, whose round trip to one is `to_majority`. Any two
    /// majorities share a voter, so that holds if the successor is more than twice as far from the leader.
    pub(super) fn is_remote(&self, to_majority: u64) -> bool {
        self.round_trip.is_some_and(|ms| ms >= 2 * to_majority + NOTICEABLE_MS)
    }
}
