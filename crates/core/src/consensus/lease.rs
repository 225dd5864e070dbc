//! Decides whether a leader may answer a read.
//!
//! The leader sends *lease requests* to the voters, in numbered rounds. A request is an empty AppendEntries message with a fake
//! previous log index, which encodes the round and lies far beyond the end of any log. Every Raft implementation rejects such a
//! message without disk I/O, and replies with the fake index and its own term. If a majority replies with the leader's term, the
//! node was still the leader when the round began.
//!
//! Voters that run this library also promise not to vote for a while (see `promise`). Promises from a majority give the leader
//! a *lease*: a period in which it answers reads without asking the voters.

use super::cluster::{Cluster, record, record_mut};
use super::messages::{Message, NUMBER_BITS as ROUND_BITS, NUMBER_MASK as ROUND_MASK, REQUEST};
use super::timing::{LEASE_MS, RENEWED_MS, RoundTrips, UNSEEN_MS};

/// The lowest fake log index. The leader puts a fake index into an AppendEntries message to request a read lease from a voter.
/// The low 48 bits of the index hold the term and the number of the request round. Every release has to use the same constant.
const FIRST_REQUEST: u64 = 1 << 49;
const TERM_MASK: u64 = (1 << 14) - 1;

/// The maximum number of unconfirmed rounds. In each round, the leader asks the voters to confirm that it still leads. At the
/// limit, further reads wait and share the next round.
const MOST_OPEN_ROUNDS: u64 = 4;
/// The number of recent rounds whose start time is stored. In each round, the leader asks the voters to confirm that it still
/// leads. A reply to an older round still confirms that, but does not extend the read lease.
const REMEMBERED_ROUNDS: usize = 32;
/// The maximum number of unanswered lease requests (checks that this node still leads) per voter. The limit bounds the backlog
/// for a voter that does not read its messages.
const MOST_UNANSWERED: u32 = 64;

pub fn is_lease_request(previous_index: u64) -> bool {
    previous_index >> 48 == FIRST_REQUEST >> 48
}

/// Encodes `term` and `round` as a fake log index. The leader sends it in an empty AppendEntries message to check that it still
/// leads, and the reply echoes it. The term is included so that a late reply cannot be matched with a request of a later term.
fn request_index(term: u64, round: u64) -> u64 {
    FIRST_REQUEST | ((term & TERM_MASK) << ROUND_BITS) | (round & ROUND_MASK)
}

#[derive(Default)]
struct Voter {
    answered_round: u64,
    lease_until: u64,
    unanswered: u32,
}

#[derive(Default)]
pub struct Lease {
    term: u64,
    /// The number of the latest round in this term, or 0 if there was none. In each round, the leader asks the voters to confirm
    /// that it still leads.
    round: u64,
    began_at: [u64; REMEMBERED_ROUNDS],
    voters: Vec<(u64, Voter)>,
    /// When the last read arrived.
    pub used_at: Option<u64>,
    pub(super) round_trips: RoundTrips,
    /// The last round in `round_trips`, and when it began.
    measured: (u64, u64),
}

impl Lease {
    pub(super) fn update(&mut self, cluster: &Cluster) {
        if self.term != cluster.standing.term {
            self.term = cluster.standing.term;
            self.round = 0;
            self.measured = (0, 0);
            self.voters.clear();
        }
        cluster.align(&mut self.voters);
    }

    /// Returns true if this node is the leader, and either has committed an entry in its current term or is the only voter. Until
    /// then, a new leader knows neither the commit index nor the committed member list.
    pub(super) fn is_established(cluster: &Cluster) -> bool {
        cluster.leads() && (cluster.standing.committed_term == cluster.standing.term || cluster.is_only_voter())
    }

    /// Returns the remaining time of the leader's read lease, in ms. No other leader can be elected during that time.
    ///
    /// Returns 0 if the leader itself is no longer a voter. The cluster may then have only one voter, and a sole voter that
    /// restarts elects itself at once, possibly during the lease.
    pub fn time_left(&self, cluster: &Cluster, now: u64) -> u64 {
        self.end_with(cluster, cluster.standing.id).saturating_sub(now)
    }

    /// Returns the time until which no other leader can be elected without the vote of this node or of `member`.
    pub(super) fn end_with(&self, cluster: &Cluster, member: u64) -> u64 {
        match Self::is_established(cluster) && cluster.votes() {
            true => self.reached_with(cluster, member, |voter| voter.lease_until),
            false => 0,
        }
    }

    /// Returns the last round that a majority has answered, if `member` counts as having answered all.
    pub(super) fn round_with(&self, cluster: &Cluster, member: u64) -> u64 {
        self.reached_with(cluster, member, |voter| voter.answered_round)
    }

    fn reached_with(&self, cluster: &Cluster, member: u64, value: fn(&Voter) -> u64) -> u64 {
        cluster.reached_by_majority(|id| {
            if id == member {
                u64::MAX
            } else {
                record(&self.voters, id).map_or(0, value)
            }
        })
    }

    /// Returns the duration for which the leader asks.
    pub(super) fn length(&self, cluster: &Cluster) -> u64 {
        self.round_trips.lease(cluster.standing.election_timeout)
    }

    fn confirmed_round(&self, cluster: &Cluster) -> u64 {
        self.round_with(cluster, cluster.standing.id)
    }

    /// Returns for how many ms readers may rely on the lease without a request.
    pub(super) fn shared_for(&self, cluster: &Cluster, now: u64) -> u64 {
        let unseen = match cluster.is_only_voter() {
            true => UNSEEN_MS,
            false => self.used_at.map_or(0, |time| (time + UNSEEN_MS).saturating_sub(now)),
        };
        self.time_left(cluster, now).min(unseen)
    }

    /// Returns in how many ms the lease should be renewed although no read arrives, or None if it may end.
    pub fn renewal_in(&self, cluster: &Cluster, now: u64) -> Option<u64> {
        let is_used = self.used_at.is_some_and(|time| now < time + RENEWED_MS);
        // Voters of go-dqlite confirm a round without promising anything.
        let is_promised = self.reached_with(cluster, 0, |voter| voter.lease_until) >= self.measured.1;
        let left = self.time_left(cluster, now);
        let pause = (left.min(self.length(cluster)) / 4).max(LEASE_MS / 2);
        (is_used && is_promised && cluster.leads() && !cluster.is_only_voter())
            .then(|| (self.began_at[slot(self.round)] + pause).saturating_sub(now))
    }

    /// Returns the number of the next round in which the leader asks the voters to confirm that it still leads. If the leader has
    /// no read lease, a read that arrives now must wait until a majority has confirmed that round.
    pub fn next_round(&self) -> u64 {
        self.round + 1
    }

    /// Returns true if the leader may answer a read: it holds a read lease, or a majority has confirmed its leadership in the
    /// round of requests numbered `round`, or in a later one.
    pub fn confirms(&self, cluster: &Cluster, round: u64, now: u64) -> bool {
        self.time_left(cluster, now) > 0 || (Self::is_established(cluster) && self.confirmed_round(cluster) >= round)
    }

    /// Returns true if the leader should renew its read lease early, so that later reads need not wait. That is so if less than
    /// half of the lease is left and no renewal has begun recently.
    pub fn needs_renewal(&self, cluster: &Cluster, time_left: u64, now: u64) -> bool {
        let is_recent = self.round > 0 && now.saturating_sub(self.began_at[slot(self.round)]) < LEASE_MS / 2;
        time_left < LEASE_MS / 2 && !is_recent && cluster.leads()
    }

    /// Returns true if the leader should begin a new round of asking the voters to confirm its leadership. `round` is the number
    /// of the round that the caller needs. The result is true if that round has not begun and fewer than `MOST_OPEN_ROUNDS`
    /// rounds are unconfirmed.
    pub fn needs_round(&self, cluster: &Cluster, round: u64) -> bool {
        round > self.round && self.round.saturating_sub(self.confirmed_round(cluster)) < MOST_OPEN_ROUNDS
    }

    pub fn begin_round(&mut self, now: u64) {
        self.round += 1;
        self.began_at[slot(self.round)] = now;
    }

    /// Returns the new round's request for the heartbeat connections. They are needed if entries may delay the request on the raft
    /// connections, and for a lease above `LEASE_MS`.
    pub fn second_request(&self, cluster: &Cluster, has_backlog: bool) -> Option<Message> {
        let length = self.length(cluster);
        let is_late = self.round.saturating_sub(self.confirmed_round(cluster)) > 1;
        (has_backlog || is_late || length > LEASE_MS).then(|| Message::new(REQUEST, self.term, 0, self.round, length))
    }

    /// Prepares a request that asks member `id` to confirm this node's leadership, and counts it as unanswered. Returns the fake
    /// log index that identifies the request. Returns None if the member already has too many unanswered requests.
    pub fn request_for(&mut self, id: u64) -> Option<u64> {
        if let Some(voter) = record_mut(&mut self.voters, id) {
            if voter.unanswered >= MOST_UNANSWERED {
                return None;
            }
            voter.unanswered += 1;
        }
        Some(request_index(self.term, self.round))
    }

    /// Resets the count of unanswered requests to voter `id`, so that the leader can again ask it to confirm the leadership. Call
    /// it when the voter responds again or has reconnected.
    pub fn resume_requests(&mut self, id: u64) {
        if let Some(voter) = record_mut(&mut self.voters, id) {
            voter.unanswered = 0;
        }
    }

    /// Records a voter's reply to a lease request, with which the leader checks that it still leads. Ignores replies to requests
    /// of other terms. `promised` is true if the voter has also promised not to vote for a while. go-dqlite never makes
    /// that promise.
    pub fn take_answer(&mut self, from: u64, rejected_index: u64, promised: bool) {
        if rejected_index == request_index(self.term, rejected_index) {
            self.take_promise(from, rejected_index, if promised { LEASE_MS } else { 0 });
        }
    }

    /// Records an answer of this term, whose promise covers a lease of `length` ms. `number` has the low bits of its round.
    pub(super) fn take_promise(&mut self, from: u64, number: u64, length: u64) {
        let age = self.round.wrapping_sub(number) & ROUND_MASK;
        let round = self.round.saturating_sub(age);
        if let Some(voter) = record_mut(&mut self.voters, from).filter(|_| round != 0) {
            voter.answered_round = voter.answered_round.max(round);
            if length > 0 && age < REMEMBERED_ROUNDS as u64 {
                voter.lease_until = voter.lease_until.max(self.began_at[slot(round)] + length);
            }
        }
    }

    /// Notes the time of a round that an answer has just confirmed.
    pub fn measure(&mut self, cluster: &Cluster, now: u64) {
        let round = self.confirmed_round(cluster).min(self.round);
        if round > self.measured.0 && self.round - round < REMEMBERED_ROUNDS as u64 {
            self.measured = (round, self.began_at[slot(round)]);
            self.round_trips.note(now.saturating_sub(self.measured.1));
        }
    }
}

fn slot(round: u64) -> usize {
    (round % REMEMBERED_ROUNDS as u64) as usize
}
