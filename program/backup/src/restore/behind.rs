//! Keeps a lone node from serving while its store has later writes. No other member could tell the node what it lacks.
//!
//! The node writes no heartbeat and no record of an owner meanwhile, because a sign of life would make every later restore ask
//! which cluster is meant.

use std::fs;
use std::path::Path;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result, quoted};
use dqlitepy_common::threads::SpawnDetached;

use super::awaited::{Awaited, MARK};
use super::successor::Waiting;
use crate::archive::digest;
use crate::format::names::ClusterId;
use crate::format::notes::Note;
use crate::moment::Moment;
use crate::ownership::heartbeat::{EXPIRY, last_heartbeat};
use crate::ownership::owners::{Event, Owners};
use crate::store::Store;
use crate::writing::job::Job;
use crate::writing::setback::{self, Latest};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A store that does not answer delays the start of a node with data by this much.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// A store that answers may need this long for the comparison, which lists every database.
const COMPARE_WITHIN: Duration = Duration::from_secs(60);

/// Whose later writes the store has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behind {
    /// The node's own.
    SetBack,
    /// Those of the cluster from which the node was recovered.
    Recovered,
    /// Those of a cluster that began with the node's data.
    Replaced,
    /// An earlier comparison has found later writes, and now the store shows neither those nor a decision about them.
    Unconfirmed,
}

/// Fails if the directory's node is held. A node without a store could never learn of the operator's decision.
pub fn refuse_without_store(directory: &str) -> Result<()> {
    if Awaited::load(Path::new(directory)).is_none() {
        return Ok(());
    }
    Err(Failure::new(format!(
        "this node does not start without --backup, because its store had later writes at an earlier start. What to do: start it \
         with that store, and follow the advice in its log. {}",
        last_resort(&quoted(directory))
    )))
}

/// Returns once the store is not ahead of the running node, or has never said so and does not answer in time. The node must hold
/// its clients back.
///
/// A replaced node fails after `patience`, because it needs a new directory. The others wait for ever, because a restore needs them.
pub fn hold(job: &Arc<Job>, directory: &str, patience: Duration, waiting: Waiting<'_>) -> Result<()> {
    let (store, folder) = (job.target.store.name(), Path::new(directory));
    let look = |awaited: Option<Awaited>, reason: &str| {
        in_time(job, COMPARE_WITHIN, &|| waiting(reason), move |job| {
            find(job, awaited.as_ref())
        })
    };
    let mut saved = Awaited::load(folder);
    let first = in_time(job, ANSWER_WITHIN, &|| true, |job| Owners::load(&*job.target.store))
        .and_then(|_| look(saved.clone(), &format!("comparing this node with {store}")));
    let mut found = match (first, &saved) {
        (Ok(found), _) => found,
        (Err(failure), Some(awaited)) => {
            log::warn!("{failure}");
            Some((Behind::Unconfirmed, awaited.clone()))
        }
        (Err(failure), None) => {
            log::warn!("this node serves without knowing whether {store} has later writes: {failure}");
            return Ok(());
        }
    };
    let began = Moment::now();
    while let Some((behind, awaited)) = found {
        let mut message = explain(behind, &quoted(directory), &quoted(store));
        // The next look tries the mark and the notes again, and a disk or a store that refuses them does not end the hold.
        if saved.as_ref() != Some(&awaited) {
            match awaited.save(folder) {
                Ok(()) => saved = Some(awaited.clone()),
                Err(error) => {
                    message += &format!(". A restart may end this wait, because {MARK} cannot be written: {error}");
                }
            }
        }
        if behind == Behind::Replaced && began.elapsed() >= patience {
            return Err(Failure::new(message));
        }
        let noted = awaited.clone();
        let note = move |job: &Job| note_setback(job, behind, &noted);
        if in_time(job, COMPARE_WITHIN, &|| waiting(&message), note).is_err() {
            message += ". Those commands end the wait only once this node can write to the store";
        }
        if !waiting(&message) {
            return Err(Failure::interrupted());
        }
        thread::sleep(LOOK_EVERY);
        found = look(Some(awaited.clone()), &message).unwrap_or(Some((behind, awaited)));
    }
    // Ignore a failure: the next start finds the same decision in the store, and tries again.
    let _ = fs::remove_file(folder.join(MARK));
    Ok(())
}

/// Runs `work` on a thread, so that a store that hangs delays neither the start nor a stop. `proceeds` can cancel a long wait.
fn in_time<T: Send + 'static>(
    job: &Arc<Job>,
    limit: Duration,
    proceeds: &dyn Fn() -> bool,
    work: impl FnOnce(&Job) -> Result<T> + Send + 'static,
) -> Result<T> {
    let ((send, answer), job, began) = (mpsc::channel(), Arc::clone(job), Moment::now());
    let asked = thread::Builder::new().spawn_detached(move || drop(send.send(work(&job))));
    asked.map_err(|error| Failure::new(format!("starting a thread: {error}")))?;
    loop {
        match answer.recv_timeout(ANSWER_WITHIN) {
            Ok(result) => return result,
            Err(RecvTimeoutError::Timeout) if began.elapsed() < limit && proceeds() => {}
            Err(_) => return Err(Failure::new(format!("no answer within {limit:?}"))),
        }
    }
}

/// Returns why the node has to wait, and what it awaits from now on. `awaited` comes from the previous look, if that has found
/// this directory behind.
pub(crate) fn find(job: &Job, awaited: Option<&Awaited>) -> Result<Option<(Behind, Awaited)>> {
    let (store, cluster) = (&*job.target.store, job.source.glance()?.cluster);
    let owners = Owners::load(store)?;
    let is_same_store = awaited.is_none_or(|it| it.claims.iter().all(|claim| owners.has_claim(*claim)));
    if is_same_store && let Some((behind, lost)) = compare(job, &owners, cluster, awaited)? {
        let claims = owners.last_claims(&[owners.current(), cluster]);
        let histories = lost.into_iter().map(|it| (it.database, it.id)).collect();
        let awaited = match awaited.filter(|it| behind == Behind::SetBack && !it.claims.is_empty()) {
            Some(earlier) => earlier.clone().follow(histories),
            None => Awaited { claims, histories },
        };
        return Ok(Some((behind, awaited)));
    }
    Ok(match awaited {
        Some(it) if !(is_same_store && it.is_decided(store, &owners, cluster)?) => {
            Some((Behind::Unconfirmed, it.clone()))
        }
        _ => None,
    })
}

/// Compares the node with the store's newest histories, and returns the lost ones of a setback too. Without `awaited`, the store's
/// notes are about another directory, and are deleted if this one lacks nothing.
fn compare(
    job: &Job,
    owners: &Owners,
    cluster: ClusterId,
    awaited: Option<&Awaited>,
) -> Result<Option<(Behind, Vec<Latest>)>> {
    let store = &*job.target.store;
    if is_replaced(owners, cluster) {
        return Ok(Some((Behind::Replaced, Vec::new())));
    }
    // A recovered cluster that has had the store, or has run beside its owner, has served since.
    if !owners.all().contains(&cluster) && !owners.is_rival(cluster) {
        let sources = job.source.recovered_from()?;
        let continues_owner = sources.contains_key(&owners.current()) || owners.awaits(cluster);
        if !continues_owner && sources.keys().any(|former| is_replaced(owners, *former)) {
            return Ok(Some((Behind::Replaced, Vec::new())));
        }
        let former = owners.ahead_of_recovery(store, &*job.source, cluster, digest::of_store)?;
        return Ok((former == Some(owners.current())).then_some((Behind::Recovered, Vec::new())));
    }
    let lost = lost_histories(job, owners, cluster, awaited)?;
    let is_short = job
        .lone_start
        .get()
        .is_some_and(|(_, length)| lost.iter().any(|it| it.exceeds(*length)));
    if awaited.is_none() && !is_short {
        for history in &lost {
            // Ignore a failure. If the store forbids deletions, the outdated note misleads only `backup check`.
            let _ = store.delete(&Note::Ahead(history.id).path(&history.database));
        }
        return Ok(None);
    }
    Ok((!lost.is_empty()).then_some((Behind::SetBack, lost)))
}

/// A former owner that still writes beside its heir shares the store, and neither of them is behind.
fn is_replaced(owners: &Owners, cluster: ClusterId) -> bool {
    let shares = owners.is_rival(cluster) && owners.writers().contains(&cluster);
    owners.has_displaced(cluster) && owners.has_heir(cluster) && !shares
}

fn lost_histories(job: &Job, owners: &Owners, cluster: ClusterId, awaited: Option<&Awaited>) -> Result<Vec<Latest>> {
    let Some((_, length)) = job.lone_start.get() else {
        return Ok(Vec::new());
    };
    let mut latest = setback::latest(&*job.target.store, owners, cluster)?;
    let is_awaited = |id| awaited.is_some_and(|it| it.histories.iter().any(|(_, known)| *known == id));
    latest.retain(|it| it.is_ahead_of(*length) || is_awaited(it.id));
    Ok(latest)
}

/// Records a setback in the store, because the operator's decision settles only the histories with a note. A replaced node may have
/// been set back too, and one decision has to settle both.
pub(crate) fn note_setback(job: &Job, behind: Behind, awaited: &Awaited) -> Result<()> {
    if !matches!(behind, Behind::SetBack | Behind::Replaced) {
        return Ok(());
    }
    let store = &*job.target.store;
    let lost = lost_histories(job, &Owners::load(store)?, job.source.glance()?.cluster, Some(awaited))?;
    let mut unnoted = lost.iter().filter(|it| !it.is_noted);
    unnoted.try_for_each(|it| Note::Ahead(it.id).write(store, &it.database))
}

/// Ends the hold of `cluster`, into which all databases of `source` were restored. Returns a warning if the hold remains. The
/// restore's record of descent must exist, and suffices for a recovered node. A replaced cluster gets the store only if it `is_held`,
/// because nothing else shows that it is meant to back up there.
pub fn settle(store: &dyn Store, cluster: ClusterId, source: ClusterId, is_held: bool) -> Result<Option<String>> {
    let mut owners = Owners::load(store)?;
    setback::settle(store, &owners, cluster)?;
    if !is_held || !is_replaced(&owners, cluster) {
        return Ok(None);
    }
    // Only the operator may take the store from a cluster that still runs, or that has run beside this one.
    let is_silent = last_heartbeat(store, source).is_none_or(|time| Moment::now().wall.since(time) > EXPIRY);
    if source == owners.current() && is_silent && !owners.is_rival(cluster) {
        return owners.record(store, cluster, Event::Forced).map(|()| None);
    }
    Ok(Some(format!(
        "the store still belongs to the cluster {}, which may be running. What to do, if this cluster is to replace it: stop that \
         one, and run `dqlitepy backup CLUSTER {} --take-over`",
        owners.current(),
        quoted(store.name())
    )))
}

fn last_resort(directory: &str) -> String {
    format!("To serve without those writes, delete the file {MARK} in {directory} while the node is stopped")
}

/// Nothing proves that the store has all of the node's writes, so each remedy begins with saving them. The commands name the
/// directory, because an address would need the certificate too.
fn explain(behind: Behind, directory: &str, store: &str) -> String {
    let restore = format!("run `dqlitepy restore {directory} {store}` while the node waits");
    let (cause, remedy) = match behind {
        Behind::SetBack => (
            "its data directory was set back, or a copy of it has continued",
            restore,
        ),
        Behind::Recovered => ("its recovery has dropped them", restore),
        Behind::Unconfirmed => {
            return format!(
                "this node does not get ready: its store had later writes at an earlier start, and {store} now fails or lacks them. \
                 What to do: make that store available again, with all of its files. {}",
                last_resort(directory)
            );
        }
        Behind::Replaced => (
            "another cluster has continued its data",
            "start with a new data directory and --restore-from".to_owned(),
        ),
    };
    format!(
        "this node does not get ready: {store} has later writes, because {cause}. What to do: if the node may have writes that \
         the store lacks, first stop it and save them with `dqlitepy extract {directory} FOLDER`. To get the store's writes, \
         {remedy}. To serve without them, as after a deliberate return or a staging copy, run `dqlitepy backup {directory} {store} \
         --take-over` while the node waits"
    )
}
