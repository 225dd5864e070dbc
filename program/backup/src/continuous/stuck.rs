//! Notices that this process's backup keeps failing, so that it leaves the lease to another one.

use crate::moment::Moment;
use crate::ownership::heartbeat::{EXPIRY, RENEW_EVERY};
use crate::variation::keeps;
use crate::writing::metrics::Metrics;

#[derive(Default)]
pub(super) struct Failures {
    /// The count of failures at the last call of `note`.
    count: u64,
    /// The times of the first and the last call of `note` that found new failures since the backup has fallen behind.
    period: Option<(Moment, Moment)>,
}

impl Failures {
    /// Records new failures. Call it only when the cluster and the store have just answered, so that outages do not count.
    pub(super) fn note(&mut self, metrics: &Metrics, is_active: bool) {
        let (now, count) = (Moment::now(), metrics.failures());
        if !is_active || metrics.age() < EXPIRY {
            self.period = None;
        } else if count != self.count {
            self.period.get_or_insert((now, now)).1 = now;
        }
        self.count = count;
    }

    /// Whether the backup keeps failing although the cluster and the store answer. A long copy or an outage does not count.
    pub(super) fn is_stuck(&self) -> bool {
        self.period
            .is_some_and(|(first, last)| last.since(first) >= 2 * RENEW_EVERY)
            && keeps("stuck_peer")
    }
}
