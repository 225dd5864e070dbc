//! Finds out whether a leader that does not answer has been replaced. Another thread asks, so that a late answer is read at once.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::limits;
use crate::sys;

/// How often a waiting call looks whether the other thread has its result.
const RESULT_LOOK: Duration = Duration::from_millis(8);
/// With the default timers, the voters replace a silent leader so long after a call's first question. The call then asks more often.
const ELECTION_EXPECTED: Range<Duration> = Duration::from_millis(550)..Duration::from_millis(1100);
const ELECTION_LOOK: Duration = Duration::from_millis(20);

/// Finds out whether another node has replaced a leader.
pub trait FindSuccessor: Send + Sync {
    /// Returns false if another call has begun to ask about `leader` within half of `interval`, and has not found a successor.
    fn begin_probe(&self, leader: &str, interval: Duration) -> bool;
    /// Returns the address of the leader that has replaced the silent one, if any. Gives up when `wanted` returns false.
    fn successor(&self, silent: &SilentLeader, wanted: &dyn Fn() -> bool, deadline: Instant) -> Option<String>;
}

/// A leader for whose answer a call waits.
pub struct SilentLeader {
    pub(crate) address: String,
    pub(crate) term: Option<u64>,
    pub(crate) waited: Duration,
}

/// The leader that a connection talks to.
#[derive(Clone)]
pub(super) struct Leader {
    pub(super) address: String,
    pub(super) term: Option<u64>,
    pub(super) finder: Arc<dyn FindSuccessor>,
}

/// The search for a successor during one wait. Dropping it makes the thread give up.
#[derive(Default)]
pub(super) struct Probe {
    /// The place for the result of the thread that is asking, if any.
    result: Option<Arc<OnceLock<Option<String>>>>,
    began: Option<Instant>,
    /// The time from `began` to this call's last own question.
    last_asked: Duration,
}

impl Probe {
    /// Returns how long to wait for the leader's answer before the next `poll`.
    pub(super) fn pause(&self) -> Duration {
        if self.result.is_some() {
            RESULT_LOOK
        } else if self.began.is_some_and(|at| ELECTION_EXPECTED.contains(&at.elapsed())) {
            ELECTION_LOOK
        } else {
            limits::LEADER_LOOK
        }
    }

    /// Starts to ask, or returns the successor that was found.
    pub(super) fn poll(&mut self, leader: &Leader, deadline: Instant) -> Option<String> {
        if let Some(result) = &self.result {
            let found = result.get()?.clone();
            self.result = None;
            return found;
        }
        let waited = self.began.get_or_insert_with(Instant::now).elapsed();
        // The other calls' questions may all fail, for example with an expired certificate.
        let is_overdue = waited >= self.last_asked + limits::PROBE;
        if !leader.finder.begin_probe(&leader.address, self.pause()) && !is_overdue {
            return None;
        }
        self.last_asked = waited;
        let describe = || SilentLeader {
            address: leader.address.clone(),
            term: leader.term,
            waited,
        };
        let result = Arc::clone(self.result.insert(Arc::default()));
        let (silent, finder) = (describe(), Arc::clone(&leader.finder));
        let ask = move || {
            result.get_or_init(|| finder.successor(&silent, &|| Arc::strong_count(&result) > 1, deadline));
        };
        if sys::spawn("dqlite-probe", ask).is_ok() {
            return None;
        }
        self.result = None;
        leader.finder.successor(&describe(), &|| true, deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct OthersAsk;

    impl FindSuccessor for OthersAsk {
        fn begin_probe(&self, _: &str, _: Duration) -> bool {
            false
        }

        fn successor(&self, _: &SilentLeader, _: &dyn Fn() -> bool, _: Instant) -> Option<String> {
            None
        }
    }

    #[test]
    fn a_call_that_never_gets_its_turn_asks_anyway() {
        let leader = Leader {
            address: String::new(),
            term: None,
            finder: Arc::new(OthersAsk),
        };
        let mut probe = Probe::default();
        probe.poll(&leader, Instant::now());
        assert!(probe.result.is_none());
        probe.began = Instant::now().checked_sub(limits::PROBE);
        probe.poll(&leader, Instant::now());
        assert!(probe.result.is_some());
    }
}
