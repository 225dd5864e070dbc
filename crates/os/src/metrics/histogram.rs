//! Counts durations in buckets.

use std::sync::atomic::{AtomicU64, Ordering};

use super::family::{Families, Label};

/// The upper bounds of the histogram buckets, in microseconds. A final, unbounded bucket counts all longer durations.
pub(super) const BOUNDS: [u64; 16] = [
    50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    10_000_000,
];
pub(super) const BUCKETS: usize = BOUNDS.len() + 1;

/// A lock-free histogram of durations.
#[derive(Default)]
pub struct Histogram {
    buckets: [AtomicU64; BUCKETS],
    nanos: AtomicU64,
}

impl Histogram {
    #[inline]
    pub fn add(&self, nanos: u64) {
        self.add_several(1, nanos);
    }

    /// Counts `count` durations with the sum `nanos`, all in the bucket of their mean.
    #[inline]
    pub fn add_several(&self, count: u64, nanos: u64) {
        let mean = nanos / count.max(1);
        // Most durations are in the first buckets, so a binary search would take longer.
        let bucket = BOUNDS.iter().position(|micros| mean <= micros * 1000);
        for (counter, more) in [
            (&self.buckets[bucket.unwrap_or(BOUNDS.len())], count),
            (&self.nanos, nanos),
        ] {
            counter.fetch_add(more, Ordering::Relaxed);
        }
    }

    pub fn describe(&self, name: &str, help: &'static str, labels: Vec<Label>, into: &mut Families) {
        let counts = self.buckets.each_ref().map(|count| count.load(Ordering::Relaxed));
        let seconds = self.nanos.load(Ordering::Relaxed) as f64 / 1e9;
        into.histogram(name, help, labels, cumulative(counts), seconds);
    }
}

/// Converts per-bucket counts to (upper bound in seconds, cumulative count) pairs. The last bound is None, meaning infinity.
pub(super) fn cumulative(counts: [u64; BUCKETS]) -> Vec<(Option<f64>, u64)> {
    let mut upto = 0;
    let buckets = counts.into_iter().enumerate().map(|(at, count)| {
        upto += count;
        (BOUNDS.get(at).map(|micros| *micros as f64 / 1e6), upto)
    });
    buckets.collect()
}
