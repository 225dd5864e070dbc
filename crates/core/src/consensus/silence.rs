//! Decides when a follower treats a silent leader as failed. A wrong decision costs an election but never causes a stale read.

use std::ops::RangeInclusive;

use super::cluster::Cluster;
use super::heartbeat::{Beat, LEAST_TIMEOUT_MS, patience, patience_at_rest};

/// The valid range of the heartbeat timeout that a leader may request from its followers (`Beat::patience`).
const PATIENCE_MS: RangeInclusive<u64> = patience(LEAST_TIMEOUT_MS)..=60_000;

/// The longest time without a Raft message from the leader, in election timeouts. After that time, a follower ignores the extra
/// heartbeats that the leader sends outside the Raft protocol.
const MOST_MISSED_TIMEOUTS: u64 = 10;

#[derive(Default)]
pub struct Silence {
    /// When the leader's last heartbeat or raft message arrived.
    heard_at: u64,
    heard_raft_at: u64,
    /// Since when a message has been arriving without a report to the leader.
    receives_since: Option<u64>,
    /// The time on the leader's clock at which it sent the last heartbeat.
    beat_sent_at: u64,
    /// How long the leader may be silent before this node starts an election. The leader sets this time in each heartbeat. 0 if
    /// no such setting is in force.
    patience: u64,
    /// How long the leader had been silent when the heartbeat thread last checked. This is measured by that thread rather than
    /// computed from `heard_at`, so that a pause of this process is not mistaken for a silent leader.
    noticed: u64,
    /// The id of the last leader that has asked this node to confirm its leadership (a lease request). Such a leader also sends
    /// this library's own heartbeats. This node can therefore use a short failure timeout even before the first heartbeat arrives
    /// (see `patience_before_beats`).
    beating_leader: u64,
    refuses_beats: bool,
}

/// Returns how long the leader must be silent before a member may vote for another candidate. It is a little shorter than the
/// heartbeat timeout `patience`, because the candidate may notice the silence before the voters do.
fn before_voting(patience: u64) -> u64 {
    patience * 7 / 8
}

impl Silence {
    /// Resets the state after a change of the leader or the term.
    pub(super) fn restart(&mut self, now: u64) {
        *self = Self {
            beating_leader: self.beating_leader,
            ..Self::default()
        };
        self.hear_raft(now);
    }

    pub(super) fn hear_raft(&mut self, now: u64) {
        self.heard_at = now;
        self.heard_raft_at = now;
        self.noticed = 0;
        self.refuses_beats = false;
        self.receives_since = None;
    }

    /// Counts a part of a message as hearing the leader. Returns true if the leader should be told, because it gets no answer until
    /// the message is complete.
    pub fn hear_bytes(&mut self, cluster: &Cluster, now: u64) -> bool {
        let since = self.receives_since.unwrap_or(now);
        let reports = now >= since + cluster.standing.election_timeout / 6;
        self.hear_raft(now);
        self.receives_since = Some(if reports { now } else { since });
        reports
    }

    pub(super) fn expect_beats_of(&mut self, leader: u64) {
        self.beating_leader = leader;
    }

    pub(super) fn expect_no_beats(&mut self) {
        self.patience = 0;
    }

    pub(super) fn answer(&mut self, cluster: &Cluster, from: u64, beat: Beat, now: u64) -> Beat {
        let of_leader = cluster.follows() && (from, beat.term) == (cluster.standing.leader, cluster.standing.term);
        // An older beat may arrive later, on a connection that was replaced.
        if !of_leader || beat.sent_at <= self.beat_sent_at || self.refuses_beats {
            return Beat {
                sent_at: beat.sent_at,
                ..Beat::default()
            };
        }
        self.beat_sent_at = beat.sent_at;
        self.heard_at = now;
        self.noticed = 0;
        self.patience = Some(beat.patience).filter(|ms| PATIENCE_MS.contains(ms)).unwrap_or(0);
        Beat {
            patience: self.patience,
            ..beat
        }
    }

    fn length(&self, now: u64) -> u64 {
        now.saturating_sub(self.heard_at)
    }

    fn has_beats(&self, cluster: &Cluster) -> bool {
        cluster.follows() && self.patience != 0
    }

    /// Returns the timeout for a silent leader that applies until the leader's first heartbeat arrives. Until then only Raft's
    /// own messages arrive, so the timeout is longer than the interval between them. Returns None if this node is not waiting for
    /// a first heartbeat.
    fn patience_before_beats(&self, cluster: &Cluster) -> Option<u64> {
        let standing = cluster.standing;
        let expects = cluster.follows() && self.patience == 0 && standing.leader == self.beating_leader;
        (expects && standing.election_timeout >= LEAST_TIMEOUT_MS).then(|| patience_at_rest(standing.election_timeout))
    }

    /// Returns when the event loop must next check for a failed leader with `has_lost_leader`. Returns None after the leader's
    /// first heartbeat, because the heartbeat thread then takes over that check.
    pub fn loop_deadline(&self, cluster: &Cluster) -> Option<u64> {
        let patience = self.patience_before_beats(cluster).filter(|_| cluster.votes())?;
        Some(self.heard_at + patience)
    }

    /// Returns the deadline for the leader's next heartbeat. If none arrives by then, the heartbeat thread must call `notice`.
    pub fn thread_deadline(&self, cluster: &Cluster) -> Option<u64> {
        let steps = [before_voting(self.patience), self.patience];
        let next = steps.into_iter().find(|step| *step > self.noticed)?;
        self.has_beats(cluster).then_some(self.heard_at + next)
    }

    /// Records how long the leader has been silent. The heartbeat thread calls this when its wait for a message times out.
    pub fn notice(&mut self, now: u64) {
        self.noticed = self.length(now);
    }

    /// Returns true if recent heartbeats show that the leader is alive.
    pub fn hears_beats(&self, cluster: &Cluster) -> bool {
        self.has_beats(cluster) && self.noticed < before_voting(self.patience)
    }

    /// Returns true if the leader has been silent for so long that this node should start an election.
    pub fn has_lost_leader(&self, cluster: &Cluster, now: u64) -> bool {
        match self.loop_deadline(cluster) {
            Some(deadline) => now >= deadline,
            None => self.has_beats(cluster) && self.noticed >= self.patience,
        }
    }

    /// Returns true if the leader has been silent for long enough that this node should stop following it when a candidate asks
    /// for a vote.
    pub fn doubts_leader(&self, cluster: &Cluster, now: u64) -> bool {
        match self.patience_before_beats(cluster) {
            Some(_) => self.length(now) >= before_voting(patience(cluster.standing.election_timeout)),
            None => self.has_beats(cluster) && !self.hears_beats(cluster),
        }
    }

    /// Returns true if the node should ignore the expiry of Raft's election timer, because the leader's heartbeats still arrive.
    /// Raft's own messages may merely be delayed by large entries or a busy CPU.
    pub fn outlasts_timer(&mut self, cluster: &Cluster, now: u64) -> bool {
        let missed = now.saturating_sub(self.heard_raft_at);
        self.refuses_beats = missed >= MOST_MISSED_TIMEOUTS * cluster.standing.election_timeout;
        self.has_beats(cluster) && self.length(now) < before_voting(self.patience)
    }
}
