//! Tells how long the cluster has held a program up, so that `--check` does not blame the program.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::host::lock;

/// The beginnings of the present waits, in their order.
#[derive(Default)]
pub struct Waits(Mutex<Vec<Instant>>);

impl Waits {
    pub fn during<T>(&self, wait: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        lock(&self.0).push(began);
        let result = wait();
        let mut all = lock(&self.0);
        if let Some(at) = all.iter().position(|it| *it == began) {
            all.remove(at);
        }
        result
    }

    /// Returns the age of the oldest wait that has not ended.
    pub fn longest(&self) -> Duration {
        lock(&self.0).first().map(Instant::elapsed).unwrap_or_default()
    }
}
