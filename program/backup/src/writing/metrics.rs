//! Records how current the backup is, and writes that in Prometheus' text format.

use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::{destination, prometheus};

use crate::moment::Moment;
use crate::temporary::TemporaryFile;

pub struct Metrics {
    began: Moment,
    /// The store has every write to every database that was acknowledged before this moment.
    confirmed: Mutex<Option<Moment>>,
    /// The store has every write up to this index of the raft log.
    index: AtomicU64,
    failures: AtomicU64,
    /// An attempt has failed since `confirmed` last advanced.
    has_failed: AtomicBool,
    has_conflict: AtomicBool,
    has_left_data: AtomicBool,
}

impl Metrics {
    pub(crate) fn new() -> Self {
        Self {
            began: Moment::now(),
            confirmed: Mutex::new(None),
            index: AtomicU64::new(0),
            failures: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
            has_conflict: AtomicBool::new(false),
            has_left_data: AtomicBool::new(false),
        }
    }

    /// Records that the store has every write that was acknowledged before this moment.
    pub fn confirm(&self, moment: Moment) {
        let mut confirmed = self.confirmed.lock().unwrap_or_else(PoisonError::into_inner);
        if confirmed.is_none_or(|confirmed| confirmed.is_before(moment)) {
            *confirmed = Some(moment);
            self.has_failed.store(false, Ordering::Relaxed);
        }
    }

    pub fn confirm_index(&self, index: Option<u64>) {
        self.index.store(index.unwrap_or(0), Ordering::Relaxed);
    }

    pub fn index(&self) -> u64 {
        self.index.load(Ordering::Relaxed)
    }

    pub fn confirmed(&self) -> Option<Moment> {
        *self.confirmed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The age of the last good backup; before the first one, the time since the start.
    pub fn age(&self) -> Duration {
        self.confirmed().unwrap_or(self.began).elapsed()
    }

    /// Records whether another cluster owns or shares the store.
    pub fn set_conflict(&self, has_conflict: bool) {
        self.has_conflict.store(has_conflict, Ordering::Relaxed);
    }

    pub fn has_conflict(&self) -> bool {
        self.has_conflict.load(Ordering::Relaxed)
    }

    /// Records whether the store has data of an earlier cluster that this one may lack.
    pub fn set_left_data(&self, has_left_data: bool) {
        self.has_left_data.store(has_left_data, Ordering::Relaxed);
    }

    pub fn has_left_data(&self) -> bool {
        self.has_left_data.load(Ordering::Relaxed)
    }

    pub fn count_failure(&self) {
        self.failures.fetch_add(1, Ordering::Relaxed);
        self.has_failed.store(true, Ordering::Relaxed);
    }

    pub fn failures(&self) -> u64 {
        self.failures.load(Ordering::Relaxed)
    }

    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    pub fn text(&self) -> String {
        let confirmed = self.confirmed().map(|moment| moment.by_clock_of(Moment::now()).wall);
        let metrics = [
            (
                "age_seconds",
                "gauge",
                "Age of the last good backup of all databases; before the first one, the time since the start.",
                self.age().as_secs_f64(),
            ),
            (
                "last_success_timestamp_seconds",
                "gauge",
                "The store has every write that was acknowledged before this time; 0 before the first backup.",
                confirmed.unwrap_or_default().0 as f64 / 1000.0,
            ),
            (
                "failures_total",
                "counter",
                "Failed attempts to read from the cluster or to use the store.",
                self.failures() as f64,
            ),
            (
                "store_conflict",
                "gauge",
                "1 if another cluster owns the store or writes to it too, otherwise 0.",
                f64::from(u8::from(self.has_conflict())),
            ),
        ];
        let lines = metrics.map(|(name, kind, help, value)| {
            prometheus::metric(&format!("dqlitepy_backup_{name}"), kind, help, [("", value)])
        });
        lines.concat()
    }

    pub fn write(&self, path: &str) -> Result<()> {
        write_for_collector(path, &self.text())
    }
}

/// Replaces a file atomically. A collector that runs as another user can read it.
pub fn write_for_collector(path: &str, text: &str) -> Result<()> {
    let failed = |error| Failure::new(format!("cannot write {path}: {error}"));
    let target = destination::regular_file(path.as_ref()).map_err(failed)?;
    let target = target
        .to_str()
        .ok_or_else(|| failed(io::Error::other("it links to a name that is not UTF-8")))?;
    let new = TemporaryFile::beside(target)?;
    let written = new.file().write_all(text.as_bytes());
    let written = written.and_then(|()| new.file().set_permissions(Permissions::from_mode(0o644)));
    written.map_err(failed)?;
    new.keep_as(target, true)
}
