//! A lone node with a volatile data directory keeps its writes only in its backup. This file makes it refuse writes while that
//! backup keeps failing.

use std::sync::Arc;
use std::time::Duration;

use dqlitepy::Node;
use dqlitepy_base::failure::Result;
use dqlitepy_common::directory::{VOLATILE, is_volatile};

use super::task::Task;
use crate::clock::describe;
use crate::moment::Moment;
use crate::writing::job::Job;

/// The default of `--backup-max-lag`. It outlasts a restart of the store, and limits what a lost container costs.
const MAX_LAG: Duration = Duration::from_secs(300);
const LOOK_EVERY: Duration = Duration::from_millis(500);

/// Starts the thread that watches the backup, unless the node's directory lasts. `Duration::MAX` switches the limit off.
pub fn limit(job: &Arc<Job>, node: &Arc<Node>, directory: &str, chosen: Option<Duration>) -> Result<Option<Task>> {
    let most = chosen.unwrap_or(MAX_LAG);
    if most == Duration::MAX {
        return Ok(None);
    }
    if !rustix::fs::statfs(directory).is_ok_and(|found| is_volatile(found.f_type)) {
        if chosen.is_some() {
            log::warn!("--backup-max-lag has no effect, because {directory} is on a disk that keeps the writes");
        }
        return Ok(None);
    }
    // Leave the store's name out, because every client sees this text, and the name may reveal an account.
    let reason = format!(
        "the node refuses writes, because its backup has failed to store some for {}, and its data directory is on {VOLATILE}. \
         What to do: keep the node running, and repair the store as its log says. --backup-max-lag changes the limit",
        describe(most)
    );
    let (job, node) = (Arc::clone(job), Arc::downgrade(node));
    let task = Task::start(move |stop| {
        let (mut oldest, mut refuses) = (None, false);
        while !stop.wait(LOOK_EVERY) {
            let is_due = exceeds(&job, &mut oldest, most).unwrap_or(refuses);
            let Some(node) = node.upgrade().filter(|_| is_due != refuses) else {
                continue;
            };
            match node.refuse_writes(if is_due { &reason } else { "" }) {
                Err(error) => return log::error!("--backup-max-lag has no effect: {error}"),
                Ok(()) if is_due => log::error!("{reason}"),
                Ok(()) => log::info!("the node accepts writes again"),
            }
            refuses = is_due;
        }
    });
    task.map(Some)
}

/// Whether the node is alone, and its backup has failed to store a write for longer than `most`. `oldest` keeps the moment at which
/// the first such write was seen, and its log index.
fn exceeds(job: &Job, oldest: &mut Option<(Moment, u64)>, most: Duration) -> Result<bool> {
    let metrics = &job.metrics;
    oldest.take_if(|(seen, index)| metrics.index() >= *index || metrics.age() < seen.elapsed());
    // Only a failure counts. A copy of a large database may rightly take longer than the limit.
    if !metrics.has_failed() && !metrics.has_conflict() {
        return Ok(false);
    }
    if oldest.is_none() {
        let unstored = job.source.glance()?.last_write().filter(|it| *it > metrics.index());
        *oldest = unstored.map(|index| (Moment::now(), index));
    }
    Ok(oldest.is_some_and(|(seen, _)| seen.elapsed() >= most) && job.source.members()?.len() == 1)
}
