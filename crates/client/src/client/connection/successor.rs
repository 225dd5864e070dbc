//! Finds out whether a leader that does not answer has been replaced. Another thread asks, so that a late answer is read at once.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use crate::limits;
use crate::sys;

/// How often a waiting call looks whether the other thread has its result.
const RESULT_LOOK: Duration = Duration::from_millis(8);

/// Finds out whether another node has replaced a leader.
pub trait FindSuccessor: Send + Sync {
    /// Returns false if another call has just begun to ask, and has not found a successor.
    fn begin_probe(&self) -> bool;
    /// Returns the address of the leader that has replaced the one at `address`, if any. Gives up when `wanted` returns false.
    fn successor(&self, address: &str, wanted: &dyn Fn() -> bool, deadline: Instant) -> Option<String>;
}

/// The leader that a connection talks to.
#[derive(Clone)]
pub(super) struct Leader {
    pub(super) address: String,
    pub(super) finder: Arc<dyn FindSuccessor>,
}

/// Holds the place for the result of the thread that is asking, if any. Dropping it makes the thread give up.
#[derive(Default)]
pub(super) struct Probe(Option<Arc<OnceLock<Option<String>>>>);

impl Probe {
    /// Returns how long to wait for the leader's answer before the next `poll`.
    pub(super) fn pause(&self) -> Duration {
        if self.0.is_some() {
            RESULT_LOOK
        } else {
            limits::LEADER_LOOK
        }
    }

    /// Starts to ask, or returns the successor that was found.
    pub(super) fn poll(&mut self, leader: &Leader, deadline: Instant) -> Option<String> {
        if let Some(result) = &self.0 {
            let found = result.get()?.clone();
            self.0 = None;
            return found;
        }
        if !leader.finder.begin_probe() {
            return None;
        }
        let (result, Leader { address, finder }) = (Arc::clone(self.0.insert(Arc::default())), leader.clone());
        let ask = move || {
            result.get_or_init(|| finder.successor(&address, &|| Arc::strong_count(&result) > 1, deadline));
        };
        if sys::spawn("dqlite-probe", ask).is_ok() {
            return None;
        }
        self.0 = None;
        leader.finder.successor(&leader.address, &|| true, deadline)
    }
}
