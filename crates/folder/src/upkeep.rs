//! Works in the background: follows the other hosts' changes of the catalog, imports copied files, and purges deleted databases.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use crate::error::{Error, Result};
use crate::folder::Folder;
use crate::placeholder::sqlite_header;

/// The pause after each round, in which further changes gather.
const PAUSE: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_secs(1);
const LONGEST_TICK: Duration = Duration::from_secs(600);

pub(crate) enum Job {
    /// The catalog has changed.
    Sync,
    /// The file at this path has changed.
    Check(String),
    /// Changes of files may have gone unnoticed.
    CheckAll,
    /// A SQLite file was copied to this path.
    Import(String),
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
        thread.map_err(|error| Error::new(format!("starting a thread: {error}")))
    };
    spawn("run-follow", Box::new(move |folder| follow(folder, &changes)))?;
    spawn("run-sync", Box::new(move |folder| work(folder, &queue)))?;
    spawn("run-purge", Box::new(move |folder| purge(folder, keep_deleted)))?;
    Ok(jobs)
}

fn follow(folder: &Folder, jobs: &Sender<Job>) {
    let watch = || -> Result<()> {
        let session = folder.catalog.own_session()?;
        let mut version = Some(session.database_version()?);
        while let Some(since) = version.filter(|_| jobs.send(Job::Sync).is_ok()) {
            version = session.await_change(since)?.or(version);
        }
        Ok(())
    };
    // The node logs why it has no leader.
    while watch().is_err() && !folder.host.is_stopping() {
        thread::sleep(RETRY);
    }
}

fn work(folder: &Folder, queue: &Receiver<Job>) {
    let (mut live, mut suspects, mut is_due) = (BTreeSet::new(), BTreeSet::new(), false);
    while !folder.host.is_stopping() {
        let first = queue.recv_timeout(RETRY).ok();
        thread::sleep(PAUSE);
        for job in first.into_iter().chain(queue.try_iter()) {
            match job {
                Job::Sync => is_due = true,
                // Most files in the folder have nothing to do with a database.
                Job::Check(path) => {
                    suspects.extend((live.contains(&path) || folder.placed(&path).is_some()).then_some(path));
                }
                Job::CheckAll => suspects.extend(live.iter().cloned()),
                Job::Import(path) => adopt(folder, &path),
            }
        }
        if (is_due || !suspects.is_empty())
            && let Ok(paths) = folder.change().sync(&suspects)
        {
            (live, suspects, is_due) = (paths, BTreeSet::new(), false);
        }
    }
}

/// Imports the SQLite file that was copied to this path, if it is still there.
pub(crate) fn adopt(folder: &Folder, relative: &str) {
    let (change, path) = (folder.change(), folder.rule.path(relative));
    if fs::symlink_metadata(&path).is_ok_and(|found| sqlite_header(&path, &found).is_some())
        && let Err(error) = change.adopt(relative)
        && folder.alarms.reason_to_stop().is_none()
    {
        folder.alarms.warn(format!("{relative} is NOT replicated: {error}"));
    }
}

/// The leader's host counts how long each database has been deleted.
fn purge(folder: &Folder, keep: Duration) {
    let tick = (keep / 10).clamp(RETRY, LONGEST_TICK);
    while !folder.host.is_stopping() {
        thread::sleep(tick);
        if folder.host.leader().is_ok_and(|leader| leader == folder.address) {
            // A database's first tick began before its deletion.
            let purged = folder
                .catalog
                .age(tick.as_secs_f64())
                .and_then(|()| folder.catalog.purge_older((keep + tick).as_secs_f64()));
            match purged {
                Ok(paths) => paths
                    .iter()
                    .for_each(|path| folder.host.info(&format!("the deleted database {path} was purged"))),
                Err(_) if folder.host.is_stopping() => {}
                Err(error) => folder.host.warn(&format!("purging deleted databases: {error}")),
            }
        }
    }
}
