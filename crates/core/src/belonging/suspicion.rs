//! Measures how long a node has seen that its cluster duplicates an older one.
//!
//! One observation proves nothing: within one cluster, a paused or cut-off leader can coexist with its successor for an election
//! timeout.

use std::time::Duration;

/// Two leaders must coexist for two election timeouts, and at least this long.
const LEAST_PROOF: Duration = Duration::from_secs(2);

/// How long a node waits between the proof and its stop. The other members can detect the older cluster only while this one has a
/// leader.
const FOR_THE_OTHERS: Duration = Duration::from_secs(2);

/// The longest time that counts between two surveys. A frozen node has observed nothing meanwhile.
const LONGEST_STEP: Duration = Duration::from_secs(2);

/// The leader of another cluster lists a node that now belongs to this one. So that node has lost its data, and this cluster is the
/// newer one. The older cluster cannot find the same proof, because it still lists this one's leader or founder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Overlap {
    /// The other cluster's leader and members.
    pub leader: String,
    pub members: Vec<String>,
    /// The node that both clusters list.
    pub shared: String,
    /// The id of this cluster's leader, and this cluster's members.
    pub own_leader: u64,
    pub own_members: Vec<String>,
}

#[derive(Clone, Debug)]
pub struct Suspicion {
    pub(super) overlap: Overlap,
    age: Duration,
    proof: Duration,
}

impl Suspicion {
    /// Returns the suspicion after a survey has found `overlap`. It continues `before` only while both leaders stay the same.
    pub fn after(before: Option<Self>, overlap: Overlap, election_timeout: Duration) -> Self {
        let is_same = |it: &Self| (&it.overlap.leader, it.overlap.own_leader) == (&overlap.leader, overlap.own_leader);
        Self {
            age: before.filter(is_same).map_or(Duration::ZERO, |it| it.age),
            proof: LEAST_PROOF.max(2 * election_timeout),
            overlap,
        }
    }

    /// Adds the time since the last survey began.
    pub fn grow(&mut self, elapsed: Duration) {
        self.age += elapsed.min(LONGEST_STEP);
    }

    pub(super) fn is_proven(&self) -> bool {
        self.age >= self.proof
    }

    pub(super) fn have_others_had_time(&self) -> bool {
        self.age >= self.proof + FOR_THE_OTHERS
    }
}
