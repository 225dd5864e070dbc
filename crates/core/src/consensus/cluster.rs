//! Holds a copy of the raft state that the `consensus` module needs, and computes majorities.

/// A node's id, term and leader, copied from raft.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Standing {
    pub id: u64,
    pub term: u64,
    /// The leader's id, or 0.
    pub leader: u64,
    /// The term of the last committed entry.
    pub committed_term: u64,
    pub election_timeout: u64,
}

/// The indexes of a node's log.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct LogState {
    pub last: u64,
    pub committed: u64,
    pub applied: u64,
    /// This leader is changing the members or transferring its leadership, or this follower is in doubt.
    pub forbids_leases: bool,
}

#[derive(Default)]
pub struct Cluster {
    pub standing: Standing,
    /// The voters' ids. Empty if the allocation failed, in which case no majority exists.
    voters: Vec<u64>,
}

impl Cluster {
    /// Stores raft's current state. Returns true if the voters have changed.
    pub(super) fn update(&mut self, standing: Standing, voters: impl Iterator<Item = u64> + Clone) -> bool {
        self.standing = standing;
        if voters.clone().eq(self.voters.iter().copied()) {
            return false;
        }
        self.voters.clear();
        if self.voters.try_reserve(voters.clone().count()).is_ok() {
            self.voters.extend(voters);
        }
        true
    }

    pub(super) fn leads(&self) -> bool {
        self.standing.leader != 0 && self.standing.leader == self.standing.id
    }

    pub(super) fn follows(&self) -> bool {
        self.standing.leader != 0 && !self.leads()
    }

    pub(super) fn votes(&self) -> bool {
        self.is_voter(self.standing.id)
    }

    pub(super) fn is_voter(&self, id: u64) -> bool {
        self.voters.contains(&id)
    }

    pub(super) fn voters(&self) -> impl Iterator<Item = u64> {
        self.voters.iter().copied()
    }

    pub(super) fn voter_count(&self) -> usize {
        self.voters.len()
    }

    pub(super) fn is_only_voter(&self) -> bool {
        self.voters == [self.standing.id]
    }

    /// Returns the highest value that a majority of the voters has reached, as Raft does to compute its commit index. `value_of`
    /// maps a voter's id to its value. This node's own value counts as `u64::MAX`.
    pub(super) fn reached_by_majority(&self, value_of: impl Fn(u64) -> u64) -> u64 {
        let value = |id: &u64| match *id == self.standing.id {
            true => u64::MAX,
            false => value_of(*id),
        };
        let values = self.voters.iter().map(value);
        let reached = |least: &u64| 2 * values.clone().filter(|value| value >= least).count() > self.voters.len();
        values.clone().filter(reached).max().unwrap_or(0)
    }

    /// Syncs the per-voter state in `records` with the current voters other than this node. Keeps existing entries, adds default
    /// ones for new voters, and drops the rest.
    pub(super) fn align<T: Default>(&self, records: &mut Vec<(u64, T)>) {
        records.retain(|(id, _)| self.is_voter(*id));
        for &id in &self.voters {
            if id != self.standing.id && record(records, id).is_none() && records.try_reserve(1).is_ok() {
                records.push((id, T::default()));
            }
        }
    }
}

pub(super) fn record<T>(records: &[(u64, T)], id: u64) -> Option<&T> {
    records.iter().find(|(of, _)| *of == id).map(|(_, record)| record)
}

pub(super) fn record_mut<T>(records: &mut [(u64, T)], id: u64) -> Option<&mut T> {
    records.iter_mut().find(|(of, _)| *of == id).map(|(_, record)| record)
}
