//! Notices that a cluster has lost the end of its raft log, as when a volume is set back, and protects the lost writes.

use dqlitepy_base::failure::Result;

use super::job::Job;
use crate::archive::catalog::{Catalog, databases, setback_warning};
use crate::archive::history::History;
use crate::archive::scope::Scope;
use crate::format::names::{ClusterId, HistoryId};
use crate::format::notes::Note;
use crate::moment::Moment;
use crate::ownership::owners::Owners;
use crate::store::Store;

/// The cluster's newest history of a database, unless a backup has already marked it as `Kept` after a setback.
pub struct Latest {
    pub database: String,
    pub id: HistoryId,
    /// The log index at which its last state was read.
    index: u64,
    /// It has the note `Ahead`.
    pub is_noted: bool,
}

impl Latest {
    /// Whether a log that ends at `length` lacks writes of this history. Only the note tells that once the log has grown again.
    pub fn is_ahead_of(&self, length: u64) -> bool {
        self.is_noted || self.exceeds(length)
    }

    pub fn exceeds(&self, length: u64) -> bool {
        self.index > length
    }
}

/// Lists the histories with which a cluster's log can be compared. It leaves out those of earlier setbacks, which are kept. It also
/// leaves out deletions and the histories of twins, because these stay ahead of a healthy cluster.
pub fn latest(store: &dyn Store, owners: &Owners, cluster: ClusterId) -> Result<Vec<Latest>> {
    if owners.has_twins() || !owners.all().contains(&cluster) {
        return Ok(Vec::new());
    }
    let catalogs = Catalog::load_each(store, &databases(store)?, &owners.lineage(cluster), Scope::Newest)?;
    let latest = |catalog: &Catalog| {
        let newest = catalog.newest().filter(|it| !it.state().is_deletion())?;
        let id = newest.history.id;
        (id.cluster == cluster && !catalog.notes.kept.contains(&id)).then(|| Latest {
            database: catalog.database.clone(),
            id,
            index: newest.history.first_position(newest.state()).1,
            is_noted: catalog.notes.ahead.contains(&id),
        })
    };
    Ok(catalogs.iter().filter_map(latest).collect())
}

/// Ends the hold of a node that was set back, and protects the lost writes from retention.
pub fn settle(store: &dyn Store, owners: &Owners, cluster: ClusterId) -> Result<()> {
    for lost in latest(store, owners, cluster)?.iter().filter(|it| it.is_noted) {
        Note::Kept(lost.id).write(store, &lost.database)?;
        // Ignore a failure, because a store may forbid deletions. The note `Kept` overrides this one.
        let _ = store.delete(&Note::Ahead(lost.id).path(&lost.database));
    }
    Ok(())
}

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
