//! Decides when a follower treats a silent leader as failed. A wrong decision costs an election but never causes a stale read.

use std::ops::RangeInclusive;

use super::cluster::Cluster;
use super::heartbeat::{Beat, LEAST_TIMEOUT_MS, patience, patience_at_rest};

/// The range of silence timeouts (*patience*) that a leader may request.
const PATIENCE_MS: RangeInclusive<u64> = patience(LEAST_TIMEOUT_MS)..=60_000;

/// The maximum number of election timeouts for which beats may substitute for raft's own messages.
const MOST_MISSED_TIMEOUTS: u64 = 10;

#[derive(Default)]
pub(crate) struct Silence {
    /// When the last beat or raft message arrived.
    heard_at: u64,
    heard_raft_at: u64,
    /// When the last beat was sent, by the leader's clock.
    beat_sent_at: u64,
    /// The silence timeout that the last beat requested.
    patience: u64,
    /// The duration of the silence when the heartbeat thread last found nothing to read. Using the clock alone would also count
    /// time during which this process was paused.
    noticed: u64,
    /// The id of the last leader known to run this release. That leader may be replaced early even before its first beat.
    beating_leader: u64,
    refuses_beats: bool,
    /// The deadline of a leadership transfer to this node.
    takes_over_until: u64,
}

/// Returns the silence after which a member votes for another candidate. It is shorter than `patience`, because members notice a
/// silence at slightly different times.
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
    }

    pub(super) fn expect_beats_of(&mut self, leader: u64) {
        self.beating_leader = leader;
    }

    pub(super) fn expect_no_beats(&mut self) {
        self.patience = 0;
    }

    pub(super) fn agreed_patience(&self) -> u64 {
        self.patience
    }

    /// Stops answering beats during a leadership transfer to this node. Beats from an earlier release would otherwise renew the
    /// promise forever.
    pub(crate) fn take_over(&mut self, cluster: &Cluster, now: u64) {
        self.takes_over_until = now + cluster.standing.election_timeout;
    }

    pub(super) fn answer(&mut self, cluster: &Cluster, from: u64, beat: Beat, now: u64) -> Beat {
        let of_leader = cluster.follows() && (from, beat.term) == (cluster.standing.leader, cluster.standing.term);
        // An older beat may arrive later, on a connection that was replaced.
        if !of_leader || beat.sent_at <= self.beat_sent_at || self.refuses_beats || now < self.takes_over_until {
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

    /// Returns the silence timeout for a leader whose first beat has not arrived yet. It is longer than the interval between
    /// raft's messages.
    fn patience_before_beats(&self, cluster: &Cluster) -> Option<u64> {
        let standing = cluster.standing;
        let expects = cluster.follows() && self.patience == 0 && standing.leader == self.beating_leader;
        (expects && standing.election_timeout >= LEAST_TIMEOUT_MS).then(|| patience_at_rest(standing.election_timeout))
    }

    /// Returns when the event loop has to ask `has_lost_leader`, because no heartbeat thread watches the leader yet.
    pub(crate) fn loop_deadline(&self, cluster: &Cluster) -> Option<u64> {
        let patience = self.patience_before_beats(cluster).filter(|_| cluster.votes())?;
        Some(self.heard_at + patience)
    }

    /// Returns when the heartbeat thread has to call `notice` if nothing arrives.
    pub(crate) fn thread_deadline(&self, cluster: &Cluster) -> Option<u64> {
        let steps = [before_voting(self.patience), self.patience];
        let next = steps.into_iter().find(|step| *step > self.noticed)?;
        self.has_beats(cluster).then_some(self.heard_at + next)
    }

    /// Records that the heartbeat thread found nothing to read from the leader.
    pub(crate) fn notice(&mut self, now: u64) {
        self.noticed = self.length(now);
    }

    /// Returns true if beats show that the leader is there.
    pub(crate) fn hears_beats(&self, cluster: &Cluster) -> bool {
        self.has_beats(cluster) && self.noticed < before_voting(self.patience)
    }

    /// Returns true if this node should stand for election.
    pub(crate) fn has_lost_leader(&self, cluster: &Cluster, now: u64) -> bool {
        match self.loop_deadline(cluster) {
            Some(deadline) => now >= deadline,
            None => self.has_beats(cluster) && self.noticed >= self.patience,
        }
    }

    /// Returns true if this node should give up its leader when another member asks for its vote.
    pub(crate) fn doubts_leader(&self, cluster: &Cluster, now: u64) -> bool {
        match self.patience_before_beats(cluster) {
            Some(_) => self.length(now) >= before_voting(patience(cluster.standing.election_timeout)),
            None => self.has_beats(cluster) && !self.hears_beats(cluster),
        }
    }

    /// Returns true if the node keeps following its leader although raft's election timer has expired. Large entries and busy
    /// processors delay raft's messages, so a leader whose beats still arrive gets more time.
    pub(crate) fn outlasts_timer(&mut self, cluster: &Cluster, now: u64) -> bool {
        let missed = now.saturating_sub(self.heard_raft_at);
        self.refuses_beats = missed >= MOST_MISSED_TIMEOUTS * cluster.standing.election_timeout;
        self.has_beats(cluster) && self.length(now) < before_voting(self.patience)
    }
}
