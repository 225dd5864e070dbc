//! Decides when a leader sends heartbeats (*beats*), and when it opens connections for them.

use super::cluster::{Cluster, record, record_mut};

/// The minimum election timeout for which the leader sends extra heartbeats besides Raft's own. With a shorter timeout, Raft
/// detects a failed leader fast enough.
pub(super) const LEAST_TIMEOUT_MS: u64 = 3000;

const LONGEST_DIAL_PAUSE_MS: u64 = 5000;

/// A heartbeat message or its reply (docs/internals/protocol.md).
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Beat {
    /// The leader's Raft term. In a reply, 0 means that the replying member does not follow this leader.
    pub term: u64,
    /// The time on the leader's clock at which it sent the heartbeat. The reply echoes it.
    pub sent_at: u64,
    /// How long, in ms, the follower waits without hearing from the leader before it may start an election. If 0, raft's timers
    /// decide.
    pub patience: u64,
}

/// Returns how long a follower waits for a heartbeat before it may start an election: 857 ms with the default election timeout.
pub(super) const fn patience(election_timeout: u64) -> u64 {
    election_timeout * 2 / 7
}

/// Returns how long a follower in an idle cluster waits for a heartbeat before it may start an election. With the default
/// election timeout this is 1035 ms: 375 ms between two heartbeats, plus 660 ms in which TCP can resend a lost heartbeat.
pub(super) const fn patience_at_rest(election_timeout: u64) -> u64 {
    election_timeout * 69 / 200
}

#[derive(Default)]
struct Voter {
    /// When this leader sent the last heartbeat that the voter has acknowledged, or 0.
    followed_at: u64,
    answered_at: u64,
    dialled_at: u64,
    /// The number of heartbeat connections to the voter, including those being dialled.
    connections: u32,
    dial_pause: u64,
}

#[derive(Default)]
pub struct Heartbeat {
    voters: Vec<(u64, Voter)>,
    /// True while the cluster is idle. Heartbeats are then sent less often.
    pub at_rest: bool,
    /// When the event loop was last seen to run.
    pub loop_ran_at: u64,
}

impl Heartbeat {
    pub(super) fn update(&mut self, cluster: &Cluster, new_leader: bool, now: u64) {
        cluster.align(&mut self.voters);
        if new_leader {
            self.loop_ran_at = now;
            for (_, voter) in &mut self.voters {
                voter.followed_at = 0;
                voter.dial_pause = 0;
            }
        }
    }

    pub fn interval(&self, cluster: &Cluster) -> u64 {
        cluster.standing.election_timeout / if self.at_rest { 8 } else { 20 }
    }

    /// Returns the next heartbeat to send to member `to`. Returns None if this node is not the leader, its event loop hangs, or
    /// `to` is not a voter.
    pub fn next_beat(&self, cluster: &Cluster, to: u64, now: u64) -> Option<Beat> {
        let timeout = cluster.standing.election_timeout;
        let hangs = now.saturating_sub(self.loop_ran_at) >= timeout * 3 / 2;
        (cluster.leads() && !hangs && cluster.is_voter(to)).then(|| Beat {
            term: cluster.standing.term,
            sent_at: now,
            patience: match self.at_rest {
                true => patience_at_rest(timeout),
                false => patience(timeout),
            },
        })
    }

    pub fn take_answer(&mut self, cluster: &Cluster, from: u64, answer: Beat, now: u64) {
        if let Some(voter) = record_mut(&mut self.voters, from) {
            voter.answered_at = now;
            if answer.term == cluster.standing.term && answer.patience != 0 && answer.sent_at <= now {
                voter.followed_at = voter.followed_at.max(answer.sent_at);
            }
        }
    }

    /// Returns true if every voter has answered a recent heartbeat, and so would quickly notice a failure of this leader.
    pub fn reaches_all(&self, cluster: &Cluster, now: u64) -> bool {
        let longest = patience_at_rest(cluster.standing.election_timeout);
        let follows = |voter: &Voter| voter.followed_at != 0 && now.saturating_sub(voter.followed_at) < longest;
        cluster.leads() && !self.voters.is_empty() && self.voters.iter().all(|(_, voter)| follows(voter))
    }

    /// Returns true if the voter `id` has not answered for three heartbeat intervals.
    pub fn is_late(&self, cluster: &Cluster, id: u64, now: u64) -> bool {
        record(&self.voters, id).is_some_and(|voter| now.saturating_sub(voter.answered_at) > 3 * self.interval(cluster))
    }

    /// Returns true if the caller must open a heartbeat connection to voter `id`, and records the attempt. `heard` is true if a
    /// Raft message has just arrived from that voter.
    ///
    /// A voter that sends Raft messages but does not answer heartbeats gets an additional connection. After a network outage,
    /// the existing connection may stay stalled for a long time because of TCP's exponential backoff.
    pub fn begin_dial(&mut self, cluster: &Cluster, id: u64, heard: bool, now: u64) -> bool {
        let uses_beats = cluster.leads() && cluster.standing.election_timeout >= LEAST_TIMEOUT_MS;
        let is_stuck = heard && self.is_late(cluster, id, now);
        let interval = self.interval(cluster);
        let Some(voter) = record_mut(&mut self.voters, id).filter(|_| uses_beats) else {
            return false;
        };
        let waited = now.saturating_sub(voter.dialled_at);
        let dials = (is_stuck && waited > interval) || (voter.connections == 0 && waited >= voter.dial_pause);
        if dials {
            voter.connections += 1;
            voter.dialled_at = now;
        }
        dials
    }

    /// Records that a heartbeat connection to voter `id` has closed or could not be opened. Resets the retry delay if the voter
    /// has answered on it, and increases the delay otherwise.
    pub fn end_connection(&mut self, id: u64, was_answered: bool) {
        if let Some(voter) = record_mut(&mut self.voters, id) {
            voter.connections = voter.connections.saturating_sub(1);
            voter.dial_pause = match was_answered {
                true => 0,
                false => (2 * voter.dial_pause + 100).min(LONGEST_DIAL_PAUSE_MS),
            };
        }
    }
}
