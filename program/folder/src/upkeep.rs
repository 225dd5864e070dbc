//! Works in the background: follows the other hosts' changes of the catalog, imports copied files, and purges deleted databases.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};

use crate::folder::Folder;
use crate::requests::import;

/// The pause after each round, in which further changes gather.
const PAUSE: Duration = Duration::from_millis(20);
const POLL: Duration = Duration::from_millis(200);
const RETRY: Duration = Duration::from_secs(1);
const LONGEST_TICK: Duration = Duration::from_secs(600);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Job {
    /// The catalog has changed.
    Sync,
    /// The file at this path has changed.
    Check(String),
    /// Changes of files may have gone unnoticed.
    CheckAll,
    /// A SQLite file was copied to this path.
    Import(String),
    /// This path has got another mode or owner.
    Access(String),
}

/// Starts the threads, which end when the service stops.
pub(crate) fn start(folder: &Arc<Folder>, keep_deleted: Duration) -> Result<Sender<Job>> {
    let (jobs, queue) = mpsc::channel();
    let changes = jobs.clone();
    let spawn = |name: &str, work: Box<dyn FnOnce(&Folder) + Send>| {
        let folder = Arc::clone(folder);
        let thread = thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || work(&folder));
        thread.map_err(|error| Failure::new(format!("starting a thread: {error}")))
    };
    spawn("run-follow", Box::new(move |folder| follow(folder, &changes)))?;
    spawn("run-sync", Box::new(move |folder| work(folder, &queue)))?;
    spawn("run-purge", Box::new(move |folder| purge(folder, keep_deleted)))?;
    Ok(jobs)
}

fn follow(folder: &Folder, jobs: &Sender<Job>) {
    let watch = || -> Result<()> {
        let session = folder.catalog.own_session()?;
        let (mut version, mut has_changed) = (session.database_version()?, true);
        // A timeout confirms that nothing has changed. Reading the catalog then would keep an idle cluster's leases renewed.
        while !folder.host.is_stopping() && (!has_changed || jobs.send(Job::Sync).is_ok()) {
            let newer = session.await_change(version)?;
            (version, has_changed) = (newer.unwrap_or(version), newer.is_some());
        }
        Ok(())
    };
    // The node logs why it has no leader.
    while watch().is_err() && !folder.host.is_stopping() {
        thread::sleep(RETRY);
    }
}

fn work(folder: &Folder, queue: &Receiver<Job>) {
    // A job stays here while the cluster has no leader.
    let mut jobs = BTreeSet::new();
    while !folder.host.is_stopping() {
        jobs.extend(queue.recv_timeout(POLL).ok());
        if folder.is_cut_off() {
            jobs.insert(Job::Sync);
        }
        if !jobs.is_empty() {
            thread::sleep(PAUSE);
        }
        jobs.extend(queue.try_iter());
        while jobs
            .first()
            .is_some_and(|job| !run(folder, job).is_err_and(|error| error.is_transient()))
        {
            jobs.pop_first();
        }
    }
}

fn run(folder: &Folder, job: &Job) -> Result<()> {
    // A catalog that was restored from a backup of an earlier release lacks tables.
    folder.catch_up().or_else(|error| match error.is_transient() {
        true => Err(error),
        false => folder.catalog.extend().and_then(|()| folder.catch_up()),
    })?;
    match job {
        Job::Sync => Ok(()),
        Job::Access(path) => folder.publish_access(path),
        Job::Check(path) => folder.change().repair(path),
        Job::CheckAll => folder.change().repair_all(BTreeSet::new()),
        Job::Import(path) => import(folder, path),
    }
}

/// The leader's host counts how long each database has been deleted.
fn purge(folder: &Folder, keep: Duration) {
    let (longest, mut tick) = ((keep / 10).clamp(RETRY, LONGEST_TICK), 5 * RETRY);
    while !folder.host.is_stopping() {
        // The first ticks are short, so that short runs count too.
        tick = longest.min(2 * tick);
        thread::sleep(tick);
        folder.flocks.close_unused();
        if folder.host.leader().is_ok_and(|leader| leader == folder.address) {
            // A database's first tick began before its deletion.
            let purged = folder
                .catalog
                .age(tick.as_secs_f64())
                .and_then(|()| folder.catalog.purge_older((keep + longest).as_secs_f64()));
            match purged {
                Ok(paths) => paths
                    .iter()
                    .for_each(|path| log::info!("the deleted database {path} was purged")),
                Err(_) if folder.host.is_stopping() => {}
                Err(error) => log::warn!("purging deleted databases: {error}"),
            }
        }
    }
}
