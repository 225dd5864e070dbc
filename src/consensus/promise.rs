//! Tracks a member's *promise* not to vote for a while. The leader's read lease relies on these promises.
//!
//! A promise ends only by expiring. It survives a closed connection, a leadership transfer and a restart. Each promise is at
//! least a fifth longer than the lease that depends on it, which covers clocks whose rates differ by 15%.

use super::cluster::Cluster;
use super::lease::LEASE_MS;

pub(super) const PROMISE_MS: u64 = LEASE_MS * 5 / 4;

/// The longest read lease that a leader running one of the first builds of 0.2 may hold. Such a leader does not ask the voters.
/// With each commit it assumes a lease of half an election timeout, capped at this value.
const LONGEST_EARLIER_LEASE_MS: u64 = 1500;

#[derive(Default)]
pub(crate) struct Promise {
    until: u64,
    /// The time until which this node must not vote, in case its leader runs a build of 0.2 that assumes a read lease without
    /// asking.
    earlier_until: u64,
    /// The last term in which the leader sent a lease request, and so is known to ask before it takes a read lease.
    requested_in: u64,
}

impl Promise {
    /// Blocks voting after startup for as long as a promise made before the restart could last. Promises are not stored on disk.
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

    /// Blocks voting for a while in case the leader of `term` runs a build of 0.2 that assumes a read lease after each
    /// acknowledgement. Call it before acknowledging an entry or a heartbeat. `patience` is the heartbeat timeout that the leader
    /// has requested, or 0.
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

/// Returns how long a member must not vote after an acknowledgement, so that the read lease of a leader running a build of 0.2
/// expires first. `patience` is the heartbeat timeout that the leader has requested, or 0. With a timeout, the lease lasts at
/// most 7/10 of it.
fn earlier_promise(election_timeout: u64, patience: u64) -> u64 {
    match patience {
        0 => (election_timeout / 2).min(LONGEST_EARLIER_LEASE_MS) * 6 / 5,
        _ => patience * 7 / 8,
    }
}
