//! How current the backup is, in Prometheus' text format.

use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicU64, Ordering};

use super::clock::Time;
use super::temporary::TemporaryFile;
use crate::failure::{Failure, Result};

pub(super) struct Metrics {
    began: Time,
    /// The store has every write to every database that was acknowledged before this time; 0 if none is known.
    confirmed: AtomicU64,
    failures: AtomicU64,
}

impl Metrics {
    pub(super) fn new() -> Self {
        Self {
            began: Time::now(),
            confirmed: AtomicU64::new(0),
            failures: AtomicU64::new(0),
        }
    }

    pub(super) fn confirm(&self, time: Time) {
        self.confirmed.fetch_max(time.0, Ordering::Relaxed);
    }

    pub(super) fn confirmed(&self) -> Time {
        Time(self.confirmed.load(Ordering::Relaxed))
    }

    pub(super) fn count_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn text(&self) -> String {
        let confirmed = self.confirmed();
        let age = Time::now().since(if confirmed.0 == 0 { self.began } else { confirmed });
        let metrics = [
            (
                "age_seconds",
                "gauge",
                "Age of the last good backup of all databases; before the first one, the time since the start.",
                age.as_secs_f64(),
            ),
            (
                "last_success_timestamp_seconds",
                "gauge",
                "The store has every write that was acknowledged before this time; 0 before the first backup.",
                confirmed.0 as f64 / 1000.0,
            ),
            (
                "failures_total",
                "counter",
                "Failed attempts to read from the cluster or to use the store.",
                self.failures.load(Ordering::Relaxed) as f64,
            ),
        ];
        let lines = metrics.map(|(name, kind, help, value)| {
            let name = format!("dqlitepy_backup_{name}");
            format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
        });
        lines.concat()
    }

    /// Replaces a file atomically. A collector that runs as another user can read it.
    pub(super) fn write(&self, path: &str) -> Result<()> {
        let new = TemporaryFile::beside(path)?;
        let written = new.file().write_all(self.text().as_bytes());
        let written = written.and_then(|()| new.file().set_permissions(Permissions::from_mode(0o644)));
        written.map_err(|error| Failure::new(format!("cannot write {path}: {error}")))?;
        new.keep_as(path, true)
    }
}
