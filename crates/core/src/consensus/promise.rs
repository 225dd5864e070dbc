//! Tracks a member's *promise* not to vote for a while. The leader's read lease relies on these promises.
//!
//! A promise survives a closed connection, a leadership transfer and a restart. Each promise is at
//! least a fifth longer than the lease that depends on it, which covers clocks whose rates differ by 15%.

use super::cluster::Cluster;
use super::starts::Starts;
use super::timing::{LEASE_MS, covering, longest_lease};
use crate::variation::keeps;

/// The maximum duration of a read lease in early builds of libdqlitepy 0.2. A leader that runs such a build does not ask the
/// voters for a lease. After each commit it assumes that it has a lease for half an election timeout, capped at this value.
const LONGEST_EARLIER_LEASE_MS: u64 = 1500;

/// The knowledge about the promises from before this node's start.
#[derive(Clone, Copy, Default)]
enum Former {
    #[default]
    OfAnyTerm,
    UpToTerm(u64),
    /// A later leader was elected, which was possible only after the leases that relied on them had ended.
    Obsolete,
}

#[derive(Default)]
pub struct Promise {
    until: u64,
    /// The end of the longest promise that this node may have made before its start.
    restarted_until: u64,
    former: Former,
    /// The time until which this node must not vote because the leader may run an early build of libdqlitepy 0.2. Such a leader
    /// assumes that it has a read lease without requesting one.
    earlier_until: u64,
    /// The last term in which a leader asked this node for a read lease. In that term the node need not extend its voting pause
    /// `earlier_until`. That pause is only for leaders that run an old build and assume a lease without asking.
    requested_in: u64,
}

impl Promise {
    /// Blocks voting for a while after startup. Before the restart, this node may have promised a leader not to vote, and such
    /// promises are not stored on disk. The block lasts as long as the longest possible promise.
    pub fn after_start(&mut self, election_timeout: u64, now: u64) {
        self.until = now + covering(LEASE_MS);
        if keeps("longest_promise_after_start") {
            self.restarted_until = now + covering(longest_lease(election_timeout));
        }
        self.earlier_until = now + earlier_promise(election_timeout, 0);
    }

    /// Only voters make long promises, and a node without a log has never been one.
    pub(super) fn note_first_start(&mut self) {
        self.restarted_until = 0;
    }

    pub(super) fn note_stored_term(&mut self, term: u64) {
        self.former = Former::UpToTerm(term);
    }

    /// A member in doubt may have been in a later term than its directory shows.
    pub fn distrust_stored_term(&mut self) {
        self.former = Former::OfAnyTerm;
    }

    /// Ends the wait after a start if the leader is of a later term than all former promises. The leader's greeting has to come
    /// first, because it reveals a directory that was set back.
    pub(super) fn note_leader(&mut self, cluster: &Cluster, starts: &Starts) {
        let standing = cluster.standing;
        let is_later = matches!(self.former, Former::UpToTerm(term) if standing.term > term || !keeps("later_leader"));
        if is_later && cluster.follows() && starts.greeting_for(standing.leader).checked != 0 {
            self.former = Former::Obsolete;
        }
    }

    pub(super) fn extend(&mut self, until: u64) {
        self.until = self.until.max(until);
    }

    pub(super) fn note_lease_request(&mut self, term: u64, now: u64) {
        self.extend(now + covering(LEASE_MS));
        self.requested_in = term;
        // This leader needs no long promise, and it was elected after the leases of all leaders before it had ended.
        self.earlier_until = 0;
    }

    /// Keeps this node from voting for a while, because a leader that runs an early build of libdqlitepy 0.2 assumes a read lease
    /// after each acknowledgement. Call this before acknowledging an entry or a heartbeat. `patience` is the heartbeat timeout
    /// that the leader has requested, or 0.
    pub(super) fn note_earlier_release(&mut self, cluster: &Cluster, term: u64, patience: u64, now: u64) {
        if term != self.requested_in {
            let length = earlier_promise(cluster.standing.election_timeout, patience);
            self.earlier_until = self.earlier_until.max(now + length);
        }
    }

    pub fn time_left(&self, now: u64) -> u64 {
        let restarted_until = match self.former {
            Former::Obsolete => 0,
            Former::OfAnyTerm | Former::UpToTerm(_) => self.restarted_until,
        };
        self.until
            .max(restarted_until)
            .max(self.earlier_until)
            .saturating_sub(now)
    }
}

/// Returns how long, in ms, a member must not vote after acknowledging a leader's message.
///
/// A leader that runs an early build of libdqlitepy 0.2 takes each acknowledgement as a read lease: it assumes that no other
/// leader is elected for a while. The returned time is longer than that lease, to prevent stale reads.
///
/// `patience` is the heartbeat timeout that the leader has requested, or 0 for none. If it is set, the leader's lease lasts at
/// most 7/10 of `patience`.
fn earlier_promise(election_timeout: u64, patience: u64) -> u64 {
    match patience {
        0 => (election_timeout / 2).min(LONGEST_EARLIER_LEASE_MS) * 6 / 5,
        _ => patience * 7 / 8,
    }
}
