//! Decides which of the members with `serve --backup` runs the backup.
//!
//! The active member renews a file in the store, and the others take over when it stops. This only saves work: each
//! process writes histories of its own, so two active members do no harm.

use std::io::Read;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dqlitepy::Client;
use serde_json::{Value, json};

use super::clock::Time;
use super::follow;
use super::format::VERSION;
use super::job::Job;
use super::task::{RetryLog, Stop, Task};
use crate::connect;
use crate::failure::{Failure, Result};
use crate::terminal::say;

const LOOK_EVERY: Duration = Duration::from_secs(1);
const RENEW_EVERY: Duration = Duration::from_secs(5);
const EXPIRY: Duration = Duration::from_secs(15);
/// After claiming the file, a member waits this long for a rival claim.
const SETTLE: Duration = Duration::from_millis(200);
const ANSWER_MS: u32 = 2000;

struct Candidate {
    job: Arc<Job>,
    /// This member's address.
    address: String,
    active: Option<Task>,
    /// The file as it was last read, and since when it has had that content.
    lease: Value,
    changed: Instant,
    read: Option<Instant>,
}

/// Runs the backup whenever no other member does, until `stop`.
pub(super) fn run(job: &Arc<Job>, address: String, stop: &Stop) {
    let mut candidate = Candidate {
        job: Arc::clone(job),
        address,
        active: None,
        lease: Value::Null,
        changed: Instant::now(),
        read: None,
    };
    let mut log = RetryLog::new(format!("the backup to {}", job.target.store.name()));
    loop {
        if let Some(result) = candidate.take_turn(stop) {
            log.note(&job.metrics, result);
        }
        if stop.wait(LOOK_EVERY) {
            break;
        }
    }
    candidate.active.map(Task::finish);
}

fn path() -> String {
    format!("{VERSION}/.lease.json")
}

impl Candidate {
    /// The address of the other member that has claimed the backup.
    fn holder(&self) -> Option<&str> {
        self.lease["member"].as_str().filter(|member| *member != self.address)
    }

    /// Returns None if nothing is due. After a failure the member keeps its role.
    fn take_turn(&mut self, stop: &Stop) -> Option<Result<()>> {
        let is_due = self.read.is_none_or(|read| read.elapsed() >= RENEW_EVERY);
        (is_due || self.is_holder_down()).then(|| self.decide(stop))
    }

    fn client(&self) -> Result<Client> {
        connect::client(&self.address, ANSWER_MS)
    }

    /// Only an address from the cluster's own list is contacted, not whatever the store names.
    fn is_holder_down(&self) -> bool {
        let (Some(holder), Ok(client)) = (self.holder(), self.client()) else {
            return false;
        };
        let is_member = client
            .members()
            .is_ok_and(|members| members.iter().any(|member| member.address == holder));
        is_member && client.status(holder).is_err()
    }

    fn decide(&mut self, stop: &Stop) -> Result<()> {
        self.read_lease()?;
        // A member that cannot reach its cluster lets the lease expire.
        let members = self.client()?.members()?;
        if let Some(holder) = self.holder().map(str::to_owned)
            && self.changed.elapsed() < EXPIRY
            && !self.is_holder_down()
        {
            if self.active.take().is_some() {
                say("info", &format!("the member at {holder} has taken over the backup"));
            }
            if members.iter().all(|member| member.address != holder) {
                return Err(Failure::new(format!(
                    "{holder}, which is no member of this cluster, was writing to the store. Each cluster needs its own"
                )));
            }
            self.job
                .metrics
                .confirm(Time(self.lease["confirmed"].as_u64().unwrap_or_default()));
            return Ok(());
        }
        let lease =
            json!({"member": self.address, "renewed": Time::now().0, "confirmed": self.job.metrics.confirmed().0});
        self.job.target.store.write(&path(), lease.to_string().as_bytes())?;
        if self.active.is_some() || stop.wait(SETTLE) {
            return Ok(());
        }
        self.read_lease()?;
        if self.holder().is_none() {
            say(
                "info",
                &format!("this member runs the backup to {}", self.job.target.store.name()),
            );
            let job = Arc::clone(&self.job);
            self.active = Some(Task::start(move |stop| follow::run(&job, &stop))?);
        }
        Ok(())
    }

    fn read_lease(&mut self) -> Result<()> {
        let file = self.job.target.store.read(&path())?;
        let lease = file
            .and_then(|file| serde_json::from_reader(file.take(4096)).ok())
            .unwrap_or(Value::Null);
        if lease != self.lease {
            self.changed = Instant::now();
            self.lease = lease;
        }
        self.read = Some(Instant::now());
        Ok(())
    }
}
