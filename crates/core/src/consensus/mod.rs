//! Decides when a leader may answer reads, when a member may vote, and when a silent leader counts as failed. This module does no
//! I/O.
//!
//! `lease` and `promise` prevent stale reads (docs/internals/adr/0015). `heartbeat` and `silence` only decide how soon a failed
//! leader is replaced. `doubt` and `starts` keep a member that has lost data from voting (adr/0020).
//!
//! Times are in milliseconds, from a clock that keeps running while the process is stopped or the machine is suspended.

mod cluster;
mod doubt;
mod heartbeat;
mod lease;
mod promise;
mod silence;
mod starts;
#[cfg(test)]
mod tests;

pub use cluster::{Cluster, Standing};
pub use doubt::{Doubt, LogEnd, Question, Role, is_question, leap, term_beyond};
pub use heartbeat::{Beat, Heartbeat};
pub use lease::{Lease, is_lease_request};
pub use promise::Promise;
pub use silence::Silence;
pub use starts::{Greeting, STORED_SIZE, Starts};

/// The state of the rules that this library adds to Raft on one node, such as leader leases and heartbeats. Its methods handle
/// the events that affect several of these rules.
#[derive(Default)]
pub struct Rules {
    pub cluster: Cluster,
    pub lease: Lease,
    pub promise: Promise,
    pub heartbeat: Heartbeat,
    pub silence: Silence,
    /// The recovery state of this member after a possible loss of log entries. Unused at other times.
    pub doubt: Doubt,
    pub starts: Starts,
}

impl Rules {
    /// Updates the copy of Raft's state. If the term, the leader or the voters have changed, resets the state that depended on
    /// them.
    pub fn observe(
        &mut self,
        standing: Standing,
        voters: impl Iterator<Item = u64> + Clone,
        heard_leader: bool,
        now: u64,
    ) {
        let before = self.cluster.standing;
        let changed = (before.term, before.leader) != (standing.term, standing.leader);
        let new_voters = self.cluster.update(standing, voters);
        if new_voters || before.term != standing.term {
            self.lease.update(&self.cluster);
        }
        if new_voters || changed {
            self.heartbeat.update(&self.cluster, changed, now);
        }
        if changed {
            self.silence.restart(now);
        } else if heard_leader {
            self.silence.hear_raft(now);
        }
        if new_voters && !self.cluster.votes() {
            self.silence.expect_no_beats();
        }
    }

    /// Handles a received AppendEntries message. If the sender may derive a read lease from the reply, blocks this node from
    /// voting until that lease has expired. Call it before Raft replies, and only for messages of the current term or a later
    /// one.
    pub fn receive_append(&mut self, from: u64, term: u64, previous_index: u64, has_entries: bool, now: u64) {
        if has_entries {
            let follows = (from, term) == (self.cluster.standing.leader, self.cluster.standing.term);
            let patience = if follows { self.silence.agreed_patience() } else { 0 };
            self.promise.note_earlier_release(&self.cluster, term, patience, now);
        } else if is_lease_request(previous_index) {
            self.promise.note_lease_request(term, now);
            self.silence.expect_beats_of(from);
        }
    }

    pub fn answer_beat(&mut self, from: u64, beat: Beat, now: u64) -> Beat {
        let answer = self.silence.answer(&self.cluster, from, beat, now);
        if answer.term != 0 {
            self.promise
                .note_earlier_release(&self.cluster, answer.term, answer.patience, now);
        }
        answer
    }

    /// Returns how many ms this node must still wait before it may vote, even for itself.
    ///
    /// If the result is 0, this also clears the leader's id until the next `observe`, so that the node stops acknowledging
    /// heartbeats. Otherwise the leader could take an acknowledgement as a promise not to vote, just as this node votes.
    pub fn wait_before_vote(&mut self, now: u64) -> u64 {
        let wait = self.promise.time_left(now);
        if wait == 0 {
            self.cluster.standing.leader = 0;
        }
        wait
    }
}
