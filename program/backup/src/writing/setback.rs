//! Notices that a cluster has lost the end of its raft log, as when a volume is set back, and protects the lost writes.

use dqlitepy_base::failure::Result;

use super::job::Job;
use crate::archive::catalog::setback_warning;
use crate::archive::history::History;
use crate::format::notes::Note;
use crate::moment::Moment;

/// Returns true if the history has entries that the cluster has lost. It then warns, and exempts it from retention.
/// `index` is an entry that the log has reached.
pub fn check(job: &Job, database: &str, history: &History, index: Option<u64>) -> Result<bool> {
    let (Some(index), Some(last)) = (index, history.states.last()) else {
        return Ok(false);
    };
    // New entries may have made the log as long as it was.
    let was_shorter = job.lone_start.get().is_some_and(|(start, length)| {
        let start = start.by_clock_of(Moment::now()).wall;
        history
            .states
            .iter()
            .any(|state| state.end() < start && state.index > *length)
    });
    // `index` may be older than the listing of the history, and a new survey is not.
    let is_shorter = index < last.index && job.source.survey()?.index.is_some_and(|now| now < last.index);
    if was_shorter || is_shorter {
        Note::Kept(history.id).write(&*job.target.store, database)?;
        let warning = setback_warning(&*job.target.store, database, history)?;
        log::warn!("{warning}");
    }
    Ok(was_shorter || is_shorter)
}
