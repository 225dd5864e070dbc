//! Tracks a member's *promise* not to vote for a while. The leader's read lease relies on these promises.
//!
//! A promise survives a closed connection, a leadership transfer and a restart. Each promise is at
//! least a fifth longer than the lease that depends on it, which covers clocks whose rates differ by 15%.

use super::cluster::Cluster;
use super::starts::Starts;
use super::timing::{LEASE_MS, covering, longest_lease};
use crate::variation::keeps;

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
}

impl Promise {
    /// Blocks voting for a while after startup. Before the restart, this node may have promised a leader not to vote, and such
    /// promises are not stored on disk. The block lasts as long as the longest possible promise.
    pub fn after_start(&mut self, election_timeout: u64, now: u64) {
        self.until = now + covering(LEASE_MS);
        if keeps("longest_promise_after_start") {
            self.restarted_until = now + covering(longest_lease(election_timeout));
        }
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

    pub fn time_left(&self, now: u64) -> u64 {
        let restarted_until = match self.former {
            Former::Obsolete => 0,
            Former::OfAnyTerm | Former::UpToTerm(_) => self.restarted_until,
        };
        self.until.max(restarted_until).saturating_sub(now)
    }
}
