//! Records how far the consumer lags behind and what has failed, for `--metrics-file`.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use dqlitepy_backup::clock::Time;
use dqlitepy_backup::continuous::task::Task;
use dqlitepy_backup::writing::metrics::write_for_collector;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::prometheus;

const WRITE_EVERY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Metrics {
    /// They keep the consumers of one host apart.
    labels: String,
    /// The `Time` from which the lag counts until the first confirmation.
    behind_since: u64,
    confirmed: AtomicU64,
    failed_deliveries: AtomicU64,
    failed_reads: AtomicU64,
}

impl Metrics {
    /// `waited` is the age of a step that an earlier process has left undelivered.
    pub(super) fn new(database: &str, state: &str, waited: Duration) -> Self {
        Self {
            labels: prometheus::labels([("database", database), ("state", state)]),
            behind_since: Time::now().minus(waited).0,
            ..Self::default()
        }
    }

    /// Records that the consumer has every write that was acknowledged before this time.
    pub(super) fn confirm(&self, time: Time) {
        self.confirmed.store(time.0, Relaxed);
    }

    pub(super) fn count_failed_delivery(&self) {
        self.failed_deliveries.fetch_add(1, Relaxed);
    }

    pub(super) fn count_failed_read(&self) {
        self.failed_reads.fetch_add(1, Relaxed);
    }

    fn write(&self, path: &str) -> Result<()> {
        let confirmed = self.confirmed.load(Relaxed);
        let since = Time(if confirmed > 0 { confirmed } else { self.behind_since });
        let metrics = [
            (
                "lag_seconds",
                "gauge",
                "Time since the consumer was last known to have every write.",
                Time::now().since(since).as_secs_f64(),
            ),
            (
                "last_success_timestamp_seconds",
                "gauge",
                "The consumer has every write that was acknowledged before this time; 0 until it has caught up.",
                confirmed as f64 / 1000.0,
            ),
            (
                "delivery_failures_total",
                "counter",
                "Failed requests to the webhook or runs of the command.",
                self.failed_deliveries.load(Relaxed) as f64,
            ),
            (
                "read_failures_total",
                "counter",
                "Failed attempts to read from the cluster.",
                self.failed_reads.load(Relaxed) as f64,
            ),
        ];
        let lines = metrics.map(|(name, kind, help, value)| {
            prometheus::metric(&format!("dqlitepy_changes_{name}"), kind, help, [(&self.labels, value)])
        });
        write_for_collector(path, &lines.concat())
    }

    /// Writes the file before, during and after `work`. That needs a thread, because a consumer may block for minutes.
    pub(super) fn write_during(self, path: &str, work: impl FnOnce(&Self) -> Result<()>) -> Result<()> {
        self.write(path)
            .map_err(|failure| Failure::new(format!("--metrics-file: {failure}")))?;
        let metrics = Arc::new(self);
        let (shared, file) = (Arc::clone(&metrics), path.to_owned());
        let task = Task::start(move |stop| {
            let mut has_failed = false;
            while !stop.wait(WRITE_EVERY) {
                let written = shared.write(&file);
                if let (Err(failure), false) = (&written, has_failed) {
                    log::warn!("writing the metrics failed and is retried: {failure}");
                }
                has_failed = written.is_err();
            }
        })?;
        let result = work(&metrics);
        task.finish(|| false);
        result.and(metrics.write(path))
    }
}
