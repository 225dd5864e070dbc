//! Keeps a lone node from serving while its store has later writes. No other member could tell the node what it lacks.
//!
//! The node writes no heartbeat and no record of an owner meanwhile, because a sign of life would make every later restore ask
//! which cluster is meant.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result, quoted};
use dqlitepy_common::threads::SpawnDetached;

use super::successor::Waiting;
use crate::archive::digest;
use crate::format::names::ClusterId;
use crate::format::notes::Note;
use crate::moment::Moment;
use crate::ownership::heartbeat::{EXPIRY, last_heartbeat};
use crate::ownership::owners::{Event, Owners};
use crate::store::Store;
use crate::writing::job::Job;
use crate::writing::setback;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// A store that does not answer delays the start of a node with data by this much.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// Whose later writes the store has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behind {
    /// The node's own.
    SetBack,
    /// Those of the cluster from which the node was recovered.
    Recovered,
    /// Those of a cluster that began with the node's data.
    Replaced,
}

/// Returns once the store is not ahead of the running node, or has not said so in time. The node must hold its clients back.
///
/// A replaced node fails after `patience`, because it needs a new directory. The others wait for ever, because a restore needs them.
pub fn hold(job: &Arc<Job>, directory: &str, address: &str, patience: Duration, waiting: Waiting<'_>) -> Result<()> {
    let store = job.target.store.name();
    let mut found = in_time(job, find).unwrap_or_else(|failure| {
        log::warn!("this node serves without knowing whether {store} has later writes: {failure}");
        None
    });
    let began = Moment::now();
    while let Some(behind) = found {
        let message = explain(behind, &quoted(directory), address, &quoted(store));
        if behind == Behind::Replaced && began.elapsed() >= patience {
            return Err(Failure::new(message));
        }
        // The next look tries again, and a store that refuses the note does not end the hold.
        let noted = (behind == Behind::SetBack).then(|| in_time(job, note_setback));
        let refusal = noted
            .and_then(Result::err)
            .map(|_| ". Those commands end the wait only once this node can write to the store");
        if !waiting(&(message + refusal.unwrap_or_default())) {
            return Err(Failure::interrupted());
        }
        thread::sleep(LOOK_EVERY);
        found = in_time(job, find).unwrap_or(found);
    }
    Ok(())
}

/// Runs `work` on a thread, so that a store that hangs delays neither the start nor a stop.
fn in_time<T: Send + 'static>(job: &Arc<Job>, work: fn(&Job) -> Result<T>) -> Result<T> {
    let ((send, answer), job) = (mpsc::channel(), Arc::clone(job));
    let asked = thread::Builder::new().spawn_detached(move || drop(send.send(work(&job))));
    asked.map_err(|error| Failure::new(format!("starting a thread: {error}")))?;
    let silence = |_| Err(Failure::new(format!("no answer within {ANSWER_WITHIN:?}")));
    answer.recv_timeout(ANSWER_WITHIN).unwrap_or_else(silence)
}

/// Compares the node with the store's newest histories.
pub(crate) fn find(job: &Job) -> Result<Option<Behind>> {
    let (store, cluster) = (&*job.target.store, job.source.glance()?.cluster);
    let owners = Owners::load(store)?;
    if is_replaced(&owners, cluster) {
        return Ok(Some(Behind::Replaced));
    }
    // A recovered cluster that has had the store, or has run beside its owner, has served since.
    if !owners.all().contains(&cluster) && !owners.is_rival(cluster) {
        let former = owners.ahead_of_recovery(store, &*job.source, cluster, digest::of_store)?;
        return Ok((former == Some(owners.current())).then_some(Behind::Recovered));
    }
    Ok((!lost_histories(job, &owners, cluster)?.is_empty()).then_some(Behind::SetBack))
}

/// A former owner that still writes beside its heir shares the store, and neither of them is behind.
fn is_replaced(owners: &Owners, cluster: ClusterId) -> bool {
    let shares = owners.is_rival(cluster) && owners.writers().contains(&cluster);
    owners.has_displaced(cluster) && owners.has_heir(cluster) && !shares
}

fn lost_histories(job: &Job, owners: &Owners, cluster: ClusterId) -> Result<Vec<setback::Latest>> {
    let Some((_, length)) = job.lone_start.get() else {
        return Ok(Vec::new());
    };
    let mut latest = setback::latest(&*job.target.store, owners, cluster)?;
    latest.retain(|it| it.is_ahead_of(*length));
    Ok(latest)
}

/// Records the setback in the store, because a restore or a run without `--backup` makes the log long enough to hide it.
fn note_setback(job: &Job) -> Result<()> {
    let store = &*job.target.store;
    let lost = lost_histories(job, &Owners::load(store)?, job.source.glance()?.cluster)?;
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

/// Nothing proves that the store has all of the node's writes, so each remedy begins with saving them.
fn explain(behind: Behind, directory: &str, address: &str, store: &str) -> String {
    let restore = format!("run `dqlitepy restore {address} {store}` while the node waits");
    let (cause, remedy) = match behind {
        Behind::SetBack => (
            "its data directory was set back, or a copy of it has continued",
            restore,
        ),
        Behind::Recovered => ("its recovery has dropped them", restore),
        Behind::Replaced => (
            "another cluster has continued its data",
            "start with a new data directory and --restore-from".to_owned(),
        ),
    };
    format!(
        "this node does not get ready: {store} has later writes, because {cause}. What to do: if the node may have writes that \
         the store lacks, first stop it and save them with `dqlitepy extract {directory} FOLDER`. To get the store's writes, \
         {remedy}. To serve without them, as after a deliberate return or a staging copy, run `dqlitepy backup {address} {store} \
         --take-over` while the node waits"
    )
}
