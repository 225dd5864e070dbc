//! Decides when a follower's own copy may answer a read, and when the follower asks its leader for a read lease.
//!
//! `grants` is the leader's side (docs/internals/adr/0022).

use super::cluster::{Cluster, LogState};
use super::messages::{ARRIVAL_REPORT, ASK, Message, NUMBER_MASK};
use super::timing::{LEASE_MS, RENEWED_MS, RoundTrips, UNSEEN_MS, longest_lease};
use crate::variation::keeps;

/// The number of requests whose time is stored. Grants for older ones are ignored.
const REMEMBERED: u64 = 32;
/// With so many unanswered requests, further reads share the next one.
const MOST_OPEN: u64 = 4;
/// How long a read waits beyond a round trip, before its client asks the leader instead.
const PATIENCE_MS: u64 = 300;
/// The same for committed entries that have not even arrived.
const ARRIVAL_MS: u64 = 50;
/// The pause between requests to a leader that does not answer them, such as one of go-dqlite.
const RETRY_MS: u64 = 250;
const SHORTEST_REFRESH_MS: u64 = 10;

/// A read that waits.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Read {
    term: u64,
    /// The first request that is sent after the read has begun.
    request: u64,
    /// The index that must be applied, or 0 while that is unknown.
    needed: u64,
    deadline: u64,
}

/// Whether a follower's state is new enough for a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(C)]
pub enum Freshness {
    #[default]
    Unknown,
    Awaited,
    Fresh,
}

#[derive(Default)]
pub struct ReadLease {
    /// The numbers of the last request, of the last one that was answered, and of the one that reads wait for.
    sent: u64,
    answered: u64,
    wanted: u64,
    sent_at: [u64; REMEMBERED as usize],
    round_trips: RoundTrips,
    /// The end of the lease, the duration of the last grant, and the highest commit index of a grant.
    until: u64,
    length: u64,
    index: u64,
    /// The last entry whose arrival this node has reported in this term. A failed write removes it from the log again.
    reported: u64,
    /// Reads have waited in vain for a grant, or for this index. Later ones do not wait until it has come.
    is_unanswered: bool,
    overdue: u64,
    /// When the last linearizable read and the last bounded one began.
    used_at: Option<u64>,
    bounded_at: Option<u64>,
    /// The smallest age that recent bounded reads allow, and when a read last named it.
    bound: (u64, u64),
    /// The node has applied every write that was acknowledged before this time.
    current_at: u64,
    /// An index, and the value of `current_at` once it is applied.
    next_current: Option<(u64, u64)>,
}

fn is_within(time: Option<u64>, ms: u64, now: u64) -> bool {
    time.is_some_and(|time| now < time + ms)
}

fn slot(number: u64) -> usize {
    (number % REMEMBERED) as usize
}

impl ReadLease {
    /// A grant for the process before a restart must not match a request of this one.
    pub(super) fn start(&mut self, random: u64) {
        if keeps("random_numbers") {
            self.sent = random & NUMBER_MASK;
            self.answered = self.sent;
        }
    }

    /// Ends the lease, before this node can vote in the new term.
    pub(super) fn begin_term(&mut self) {
        if keeps("lease_within_term") {
            self.until = 0;
        }
        self.answered = self.sent;
        (self.index, self.reported, self.overdue, self.is_unanswered) = (0, 0, 0, false);
    }

    /// Returns a report for the log's last entry, unless that has been reported.
    pub(super) fn report_arrival(&mut self, cluster: &Cluster, log: &LogState) -> Option<Message> {
        (log.last > self.reported).then(|| {
            self.reported = log.last;
            Message::new(ARRIVAL_REPORT, cluster.standing.term, log.last, self.sent, 0)
        })
    }

    /// Returns the commit index of the current leader's last grant, or 0.
    pub fn granted_index(&self) -> u64 {
        self.index
    }

    /// Returns the index that a read under the lease needs, or None without a lease. `last_change` is the last entry in the log
    /// that may change the read's database.
    pub fn needed(&self, cluster: &Cluster, log: &LogState, last_change: u64, now: u64) -> Option<u64> {
        let granted = if keeps("granted_index") { self.index } else { 0 };
        let received = if keeps("received_entries") { last_change } else { 0 };
        let has_reported = log.last >= self.reported || !keeps("reported_entries");
        let has_lease = cluster.follows() && !log.forbids_leases && has_reported && now < self.until;
        has_lease.then(|| granted.max(received).max(1))
    }

    /// Returns for how many ms readers may take the applied state for the newest one, unless an entry arrives.
    pub(super) fn current_for(&mut self, cluster: &Cluster, log: &LogState, now: u64) -> u64 {
        if let Some((_, time)) = self.next_current.take_if(|(index, _)| *index <= log.applied) {
            self.current_at = self.current_at.max(time);
        }
        if self
            .needed(cluster, log, log.last, now)
            .is_none_or(|index| index > log.applied)
        {
            return 0;
        }
        self.current_at = now;
        self.shared_for(now)
    }

    /// Returns for how many ms readers may rely on the lease without a request.
    pub(super) fn shared_for(&self, now: u64) -> u64 {
        self.until
            .min(self.used_at.map_or(0, |time| time + UNSEEN_MS))
            .saturating_sub(now)
    }

    /// Returns `current_at` for the shared memory, or 0 if bounded readers should send a request again.
    pub fn shared_time(&self, now: u64) -> u64 {
        if is_within(self.bounded_at, UNSEEN_MS, now) {
            self.current_at
        } else {
            0
        }
    }

    /// Keeps the lease renewed if `bound` is 0. Otherwise keeps the copy's age below `bound` ms, for which no commit has to wait.
    pub fn note_use(&mut self, bound: u64, now: u64) {
        if bound == 0 {
            self.used_at = Some(now);
        } else if self.bounded_at.replace(now).is_none() || bound <= self.bound.0 || now >= self.bound.1 + RENEWED_MS {
            self.bound = (bound, now);
        }
    }

    /// Begins a read that may miss the writes of the last `age` ms.
    pub fn begin_read(&mut self, cluster: &Cluster, log: &LogState, last_change: u64, age: u64, now: u64) -> Read {
        self.current_for(cluster, log, now);
        let needed = match age > 0 && self.current_at > now.saturating_sub(age) {
            true => Some(1),
            false => self.needed(cluster, log, last_change, now),
        };
        if needed.is_none() {
            self.wanted = self.sent + 1;
        }
        Read {
            term: cluster.standing.term,
            request: self.sent + u64::from(keeps("later_request")),
            needed: needed.unwrap_or(0),
            deadline: now + PATIENCE_MS + self.round_trips.estimate().min(PATIENCE_MS),
        }
    }

    pub fn judge(&mut self, read: &mut Read, cluster: &Cluster, log: &LogState, now: u64) -> Freshness {
        let has_leader = cluster.follows() && read.term == cluster.standing.term;
        if read.needed == 0 && has_leader {
            read.needed = match self.answered >= read.request {
                true => self.index,
                false => self.needed(cluster, log, log.last, now).unwrap_or(0),
            };
        }
        // An entry may stay uncommitted for long after its arrival. A later grant shows that the read may pass it.
        if has_leader && self.answered >= read.request {
            read.needed = read.needed.min(self.index);
        }
        if read.needed != 0 && read.needed <= log.applied {
            return Freshness::Fresh;
        }
        if read.needed > log.last {
            read.deadline = read.deadline.min(now + ARRIVAL_MS);
        }
        if has_leader && now >= read.deadline {
            self.is_unanswered |= read.needed == 0;
            self.overdue = self.overdue.max(read.needed);
        }
        let is_hopeless = match read.needed {
            0 => self.is_unanswered,
            _ => self.overdue > log.applied,
        };
        if has_leader && !is_hopeless {
            Freshness::Awaited
        } else {
            Freshness::Unknown
        }
    }

    /// Returns in how many ms the next request is due.
    pub fn next_request_in(&self, cluster: &Cluster, now: u64) -> Option<u64> {
        let open = self.sent - self.answered;
        let for_reads = (self.wanted > self.sent).then_some(match self.is_unanswered {
            true => RETRY_MS,
            false if open < MOST_OPEN => 0,
            false => LEASE_MS,
        });
        let renews = self.length > 0 && is_within(self.used_at, RENEWED_MS, now);
        let renewal = renews.then(|| (self.length / 4).max(LEASE_MS * 2 / 5));
        let refresh = is_within(self.bounded_at, RENEWED_MS, now).then(|| (self.bound.0 / 2).max(SHORTEST_REFRESH_MS));
        let ahead = renewal
            .into_iter()
            .chain(refresh)
            .filter(|_| !self.is_unanswered && open < REMEMBERED / 2);
        let pause = ahead.chain(for_reads).min().filter(|_| cluster.follows())?;
        Some((self.sent_at[slot(self.sent)] + pause).saturating_sub(now))
    }

    /// Returns a request for the leader if one is due.
    pub fn next_request(&mut self, cluster: &Cluster, log: &LogState, now: u64) -> Option<Message> {
        self.next_request_in(cluster, now).filter(|ms| *ms == 0)?;
        self.sent += 1;
        self.sent_at[slot(self.sent)] = now;
        let length = match is_within(self.used_at, RENEWED_MS, now) && !log.forbids_leases {
            true => self.round_trips.lease(cluster.standing.election_timeout),
            false => 0,
        };
        Some(Message::new(ASK, cluster.standing.term, log.last, self.sent, length))
    }

    /// Takes a grant of the current leader.
    pub(super) fn take_grant(&mut self, cluster: &Cluster, grant: Message, now: u64) {
        let age = self.sent.wrapping_sub(grant.number()) & NUMBER_MASK;
        let Some(number) = self.sent.checked_sub(age).filter(|_| age < REMEMBERED) else {
            return;
        };
        let sent_at = self.sent_at[slot(number)];
        let length = grant.length().min(longest_lease(cluster.standing.election_timeout));
        if number > self.answered {
            self.round_trips.note(now.saturating_sub(sent_at));
            (self.answered, self.length, self.is_unanswered) = (number, length, false);
            self.next_current.get_or_insert((grant.index, sent_at));
        }
        self.index = self.index.max(grant.index);
        self.until = self
            .until
            .max(length + if keeps("lease_from_request") { sent_at } else { now });
    }
}
