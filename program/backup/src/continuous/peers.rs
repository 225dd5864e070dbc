//! Decides which of several processes of `backup --follow` runs the backup.
//!
//! *Peers* have the same store, cluster, databases and recipients. Their lease is a file in the store: a lease of the
//! library would need more than a reader's rights, and could not tell a shared folder from local ones of the same name.
//! Two active peers only waste work, so a process waits only after it has seen another one's lease.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use std::{process, thread};

use dqlitepy_base::failure::Result;
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use super::election::{LOOK_EVERY, SETTLE};
use super::follow;
use super::process::{is_other_process, this_host};
use super::settings::Announcement;
use super::stuck::Failures;
use super::task::{RetryLog, Stop, Task};
use crate::clock::Time;
use crate::cluster::source::Survey;
use crate::format::names::ClusterId;
use crate::moment::Moment;
use crate::ownership::heartbeat::{EXPIRY, RENEW_EVERY, read_json};
use crate::variation::keeps;
use crate::writing::job::Job;

/// The lease's life for a process that stops. It needs the rest of `STOP_WITHIN` to store the last changes itself.
const EXPIRY_AT_STOP: Duration = RENEW_EVERY.saturating_add(LOOK_EVERY);

/// Runs the backup whenever no peer does, until `stop`. Sets `job.covered` if a peer stores the last changes.
pub fn run(job: &Arc<Job>, stop: &Stop) {
    let mut peer = Peer::new(job, this_host());
    let mut log = RetryLog::new(format!("the backup to {}", job.target.store.name()));
    let mut active: Option<Task> = None;
    let mut announcement = Announcement::new(job);
    while !active.as_ref().is_some_and(Task::is_finished) {
        if peer.is_due() && log.note(&job.metrics, peer.decide(&|| thread::sleep(SETTLE))).is_some() {
            announcement.renew(peer.cluster);
        }
        if peer.is_waiting {
            active = None;
        } else if active.is_none() {
            let job = Arc::clone(job);
            match Task::start(move |stop| follow::run(&job, &stop)) {
                Ok(task) => active = Some(task),
                Err(failure) => return log::error!("{failure}"),
            }
        }
        if stop.wait(LOOK_EVERY) {
            break;
        }
    }
    if let Some(active) = active {
        active.finish(|| false);
    } else if log.note(&job.metrics, peer.await_last_changes(&|| thread::sleep(SETTLE))) == Some(true) {
        job.covered.get_or_init(|| ());
    } else if !peer.is_waiting {
        follow::run(job, stop);
    }
    peer.release();
    announcement.withdraw();
}

/// This process's part in the election.
pub(crate) struct Peer {
    job: Arc<Job>,
    host: u64,
    /// A hash of the databases and the recipients.
    group: u64,
    cluster: ClusterId,
    /// The lease as it was last read, and since when it has had that content.
    lease: Value,
    changed: Moment,
    /// When the lease was last read.
    read: Option<Moment>,
    /// When this process last began to write it.
    renewed: Option<Moment>,
    failures: Failures,
    is_stopping: bool,
    /// This process must not run the backup.
    pub(crate) is_waiting: bool,
}

impl Peer {
    pub(crate) fn new(job: &Arc<Job>, host: u64) -> Self {
        let databases = BTreeSet::from_iter(&job.databases);
        let recipients = &job.target.recipients.texts;
        Self {
            job: Arc::clone(job),
            host,
            group: XxHash3_64::oneshot(json!([databases, recipients]).to_string().as_bytes()),
            cluster: ClusterId::UNKNOWN,
            lease: Value::Null,
            changed: Moment::now(),
            read: None,
            renewed: None,
            failures: Failures::default(),
            is_stopping: false,
            is_waiting: true,
        }
    }

    pub(crate) fn is_due(&self) -> bool {
        self.is_waiting || self.renewed.is_none_or(|renewed| renewed.elapsed() >= RENEW_EVERY)
    }

    /// Takes or renews the lease, unless a living peer has it. `settle` gives others the time to overwrite it.
    pub(crate) fn decide(&mut self, settle: &dyn Fn()) -> Result<()> {
        // A process that cannot reach its cluster fails here, and so lets its lease expire.
        self.survey()?;
        let had_role = self.read.is_some();
        if let Err(failure) = self.read_lease() {
            // An outage of the store must not make every peer begin a full copy.
            self.is_waiting &= had_role;
            return Err(failure);
        }
        self.failures.note(&self.job.metrics, !self.is_waiting);
        let mut result = Ok(());
        if !self.has_living_peer() {
            self.renewed = Some(Moment::now());
            result = self.write_lease(false);
            if self.is_waiting {
                settle();
                result = result.and_then(|()| self.read_lease());
            }
        }
        // A stuck process continues until a peer succeeds. If all fail, each change of the holder would begin new full copies.
        let is_waiting = self.has_living_peer() && !self.failures.is_stuck();
        let store = self.job.target.store.name();
        match (had_role && self.is_waiting, is_waiting) {
            (false, true) => log::info!("another process runs this backup to {store}; this one waits to take over"),
            (true, false) => log::info!("this process takes over the backup to {store}"),
            _ => {}
        }
        self.is_waiting = is_waiting;
        result
    }

    /// Waits until a peer has stored the present state or is going to, and returns true. Returns false once this process has
    /// got the lease instead.
    pub(crate) fn await_last_changes(&mut self, pause: &dyn Fn()) -> Result<bool> {
        self.is_stopping = true;
        let databases = self.survey()?.databases;
        let last_change = databases.and_then(|all| all.values().map(|it| it.version).max());
        self.read_lease()?;
        let before = self.lease.clone();
        while self.is_waiting {
            let is_stored = last_change.is_some() && self.lease["index"].as_u64() >= last_change;
            // A peer that renews its lease now has its last survey still ahead.
            let continues = self.lease != before && self.has_living_peer() && self.lease["conflict"] != true;
            if is_stored || continues {
                return Ok(true);
            }
            if self.has_living_peer() {
                pause();
                self.read_lease()?;
            } else {
                self.decide(pause)?;
            }
        }
        Ok(false)
    }

    /// Lets a peer take over at once. After a failure it waits for the expiry.
    pub(crate) fn release(&self) {
        if !self.is_waiting && !self.has_living_peer() {
            let _ = self.write_lease(true);
        }
    }

    /// Surveys the cluster. One that was recovered or rebuilt has another lease.
    fn survey(&mut self) -> Result<Survey> {
        let survey = self.job.source.survey()?;
        // A leader of go-dqlite reports no id, although its cluster may have one.
        if let Some(cluster) = survey.cluster.known().filter(|id| *id != self.cluster) {
            (self.cluster, self.lease, self.read) = (cluster, Value::Null, None);
            self.job.metrics.confirm_index(None);
        }
        Ok(survey)
    }

    fn path(&self) -> String {
        format!("notes/peers/{}-{:016x}.json", self.cluster, self.group)
    }

    fn has_living_peer(&self) -> bool {
        let Some(pid) = self.lease["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok()) else {
            return false;
        };
        let (expiry, fault) = match self.is_stopping {
            true => (EXPIRY_AT_STOP, "failed"),
            false => (EXPIRY, "stuck"),
        };
        self.lease["stopped"] != true
            && self.lease[fault] != true
            && (self.changed.elapsed() < expiry || !keeps("dead_peer"))
            && (self.lease["host"] != self.host || is_other_process(pid))
            && keeps("living_peer")
    }

    fn write_lease(&self, has_stopped: bool) -> Result<()> {
        let (now, metrics) = (Moment::now(), &self.job.metrics);
        let lease = json!({
            "host": self.host,
            "pid": process::id(),
            "renewed": now.wall.0,
            "age": metrics.confirmed().map(|at| now.since(at).as_millis() as u64),
            "index": metrics.index(),
            "conflict": metrics.has_conflict(),
            "failed": metrics.has_failed(),
            "stuck": self.failures.is_stuck(),
            "stopped": has_stopped,
        });
        self.job.target.store.write(&self.path(), lease.to_string().as_bytes())
    }

    /// Reads the lease. If a peer has renewed it, this process's metrics take over the state of that one's backup.
    fn read_lease(&mut self) -> Result<()> {
        let asked = Moment::now();
        let lease = read_json(&*self.job.target.store, &self.path())?.unwrap_or_default();
        let previous_read = self.read.replace(asked);
        if lease == self.lease {
            return Ok(());
        }
        (self.lease, self.changed) = (lease, Moment::now());
        let Some(previous_read) = previous_read else {
            // After a reboot the lease has long expired. A wrong clock costs one needless change of the holder.
            let renewed = Time(self.lease["renewed"].as_u64().unwrap_or(0));
            self.changed = self.changed.minus(asked.wall.since(renewed));
            return Ok(());
        };
        if self.has_living_peer() {
            self.job.metrics.set_conflict(self.lease["conflict"] == true);
            if let Some(age) = self.lease["age"].as_u64().map(Duration::from_millis) {
                // The lease has arrived after the previous read, but its upload may have been slow.
                self.job.metrics.confirm(previous_read.minus(age + RENEW_EVERY));
            }
        }
        Ok(())
    }
}
