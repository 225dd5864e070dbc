//! Decides which of the members with `serve --backup` runs the backup.
//!
//! The active member renews a lease, a small file in the store, and the others take over when it stops. This only saves
//! work: each process writes histories of its own, so two active members do no harm.

use std::sync::Arc;
use std::time::Duration;

use dqlitepy::{Client, Member, Role};
use dqlitepy_base::failure::{Failure, Result};
use serde_json::{Value, json};

use super::stuck::Failures;
use super::task::{RetryLog, Stop, Task};
use super::{follow, settings};
use crate::cluster::connection;
use crate::cluster::databases::listed_in;
use crate::format::names::ClusterId;
use crate::moment::Moment;
use crate::ownership::claim::Standing;
use crate::ownership::heartbeat::{EXPIRY, LEASE, RENEW_EVERY, read_json};
use crate::writing::job::Job;

pub(super) const LOOK_EVERY: Duration = Duration::from_secs(1);
/// After writing the lease, a member waits this long to see whether another member overwrites it.
pub(super) const SETTLE: Duration = Duration::from_millis(200);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// This member, which runs the backup or is ready to.
struct Candidate {
    job: Arc<Job>,
    /// This member's address.
    address: String,
    /// The backup, while this member runs it.
    active: Option<Task>,
    cluster: ClusterId,
    lease_path: String,
    /// The lease as it was last read, and since when it has had that content.
    lease: Value,
    changed: Moment,
    /// When the lease was last read.
    read: Option<Moment>,
    /// The cluster waits for the store's previous owner, and looks at the store more often meanwhile.
    is_waiting: bool,
    failures: Failures,
}

/// Runs the backup whenever no other member does, until `stop`.
pub fn run(job: &Arc<Job>, address: String, stop: &Stop) {
    let mut candidate = Candidate {
        job: Arc::clone(job),
        address,
        active: None,
        cluster: ClusterId::UNKNOWN,
        lease_path: LEASE.to_owned(),
        lease: Value::Null,
        changed: Moment::now(),
        read: None,
        is_waiting: false,
        failures: Failures::default(),
    };
    let mut log = RetryLog::new(format!("the backup to {}", job.target.store.name()));
    loop {
        if let Some(result) = candidate.take_turn() {
            log.note(&job.metrics, result);
        }
        if stop.wait(LOOK_EVERY) {
            break;
        }
    }
    log.note(&job.metrics, candidate.finish());
}

/// Whether the commits of the member at `address` need no more work from it: they are in the store, or another member
/// continues the backup. The answer stays true, because a later look could fall into the other member's last upload.
pub fn is_covered(job: &Job, address: &str) -> Result<bool> {
    if job.covered.get().is_none() && is_covered_now(job, address)? {
        job.covered.get_or_init(|| ());
    }
    Ok(job.covered.get().is_some())
}

fn is_covered_now(job: &Job, address: &str) -> Result<bool> {
    let client = connection::client(address, ANSWER_WITHIN)?;
    let members = client.members().unwrap_or_default();
    // The last member to stop has no leader.
    let leader = (!members.is_empty()).then(|| client.leader().ok()).flatten();
    let status = client.status(leader.as_deref().unwrap_or(address))?;
    let last_change = || {
        let versions = listed_in(&status)?.into_iter().map(|it| it.version);
        Some(versions.max().unwrap_or(0))
    };
    let is_stored = |index: u64| index >= *job.last_commit.get_or_init(|| last_change().unwrap_or(u64::MAX));
    if is_stored(job.metrics.index()) {
        return Ok(true);
    }
    let lease = read_json(&*job.target.store, LEASE)?.unwrap_or_default();
    let Some(holder) = lease["member"].as_str().filter(|holder| *holder != address) else {
        return Ok(false);
    };
    if lease["cluster"] == status["cluster_id"] && lease["index"].as_u64().is_some_and(is_stored) {
        return Ok(true);
    }
    let stays = |member: &&Member| member.address != address && client.status(&member.address).is_ok();
    let others: Vec<&Member> = members.iter().filter(stays).collect();
    let voters = members.iter().filter(|member| member.role == Role::Voter).count();
    // The holder needs a leader. If it announces its stop after this read, it makes its last survey after it too.
    let keeps_leader = 2 * others.len() > voters;
    Ok(keeps_leader && lease["stopping"] != true && others.iter().any(|member| member.address == holder))
}

impl Candidate {
    /// Stores the last changes. A member that is not active begins a backup for that, unless another one has them.
    fn finish(mut self) -> Result<()> {
        let began = Moment::now();
        while self.active.is_none() && began.elapsed() < 2 * EXPIRY && !is_covered(&self.job, &self.address)? {
            self.decide()?;
            if self.job.metrics.has_conflict() {
                break;
            }
            std::thread::sleep(SETTLE);
        }
        let Some(active) = self.active.take() else {
            return Ok(());
        };
        // The last changes are worth a try even if this fails.
        let _ = self.write_lease(true);
        active.finish(|| false);
        self.write_lease(true)
    }

    fn write_lease(&self, is_stopping: bool) -> Result<()> {
        let now = Moment::now();
        let confirmed = self
            .job
            .metrics
            .confirmed()
            .map_or(0, |moment| moment.by_clock_of(now).wall.0);
        let lease = json!({
            "member": self.address,
            "renewed": now.wall.0,
            "confirmed": confirmed,
            "cluster": self.cluster.to_string(),
            "index": self.job.metrics.index(),
            "stopping": is_stopping,
            "settings": settings::describe(&self.job, self.cluster),
        });
        self.job
            .target
            .store
            .write(&self.lease_path, lease.to_string().as_bytes())
    }

    /// The address in the lease, unless it is this member's own.
    fn holder(&self) -> Option<&str> {
        self.lease["member"].as_str().filter(|member| *member != self.address)
    }

    /// Decides anew who runs the backup, or returns None if that is not due. After a failure the member keeps its role.
    fn take_turn(&mut self) -> Option<Result<()>> {
        let is_due = self.is_waiting || self.read.is_none_or(|read| read.elapsed() >= RENEW_EVERY);
        (is_due || self.is_holder_down()).then(|| self.decide())
    }

    fn client(&self) -> Result<Client> {
        connection::client(&self.address, ANSWER_WITHIN)
    }

    /// Whether the member that holds the lease does not answer. Only an address from the cluster's own list is contacted,
    /// not whatever the store names.
    fn is_holder_down(&self) -> bool {
        let (Some(holder), Ok(client)) = (self.holder(), self.client()) else {
            return false;
        };
        let is_member = client
            .members()
            .is_ok_and(|members| members.iter().any(|member| member.address == holder));
        is_member && client.status(holder).is_err()
    }

    /// Checks that the cluster may use the store, and then leaves the backup to the holder of the lease or takes the lease.
    fn decide(&mut self) -> Result<()> {
        // A member that cannot reach its cluster fails here, and so lets its lease expire.
        let members = self.client()?.members()?;
        let verdict = self.job.claim_store(self.job.source.survey()?.cluster)?;
        self.job.log_standing(&verdict);
        self.cluster = verdict.cluster;
        self.is_waiting = verdict.standing == Standing::Waiting;
        self.lease_path = match verdict.standing {
            // Two clusters that both write need a lease each.
            Standing::Shared => format!(
                "{}/{}.lease.json",
                crate::ownership::descent::FOLDER,
                verdict.succession.cluster
            ),
            _ => LEASE.to_owned(),
        };
        if !verdict.may_write() {
            (self.active, self.lease, self.read) = (None, Value::Null, Some(Moment::now()));
            return Ok(());
        }
        self.read_lease(&members)?;
        let is_active = self.active.as_ref().is_some_and(|task| !task.is_finished());
        self.failures.note(&self.job.metrics, is_active);
        // A stuck member lets its lease expire, but continues until another one succeeds, because all may fail alike.
        if self.failures.is_stuck() {
            return Ok(());
        }
        if let Some(holder) = self.holder().map(str::to_owned)
            && self.changed.elapsed() < EXPIRY
        {
            let is_member = members.iter().any(|member| member.address == holder);
            if is_member && !self.is_holder_down() {
                if self.active.take().is_some() {
                    log::info!("the member at {holder} has taken over the backup");
                }
                return Ok(());
            }
            // Without an id, the lease is the only sign that the store belongs to another cluster.
            if !is_member && verdict.cluster.known().is_none() {
                self.active = None;
                return Err(Failure::new(format!(
                    "{holder}, which is no member of this cluster, was writing to the store. Each cluster needs its own"
                )));
            }
        }
        self.write_lease(false)?;
        if is_active {
            return Ok(());
        }
        // A stop does not end this wait, or the writes of a program that runs only briefly would reach no backup.
        std::thread::sleep(SETTLE);
        self.read_lease(&members)?;
        if self.holder().is_none() {
            log::info!("this member runs the backup to {}", self.job.target.store.name());
            let job = Arc::clone(&self.job);
            self.active = Some(Task::start(move |stop| follow::run(&job, &stop))?);
        }
        Ok(())
    }

    /// Reads the lease. If another member has renewed it, this member's metrics take over the age of that one's backup.
    fn read_lease(&mut self, members: &[Member]) -> Result<()> {
        let asked = Moment::now();
        let lease = read_json(&*self.job.target.store, &self.lease_path)?.unwrap_or_default();
        let previous_read = self.read.replace(asked).filter(|_| !self.lease.is_null());
        if lease == self.lease {
            return Ok(());
        }
        (self.lease, self.changed) = (lease, Moment::now());
        let is_from_member = members.iter().any(|member| self.holder() == Some(&member.address));
        let number = |key: &str| self.lease[key].as_u64().filter(|number| *number > 0 && is_from_member);
        if let Some(index) = number("index").filter(|_| self.lease["cluster"] == self.cluster.to_string().as_str()) {
            self.job.metrics.confirm_index(Some(index));
        }
        // The other host's clock may be wrong, so only the difference of its two times is used. The lease was written
        // after the previous read.
        if let (Some(read), Some(renewed), Some(confirmed)) = (previous_read, number("renewed"), number("confirmed")) {
            let age = Duration::from_millis(renewed.saturating_sub(confirmed));
            self.job.metrics.confirm(read.minus(age));
        }
        Ok(())
    }
}
