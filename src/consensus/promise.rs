//! Decides until when a member must not vote, because a leader's lease may depend on it.
//!
//! Only time ends a promise: not the end of a connection, not a transfer of leadership, not a restart. Each promise is at least
//! a fifth longer than the lease that depends on it, which covers clocks whose rates differ by 15%.

use super::cluster::Cluster;
use super::lease::LEASE_MS;

pub(super) const PROMISE_MS: u64 = LEASE_MS * 5 / 4;

/// The maximum lease of a leader of an earlier release. That leader treats every committed entry as a lease of half an election
/// timeout, up to this limit.
const LONGEST_EARLIER_LEASE_MS: u64 = 1500;

#[derive(Default)]
pub(crate) struct Promise {
    until: u64,
    /// The end of the promise to a leader that may run an earlier release.
    earlier_until: u64,
    /// The last term whose leader has sent a lease request. The request shows that the leader does not run an earlier release.
    requested_in: u64,
}

impl Promise {
    /// Renews all promises that the node may have made before its start, because promises are not stored on disk.
    pub(crate) fn after_start(&mut self, election_timeout: u64, now: u64) {
        self.until = now + PROMISE_MS;
        self.earlier_until = now + earlier_promise(election_timeout, 0);
    }

    pub(super) fn note_lease_request(&mut self, term: u64, now: u64) {
        self.until = now + PROMISE_MS;
        self.requested_in = term;
        // This leader needs no long promise, and it was elected after the leases of all leaders before it had ended.
        self.earlier_until = 0;
    }

    /// Extends the promise to a leader that may run an earlier release. Call it before acknowledging an entry or a beat.
    /// `patience` comes from the leader's last beat, or is 0.
    pub(super) fn note_earlier_release(&mut self, cluster: &Cluster, term: u64, patience: u64, now: u64) {
        if term != self.requested_in {
            let length = earlier_promise(cluster.standing.election_timeout, patience);
            self.earlier_until = self.earlier_until.max(now + length);
        }
    }

    pub(super) fn time_left(&self, now: u64) -> u64 {
        self.until.max(self.earlier_until).saturating_sub(now)
    }
}

/// Returns the duration of a promise to a leader of an earlier release. If that leader's beats state a patience, its lease is at
/// most 7/10 of the patience.
fn earlier_promise(election_timeout: u64, patience: u64) -> u64 {
    match patience {
        0 => (election_timeout / 2).min(LONGEST_EARLIER_LEASE_MS) * 6 / 5,
        _ => patience * 7 / 8,
    }
}
