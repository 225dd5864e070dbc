//! Decides which read leases a leader grants to followers, and how long its commits wait for their holders.
//!
//! docs/internals/adr/0022 explains why no holder reads old data. `keeps` names each rule that this argument needs.

use super::cluster::{Cluster, LogState, record, record_mut};
use super::lease::Lease;
use super::messages::{GRANT, Message, is_same_run};
use super::promise::Promise;
use super::timing::{LEASE_MS, covering, longest_lease};
use crate::variation::keeps;

/// With fewer voters, one change of members leaves a sole voter, which elects itself at a start despite its promises.
const LEAST_VOTERS: usize = 3;
/// A member that lacks more committed entries is catching up, and commits must not wait for it.
const MOST_LACKING: u64 = 64;
const MOST_PENDING: usize = 64;

/// A holder may delay each commit by this time. Longer delays may add up to `ALLOWANCE_MS` and one part in `SHARE` of the time.
const TOLERATED_MS: u64 = 5;
const ALLOWANCE_MS: u64 = 250;
const SHARE: u64 = 10;

#[derive(Default)]
struct Holder {
    /// Commits wait for this member until then.
    until: u64,
    /// The index whose commit waits for it, and since when.
    awaited: Option<(u64, u64)>,
    /// The time at which its past delays no longer count.
    excused_at: u64,
    /// The number of the request for its last lease.
    number: u64,
    /// Until this time, an earlier process of that member may still have a lease too.
    shared_until: u64,
}

impl Holder {
    /// Returns `excused_at` with the present delay.
    fn excuse(&self, now: u64) -> u64 {
        let end = now.min(self.until);
        let delay = self
            .awaited
            .map_or(0, |(_, since)| end.saturating_sub(since + TOLERATED_MS));
        self.excused_at.max(end) + SHARE * delay
    }

    fn note_progress(&mut self, matched: u64, now: u64) {
        if self
            .awaited
            .is_some_and(|(index, _)| matched >= index || now >= self.until)
        {
            self.excused_at = self.excuse(now);
            self.awaited = None;
        }
    }
}

#[derive(Clone, Copy)]
struct Request {
    from: u64,
    number: u64,
    length: u64,
    received_at: u64,
    /// The first round of the leader's lease that begins after the request.
    round: u64,
    /// The reads that have begun before the request must see this index.
    shown: u64,
    /// Reads wait for the answer, so a short lease now is better than only a full one later.
    is_urgent: bool,
}

#[derive(Default)]
pub struct Grants {
    holders: Vec<(u64, Holder)>,
    pending: Vec<Request>,
    paused_until: u64,
}

impl Grants {
    /// Grants no leases until then, so that this node's promise ends.
    pub(super) fn pause(&mut self, until: u64) {
        self.paused_until = until;
    }

    /// Queues a request for `next_grant`. `matched` is the last index that its sender has acknowledged.
    pub(super) fn take_request(
        &mut self,
        from: u64,
        ask: Message,
        matched: u64,
        log: &LogState,
        (round, shown): (u64, u64),
        now: u64,
    ) {
        if self.holders.try_reserve(1).is_err() || self.pending.try_reserve(1).is_err() {
            return;
        }
        if record(&self.holders, from).is_none() {
            self.holders.push((from, Holder::default()));
        }
        let Some(holder) = record_mut(&mut self.holders, from) else {
            return;
        };
        holder.note_progress(matched, now);
        let is_slow = holder.excuse(now) > now + SHARE * ALLOWANCE_MS || matched + MOST_LACKING < log.committed;
        // Commits would not wait for entries that the member has acknowledged and lost.
        let has_lost_entries = ask.index < matched;
        if self.pending.len() == MOST_PENDING {
            self.pending.remove(0);
        }
        self.pending.push(Request {
            from,
            number: ask.number(),
            length: if is_slow || has_lost_entries { 0 } else { ask.length() },
            received_at: now,
            round,
            shown: if keeps("grant_after_shown") { shown } else { 0 },
            is_urgent: now >= holder.until,
        });
    }

    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns the next grant and its receiver. A grant of no duration serves only the reads that began before its request.
    /// `lacks_shown` takes a member and its request's number, and tells whether it may lack an entry that a transaction has seen
    /// early.
    pub(super) fn next_grant(
        &mut self,
        cluster: &Cluster,
        lease: &Lease,
        lacks_shown: impl Fn(u64, u64) -> bool,
        promise: &mut Promise,
        log: &LogState,
        now: u64,
    ) -> Option<(u64, Message)> {
        if !cluster.leads() || (!Lease::is_established(cluster) && keeps("established_leader")) {
            return None;
        }
        let has_enough_voters = cluster.voter_count() >= LEAST_VOTERS || !keeps("three_voters");
        let longest = match has_enough_voters && !log.forbids_leases && now >= self.paused_until {
            true => longest_lease(cluster.standing.election_timeout),
            false => 0,
        };
        let (request, length) = self.next_answerable(cluster, lease, log, longest)?;
        // Entries may have been shown since the request, and a read under the lease waits only for those that have arrived.
        let is_behind = lacks_shown(request.from, request.number) && keeps("lease_with_shown");
        let length = if is_behind { 0 } else { length };
        if length > 0 {
            let until = now + covering(length);
            let holder = record_mut(&mut self.holders, request.from)?;
            if !is_same_run(holder.number, request.number) {
                holder.shared_until = holder.until;
            }
            (holder.number, holder.until) = (request.number, holder.until.max(until));
            if keeps("leader_promise") {
                promise.extend(until);
            }
        }
        let grant = Message::new(GRANT, cluster.standing.term, log.committed, request.number, length);
        Some((request.from, grant))
    }

    /// Returns a request that the voters' answers cover, and the duration of its lease.
    fn next_answerable(
        &mut self,
        cluster: &Cluster,
        lease: &Lease,
        log: &LogState,
        longest: u64,
    ) -> Option<(Request, u64)> {
        // With that much the holder can renew in time. Waiting for more would take a round for each request.
        let enough = (lease.length(cluster) / 2).max(LEASE_MS * 3 / 4);
        for (place, request) in self.pending.iter_mut().enumerate() {
            if log.committed < request.shown {
                continue;
            }
            let wanted = request.length.min(longest);
            let promised = match keeps("promised_majority") {
                true => lease
                    .end_with(cluster, request.from)
                    .saturating_sub(request.received_at),
                false => u64::MAX,
            };
            let length = wanted.min(promised);
            if promised > enough.min(wanted * 3 / 4) || lease.round_with(cluster, request.from) >= request.round {
                return Some((self.pending.remove(place), length));
            }
            if promised > 0 && std::mem::take(&mut request.is_urgent) {
                return Some((*request, length));
            }
        }
        None
    }

    /// Lists the members whose lease may still be valid, including removed ones.
    pub fn holders(&self, now: u64) -> impl Iterator<Item = u64> {
        self.holders
            .iter()
            .filter(move |(_, it)| now < it.until)
            .map(|(id, _)| *id)
    }

    /// Returns the number of a request of the holder's process, or None while several of its processes may have a lease.
    pub(super) fn run_of(&self, id: u64, now: u64) -> Option<u64> {
        record(&self.holders, id)
            .filter(|it| now >= it.shared_until)
            .map(|it| it.number)
    }

    /// Returns how far the holder `id` lets the leader commit, if a majority has stored `index` and the holder `matched`.
    /// `change` is the index of an uncommitted change of members, or 0.
    pub fn limit_commit(&mut self, id: u64, matched: u64, index: u64, change: u64, now: u64) -> u64 {
        if let Some(holder) = record_mut(&mut self.holders, id) {
            holder.note_progress(matched, now);
            if matched < index {
                holder.awaited.get_or_insert((index, now));
            }
        }
        let received = if keeps("commits_wait") {
            index.min(matched)
        } else {
            index
        };
        // After a second change, voters that have promised nothing could be a majority.
        match change != 0 && keeps("changes_wait") {
            true => received.min(change - 1),
            false => received,
        }
    }
}
