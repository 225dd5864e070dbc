//! The settings and the shared state of a backup.

use std::fs;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use dqlitepy_base::failure::Result;

use super::files_first::FilesFirst;
use super::metrics::Metrics;
use crate::archive::digest;
use crate::cluster::source::Source;
use crate::format::codec::{Encoder, Recipients};
use crate::format::names::ClusterId;
use crate::moment::Moment;
use crate::ownership::claim::{Claimant, Standing, Verdict};
use crate::store::Store;

/// The default time between full copies.
pub const FULL_EVERY: Duration = Duration::from_secs(6 * 3600);
/// How often a conflict with another cluster is logged again.
const REMIND_EVERY: Duration = Duration::from_secs(60);

/// Where and how backups are stored.
pub struct Target {
    pub store: Box<dyn Store>,
    pub recipients: Recipients,
    /// How long past states stay restorable; None for ever.
    pub keep: Option<Duration>,
}

impl Target {
    pub fn encoder(&self) -> Result<Encoder<'_>> {
        Encoder::new(&*self.store, &self.recipients)
    }
}

/// What a backup reads and where it writes, shared by its threads.
pub struct Job {
    pub source: Box<dyn Source>,
    pub target: Target,
    /// The databases that the user has named; empty for all. A continuous backup also takes paths of `dqlitepy run`.
    pub databases: Vec<String>,
    pub full_every: Duration,
    pub metrics: Arc<Metrics>,
    /// The backup runs in a member that this process has filled from the same store, as in a container without a volume.
    /// Any other member may return after a stop, so it does not leave the store to the next cluster that asks.
    pub expects_successor: bool,
    /// When the cluster's only member started, and the last index of its raft log before that.
    pub lone_start: OnceLock<(Moment, u64)>,
    /// The index of the last change when the member began to stop. Later ones come from other hosts.
    pub last_commit: OnceLock<u64>,
    /// The stopping process has found the last commits in the store, or has left them to the one that runs the backup.
    pub covered: OnceLock<()>,
    pub files: FilesFirst,
    /// The file that makes each start of a restored member ask the store. It is removed once the cluster has the store.
    pub pending_note: OnceLock<PathBuf>,
    claimant: Mutex<Claimant>,
    /// The standing that was last logged, and when.
    logged: Mutex<Option<(Standing, Moment)>>,
}

impl Job {
    pub fn new(source: Box<dyn Source>, target: Target, databases: &[String], full_every: Option<Duration>) -> Self {
        Self {
            source,
            target,
            databases: databases.to_vec(),
            full_every: full_every.unwrap_or(FULL_EVERY),
            metrics: Arc::new(Metrics::new()),
            expects_successor: false,
            lone_start: OnceLock::new(),
            last_commit: OnceLock::new(),
            covered: OnceLock::new(),
            files: FilesFirst::default(),
            pending_note: OnceLock::new(),
            claimant: Mutex::default(),
            logged: Mutex::default(),
        }
    }

    pub fn claimant(&self) -> MutexGuard<'_, Claimant> {
        self.claimant.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds out whether the cluster may write to the store, and claims the store if that is allowed.
    pub fn claim_store(&self, cluster: ClusterId) -> Result<Verdict> {
        let verdict = self
            .claimant()
            .look(&*self.target.store, &*self.source, cluster, digest::of_store)?;
        self.metrics.set_conflict(verdict.is_conflict());
        self.metrics.set_left_data(verdict.has_left_data);
        if let Some(path) = self.pending_note.get().filter(|_| verdict.may_write()) {
            // After a failure, the next claim tries again.
            let _ = fs::remove_file(path);
        }
        Ok(verdict)
    }

    /// Logs a new standing, and repeats a conflict from time to time.
    pub fn log_standing(&self, verdict: &Verdict) {
        if let Some(warning) = &verdict.warning {
            log::warn!("{warning}");
        }
        let mut logged = self.logged.lock().unwrap_or_else(PoisonError::into_inner);
        let is_known = |(standing, at): (Standing, Moment)| standing == verdict.standing && at.elapsed() < REMIND_EVERY;
        if logged.is_some_and(is_known) {
            return;
        }
        *logged = Some((verdict.standing, Moment::now()));
        if let Some(message) = verdict.message(&*self.target.store) {
            let level = if verdict.is_conflict() {
                log::Level::Error
            } else {
                log::Level::Info
            };
            log::log!(level, "{message}");
        }
    }
}
