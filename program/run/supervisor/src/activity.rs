//! Holds the state of the program on this host, for `/active`, the metrics, `status` and `--attach`.

use std::ffi::OsString;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_cluster::leases::BLOCKED;
use dqlitepy_common::prometheus;
use dqlitepy_files::Files;
use dqlitepy_instance::{Condition, Health};
use dqlitepy_serve::{Service, lock};

use super::grant::Grant;
use super::program::is_installed;

#[derive(Clone, Default)]
pub(super) enum Phase {
    /// The node or the folder is not ready yet.
    #[default]
    Preparing,
    /// The program does not run, and may start here soon.
    Stopped,
    /// The last request for the lease has failed.
    CutOff,
    /// The host with this address has the lease.
    Waiting(String),
    Running(Arc<Mutex<Health>>, Option<Arc<Grant>>),
}

#[derive(Default)]
pub(super) struct Activity {
    phase: Mutex<Phase>,
    /// How often the program has failed here.
    pub(super) restarts: AtomicU32,
    pub(super) files: OnceLock<Weak<Files>>,
    /// The program that a waiting host has to keep installed.
    pub(super) program: OnceLock<OsString>,
}

impl Activity {
    /// Returns a new state, which the service's pages show.
    pub(super) fn shown_by(service: &Service) -> Arc<Self> {
        let activity = Arc::new(Self::default());
        let (probed, measured) = (Arc::clone(&activity), Arc::clone(&activity));
        service.set_program_probe(move || probed.probe());
        service.add_metrics(move || measured.metrics());
        activity
    }

    pub(super) fn phase(&self) -> Phase {
        lock(&self.phase).clone()
    }

    pub(super) fn set(&self, phase: Phase) {
        *lock(&self.phase) = phase;
    }

    /// Returns None unless the program runs, with a valid lease if it needs one.
    pub(super) fn condition(&self) -> Option<Condition> {
        match self.phase() {
            Phase::Running(health, grant) if grant.as_ref().is_none_or(|it| it.is_valid()) => {
                Some(lock(&health).condition())
            }
            _ => None,
        }
    }

    /// Returns the state's name in `status`.
    pub(super) fn name(&self) -> &'static str {
        match self.condition() {
            Some(Condition::Starting) => "starting",
            Some(Condition::Passing) => "running",
            Some(Condition::Failing) => "failing",
            None if matches!(self.phase(), Phase::Waiting(_)) && self.is_blocked() => BLOCKED,
            None => "waiting",
        }
    }

    fn is_blocked(&self) -> bool {
        let files = self.files.get().and_then(Weak::upgrade);
        files.is_some_and(|it| it.problem().is_some()) || self.program.get().is_some_and(|name| !is_installed(name))
    }

    fn probe(&self) -> Result<()> {
        Err(match (self.condition(), self.phase()) {
            (Some(Condition::Passing), _) => return Ok(()),
            (Some(Condition::Starting), _) => Failure::new("the program has not passed its check yet"),
            (Some(Condition::Failing), _) => Failure::new("the program fails its check"),
            (None, Phase::Waiting(holder)) => Failure::new(format!("this host waits for {holder}")),
            (None, Phase::Preparing) => Failure::new("this host is starting, and its log says what it waits for"),
            (None, Phase::CutOff) => Failure::new("this host gets no answer from a majority of the members"),
            (None, _) => Failure::new("the program does not run on this host"),
        })
    }

    fn metrics(&self) -> String {
        let (condition, restarts) = (self.condition(), self.restarts.load(Ordering::Relaxed));
        let (runs, passes) = (
            condition.is_some().into(),
            (condition == Some(Condition::Passing)).into(),
        );
        let all: [(&str, &str, &str, u32); 3] = [
            (
                "dqlitepy_program_running",
                "gauge",
                "1 while the program runs on this host.",
                runs,
            ),
            (
                "dqlitepy_program_active",
                "gauge",
                "1 while it also passes its check.",
                passes,
            ),
            (
                "dqlitepy_program_restarts_total",
                "counter",
                "Times that the program has failed or lost its lease here.",
                restarts,
            ),
        ];
        all.map(|(name, kind, help, value)| prometheus::metric(name, kind, help, [("", value)]))
            .concat()
    }
}
