//! Decides when a leader may answer reads, when a member may vote, and when a silent leader counts as failed. This module does no
//! I/O.
//!
//! `lease` and `promise` prevent stale reads (docs/internals/adr/0015). `heartbeat` and `silence` only decide how soon a failed
//! leader is replaced. `doubt` and `starts` keep a member that has lost data from voting (adr/0020). `grants` and
//! `read_lease` let followers answer reads (adr/0022). `election` and `catch_up` replace Raft's fixed timeouts.
//! `drain`, `writing_host` and `successor` plan changes of the leader, and `notices` saves messages about commits.
//! `deliveries` lets a transaction begin before the commits ahead of it are durable.
//!
//! Times are in milliseconds, from a clock that keeps running while the process is stopped or the machine is suspended.

mod catch_up;
mod cluster;
mod deliveries;
mod doubt;
mod drain;
mod election;
mod grants;
mod heartbeat;
mod lease;
mod messages;
mod notices;
mod promise;
mod read_lease;
mod silence;
mod starts;
mod successor;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod timer_tests;
mod timing;
mod writing_host;

use crate::variation::keeps;
pub use catch_up::{CatchUp, Sighting, Stage, kept_log_bytes};
pub use cluster::{Cluster, LogState, Standing};
pub use deliveries::Deliveries;
pub use doubt::{Doubt, LogEnd, Question, Role, first_term, has_lost, is_question, leap, probe_number};
pub use drain::{Drain, DrainStep, LONGEST_DRAIN_MS, OpenWork};
pub use election::{Candidacy, Election, Step, VoteRequest};
pub use grants::Grants;
pub use heartbeat::{Beat, Heartbeat};
pub use lease::{Lease, is_lease_request};
use messages::{ARRIVAL_QUESTION, ARRIVAL_REPORT, GRANT, PROMISE, REQUEST};
pub use messages::{Message, Outbox};
pub use notices::Notices;
pub use promise::Promise;
pub use read_lease::{Freshness, Read, ReadLease};
pub use silence::Silence;
pub use starts::{Greeting, STORED_SIZE, Starts};
pub use successor::Successor;
use timing::{LEASE_MS, covering, longest_lease};
pub use writing_host::WritingHost;

/// The state of the rules that this library adds to Raft on one node, such as leader leases and heartbeats. Its methods handle
/// the events that affect several of these rules.
#[derive(Default)]
pub struct Rules {
    pub cluster: Cluster,
    pub lease: Lease,
    pub promise: Promise,
    pub grants: Grants,
    pub read_lease: ReadLease,
    pub deliveries: Deliveries,
    pub outbox: Outbox,
    pub election: Election,
    pub heartbeat: Heartbeat,
    pub silence: Silence,
    /// The recovery state of this member after a possible loss of log entries. Unused at other times.
    pub doubt: Doubt,
    pub starts: Starts,
    pub drain: Drain,
    pub writing_host: WritingHost,
    pub successor: Successor,
    pub notices: Notices,
}

impl Rules {
    /// Call it when raft has loaded its log. `stored` is the content of the file `starts`.
    pub fn begin_start(&mut self, stored: &[u8], has_log: bool, random: u64) {
        self.starts = Starts::begin(stored, has_log, random);
        self.read_lease.start(random);
        self.promise.note_stored_term(self.cluster.standing.term);
        if !has_log && stored.is_empty() {
            self.promise.note_first_start();
        }
    }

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
            self.outbox.update(&self.cluster);
            self.writing_host.restart(&self.cluster);
            self.successor = Successor::default();
        }
        if before.term != standing.term {
            self.grants = Grants::default();
            self.deliveries = Deliveries::default();
            self.read_lease.begin_term();
        }
        if new_voters || changed {
            self.heartbeat.update(&self.cluster, changed, now);
        }
        self.promise.note_leader(&self.cluster, &self.starts);
        self.election.note_leader(&self.cluster);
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
    pub fn receive_append(&mut self, from: u64, previous_index: u64, has_entries: bool, now: u64) {
        if !has_entries && is_lease_request(previous_index) {
            self.promise.extend(now + timing::covering(timing::LEASE_MS));
            self.silence.expect_beats_of(from);
        }
    }

    pub fn answer_beat(&mut self, from: u64, beat: Beat, now: u64) -> Beat {
        self.silence.answer(&self.cluster, from, beat, now)
    }

    /// Takes a follower's request for a read lease. `matched` is the last index that the follower has acknowledged.
    pub fn receive_ask(&mut self, from: u64, ask: Message, matched: u64, log: &LogState, now: u64) {
        if self.cluster.leads() && ask.term == self.cluster.standing.term {
            let awaited = (self.lease.next_round(), self.deliveries.shown());
            self.grants.take_request(from, ask, matched, log, awaited, now);
        }
    }

    /// Returns the next grant of a read lease, and its receiver.
    pub fn next_grant(&mut self, log: &LogState, now: u64) -> Option<(u64, Message)> {
        let (cluster, deliveries) = (&self.cluster, &self.deliveries);
        let lacks_shown = |id, number| deliveries.reported_by_run(id, number).max(log.committed) < deliveries.shown();
        self.grants
            .next_grant(cluster, &self.lease, lacks_shown, &mut self.promise, log, now)
    }

    /// Returns an arrival report if one is due. The log's last entry must be of the current term.
    pub fn next_report(&mut self, log: &LogState) -> Option<Message> {
        let is_wanted = self.cluster.follows() && !log.forbids_leases && self.deliveries.is_asked_for(log.last);
        is_wanted.then(|| self.read_lease.report_arrival(&self.cluster, log))?
    }

    /// Handles a message that needs no log, so that the heartbeat thread can call it. Returns the answer.
    pub fn receive_message(&mut self, from: u64, message: Message, now: u64) -> Option<Message> {
        let standing = self.cluster.standing;
        let is_of_leader = self.cluster.follows() && (from, message.term) == (standing.leader, standing.term);
        let length = message.length().min(longest_lease(standing.election_timeout));
        match message.kind {
            REQUEST if is_of_leader => {
                if keeps("promise_on_heartbeats") {
                    self.promise.extend(now + covering(length));
                }
                return Some(Message::new(PROMISE, standing.term, 0, message.number(), length));
            }
            REQUEST => return Some(Message::new(PROMISE, 0, 0, 0, 0)),
            PROMISE if message.term == standing.term => {
                self.lease.take_promise(from, message.number(), length);
                self.lease.measure(&self.cluster, now);
            }
            ARRIVAL_QUESTION if is_of_leader => self.deliveries.take_question(message),
            ARRIVAL_REPORT if self.cluster.leads() && message.term == standing.term => {
                self.deliveries.take_report(from, message);
            }
            GRANT if is_of_leader => self.read_lease.take_grant(&self.cluster, message, now),
            _ => {}
        }
        None
    }

    /// Returns for how many ms readers may take this node's applied state for the newest one, unless it handles an event.
    pub fn current_for(&mut self, log: &LogState, now: u64) -> u64 {
        match self.cluster.leads() {
            true if log.applied < self.deliveries.shown() && keeps("shown_not_shared") => 0,
            // A follower may already serve an entry that the leader has committed and not yet applied.
            true if log.applied < log.committed => 0,
            true => self.lease.shared_for(&self.cluster, now),
            false => self.read_lease.current_for(&self.cluster, log, now),
        }
    }

    /// Returns the rest of this node's lease in ms, and the commit index that came with it (0 on the leader). During that time,
    /// each write that anybody has seen is in this node's log, or has at most that index.
    pub fn lease_for(&self, log: &LogState, now: u64) -> (u64, u64) {
        match self.read_lease.needed(&self.cluster, log, 0, now) {
            Some(granted) => (self.read_lease.shared_for(now), granted),
            None => (self.lease.shared_for(&self.cluster, now), 0),
        }
    }

    /// Counts a commit from the host of `member`. Returns the voter that should lead if it passes the check of `successor`.
    pub fn count_commit(&mut self, member: u64, now: u64) -> Option<u64> {
        let voter = self.writing_host.count(&self.cluster, member, now)?;
        self.successor = Successor::new(voter, now);
        Some(voter)
    }

    /// Returns the voter that should get its leadership back if it passes the same check.
    pub fn due_return(&mut self, now: u64) -> Option<u64> {
        let voter = self.writing_host.due_return(&self.cluster, now)?;
        self.successor = Successor::new(voter, now);
        Some(voter)
    }

    /// Returns the voter to which the successor has to return the leadership, and whether that voter is better placed.
    pub fn lender(&self) -> (u64, bool) {
        let (lender, is_remote) = self.writing_host.lender(&self.cluster);
        (
            lender,
            is_remote || self.successor.is_remote(self.lease.round_trips.estimate()),
        )
    }

    /// An optional transfer is one that `count_commit` or `due_return` has proposed.
    pub fn begin_drain(&mut self, is_optional: bool, now: u64) {
        self.drain = Drain::begin(is_optional, now);
        if is_optional {
            self.writing_host.note_attempt(now);
        }
    }

    /// Lets the promises end that a successor has to wait for. With a short election timeout they outlast raft's transfer.
    pub fn hand_over(&mut self, now: u64) {
        self.lease.used_at = None;
        self.grants.pause(now + 2 * covering(LEASE_MS));
    }

    /// Decides whether this node stands now that the timer of a `Step` has expired.
    pub fn attempt_election(&mut self, state: Candidacy, now: u64) -> Step {
        let promised = self.promised(now);
        let step = self.election.attempt(&self.cluster, state, promised, now);
        if step.stands {
            // The heartbeat thread must promise nothing from here on.
            self.cluster.standing.leader = 0;
        }
        step
    }

    /// A leader that seems to be gone may be alive, for example behind a firewall that resets connections.
    fn promised(&self, now: u64) -> u64 {
        match keeps("promise_after_reset") || !self.election.is_leader_gone() {
            true => self.promise.time_left(now),
            false => 0,
        }
    }

    /// Returns how many ms this node must still wait before it may vote, even for itself.
    ///
    /// If the result is 0, this also clears the leader's id until the next `observe`, so that the node stops acknowledging
    /// heartbeats. Otherwise the leader could take an acknowledgement as a promise not to vote, just as this node votes.
    pub fn wait_before_vote(&mut self, now: u64) -> u64 {
        let wait = self.promised(now);
        if wait == 0 {
            self.cluster.standing.leader = 0;
        }
        wait
    }
}
