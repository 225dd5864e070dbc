//! Continuous backup of a cluster: finds its databases and runs a `Follower` for each of them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dqlitepy::Client;

use super::clock::Time;
use super::databases::{self, cannot_list};
use super::follower::Follower;
use super::founding::CLAIM_DATABASE;
use super::job::Job;
use super::task::{RetryLog, Stop, Task};
use crate::failure::Result;
use crate::terminal::say;

const LIST_EVERY: Duration = Duration::from_millis(500);
/// How often a database without tables is looked at.
const EMPTY_EVERY: Duration = Duration::from_secs(10);

struct Followed {
    task: Task,
    began: Instant,
    /// The follower's `Writer::confirmed`; 0 before its full copy.
    confirmed: Arc<AtomicU64>,
}

struct Supervisor {
    job: Arc<Job>,
    client: Option<Client>,
    followed: BTreeMap<String, Followed>,
    /// When the last successful listing began.
    listed: Time,
}

/// Follows the cluster until `stop`, then stores the last changes.
pub(super) fn run(job: &Arc<Job>, stop: &Stop) {
    let mut supervisor = Supervisor {
        job: Arc::clone(job),
        client: None,
        followed: BTreeMap::new(),
        listed: Time::default(),
    };
    let mut log = RetryLog::new("listing the databases for the backup".to_owned());
    loop {
        let is_last = stop.is_requested();
        let has_listed = log.note(&job.metrics, supervisor.start_followers()).is_some();
        supervisor.update_metrics();
        if is_last {
            return supervisor.finish(has_listed);
        }
        stop.wait(LIST_EVERY);
    }
}

impl Supervisor {
    /// Returns the databases to follow, and whether each is known to have content.
    fn wanted(&mut self) -> Result<Vec<(String, bool)>> {
        if !self.job.databases.is_empty() {
            return Ok(self.job.databases.iter().map(|name| (name.clone(), true)).collect());
        }
        let client = match &self.client {
            Some(client) => client,
            None => self.client.insert(databases::client(&self.job.connection)?),
        };
        let listed = databases::ask_leader(client)?.ok_or_else(cannot_list)?;
        let listed = listed.iter().filter(|database| database.name != CLAIM_DATABASE);
        Ok(listed
            .map(|database| (database.name.clone(), database.has_tables()))
            .collect())
    }

    fn start_followers(&mut self) -> Result<()> {
        let asked = Time::now();
        let wanted = self.wanted()?;
        self.followed
            .retain(|_, old| !old.task.is_finished() || old.began.elapsed() < EMPTY_EVERY);
        for (database, has_content) in wanted {
            if self
                .followed
                .get(&database)
                .is_some_and(|old| !(old.task.is_finished() && has_content))
            {
                continue;
            }
            let confirmed = Arc::new(AtomicU64::new(0));
            let (job, name, shared) = (Arc::clone(&self.job), database.clone(), Arc::clone(&confirmed));
            let followed = Followed {
                task: Task::start(move |stop| Follower::new(job, name, stop).run(&shared))?,
                began: Instant::now(),
                confirmed,
            };
            self.followed.insert(database, followed);
        }
        self.listed = asked;
        Ok(())
    }

    /// Lets each follower store its last changes. The metrics reach the time of this call only if all succeed.
    fn finish(mut self, has_listed: bool) {
        let stopped = Time::now();
        self.followed.retain(|_, followed| !followed.task.is_finished());
        self.followed.values().for_each(|followed| followed.task.request_stop());
        let mut is_complete = has_listed;
        for (database, Followed { task, confirmed, .. }) in self.followed {
            if !task.finish() || confirmed.load(Ordering::Relaxed) < stopped.0 {
                say(
                    "warning",
                    &format!("the last changes of {database} may be missing in the backup"),
                );
                is_complete = false;
            }
        }
        if is_complete {
            self.job.metrics.confirm(stopped);
        }
    }

    fn update_metrics(&self) {
        let running = self.followed.values().filter(|followed| !followed.task.is_finished());
        let times = running.map(|followed| Time(followed.confirmed.load(Ordering::Relaxed)));
        self.job.metrics.confirm(times.fold(self.listed, Time::min));
    }
}
