//! Limits how long a program waits for a cluster without a leader.
//!
//! The thread that stores the files cannot do this alone: each of its reads may block for a whole timeout.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dqlitepy_folder::{Host, lock};

/// How long commits, syncs and writers wait for a cluster without a leader.
pub(crate) const PATIENCE: Duration = Duration::from_secs(25);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) const NO_LEADER: &str = "files cannot be stored: the cluster has no leader";

pub(crate) struct Outage {
    host: Arc<dyn Host>,
    /// The last sign of a leader.
    last_led: Mutex<Instant>,
}

impl Outage {
    pub(crate) fn new(host: Arc<dyn Host>) -> Self {
        let last_led = Mutex::new(Instant::now());
        Self { host, last_led }
    }

    /// Call it after each commit, because probes can time out while an upload fills a slow link.
    pub(crate) fn note_leader(&self) {
        *lock(&self.last_led) = Instant::now();
    }

    /// Repeats `wait`, which gets a timeout, until it has a result. Returns None if it has lacked a leader for too long.
    pub(crate) fn limit<T>(&self, mut wait: impl FnMut(Duration) -> Option<T>) -> Option<T> {
        let began = Instant::now();
        let silence = || began.max(*lock(&self.last_led)).elapsed();
        loop {
            if let Some(result) = wait(PROBE_INTERVAL) {
                return Some(result);
            }
            if silence() >= PROBE_INTERVAL && self.host.leader().is_ok() {
                self.note_leader();
            } else if silence() >= PATIENCE {
                log::warn!("{NO_LEADER}");
                return wait(Duration::ZERO);
            }
        }
    }
}
