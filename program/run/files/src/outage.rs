//! Limits how long a program waits for a cluster without a leader.
//!
//! The thread that stores the files cannot do this alone: each of its reads may block for a whole timeout.

use std::time::{Duration, Instant};

use dqlitepy_folder::Host;

/// How long commits, syncs and writers wait for a cluster without a leader.
pub(crate) const PATIENCE: Duration = Duration::from_secs(25);
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Repeats `wait`, which gets a timeout, until it has a result. Returns None if the cluster has lacked a leader for too long.
pub(crate) fn while_led<T>(host: &dyn Host, mut wait: impl FnMut(Duration) -> Option<T>) -> Option<T> {
    let mut last_led = Instant::now();
    loop {
        if let Some(result) = wait(PROBE_INTERVAL) {
            return Some(result);
        }
        if host.leader().is_ok() {
            last_led = Instant::now();
        } else if last_led.elapsed() >= PATIENCE {
            return wait(Duration::ZERO);
        }
    }
}
