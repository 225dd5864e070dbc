//! Tracks a member's *promise*: the period during which it must not vote, because a leader's read lease may depend on that.
//!
//! A promise ends only by expiring. It survives a closed connection, a leadership transfer and a restart. Each promise is at
//! least a fifth longer than the lease that depends on it, which covers clocks whose rates differ by 15%.

use super::cluster::Cluster;
use super::lease::LEASE_MS;

pub(super) const PROMISE_MS: u64 = LEASE_MS * 5 / 4;

/// The maximum read lease of a leader that runs an older release, which sends no lease requests. That leader takes a lease of
/// half an election timeout, up to this limit, whenever it commits an entry.
const LONGEST_EARLIER_LEASE_MS: u64 = 1500;

#[derive(Default)]
pub(crate) struct Promise {
    until: u64,
    /// The time until which this node must not vote because its leader may run an older release, which takes leases without
    /// asking.
    earlier_until: u64,
    /// The last term whose leader has sent a lease request. The request shows that the leader does not run an earlier release.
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

    /// Extends the period without voting if the leader of `term` may run an older release, which takes leases without asking.
    /// Call it before acknowledging an entry or a heartbeat. `patience` is the silence timeout from the leader's last heartbeat,
    /// or 0.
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

/// Returns how long a member must not vote after acknowledging a leader of an older release. `patience` is the silence timeout
/// from that leader's heartbeats, or 0. If it is set, the leader's lease is at most 7/10 of it.
fn earlier_promise(election_timeout: u64, patience: u64) -> u64 {
    match patience {
        0 => (election_timeout / 2).min(LONGEST_EARLIER_LEASE_MS) * 6 / 5,
        _ => patience * 7 / 8,
    }
}
