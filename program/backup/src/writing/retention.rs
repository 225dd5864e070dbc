//! Deletes histories that are no longer needed to restore any time within `--keep`.

use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};

use super::ages::minimum_ages;
use super::job::Target;
use crate::archive::catalog::{Catalog, PRECISION, databases, history_ids};
use crate::archive::history::History;
use crate::archive::rebuild::Chain;
use crate::archive::scope::Scope;
use crate::clock::Time;
use crate::format::codec::Identities;
use crate::format::names::{ClusterId, EXPIRED, Format, HistoryId, Mark, Step};
use crate::format::notes::{Note, Notes};
use crate::format::paths::{CATALOG, is_generated};
use crate::moment::Moment;
use crate::ownership::owners::{Owners, Succession};
use crate::store::{PARALLEL, Store, in_parallel};
use crate::variation::keeps;

/// Deletes the histories of a database that a newer one replaces for the whole retention period, after reading that one
/// back. Only histories of `cluster` and its predecessors are deleted. Returns how many it deleted.
pub fn apply(target: &Target, cluster: ClusterId, database: &str) -> Result<usize> {
    let Some(keep) = target.keep else {
        return Ok(0);
    };
    let store = &*target.store;
    let mut ids = history_ids(store, database)?;
    if ids.len() < 2 {
        return Ok(0);
    }
    // The owners are read after the histories, so that they include the writer of each.
    let owners = Owners::load(store)?;
    // Twins share an id, so nothing shows which of them has written a history. Retention then deletes nothing.
    if owners.has_twins() {
        return Ok(0);
    }
    let succession = owners.succession(cluster);
    ids.retain(|id| succession.contains(id.cluster) || !keeps("foreign_retention"));
    let mut times: Vec<Time> = ids.iter().map(|id| id.began).collect();
    let now = Moment::now().wall;
    // How long before the retention period each history began, for those that did.
    let ages = minimum_ages(&times, now).into_iter();
    let margins: Vec<Duration> = ages.map_while(|age| age.checked_sub(keep)).collect();
    if margins.len() < 2 {
        return Ok(0);
    }
    times.push(now);
    let histories = in_parallel(&ids[..margins.len()], |id| History::load(store, database, *id))?;
    let can_be_kept = |at: &usize| {
        let History { id, states, damage, .. } = &histories[*at];
        // A history whose times lie in the future cannot answer `--time` for the period.
        let is_ahead = times[*at..].iter().any(|later| id.began.since(*later) > PRECISION);
        let first = states.first().filter(|state| !state.is_deletion());
        damage.is_none() && !is_ahead && first.is_some_and(|state| state.time.since(id.began) <= margins[*at])
    };
    let Some(at) = (0..histories.len()).rfind(can_be_kept) else {
        return Ok(0);
    };
    let kept = &histories[at];
    let older = histories[..at].iter();
    let mut obsolete: Vec<&History> = older.filter(|old| is_replaced(old, kept, margins[at])).collect();
    // Only a restore proves that a newer history has the data of an earlier cluster.
    for abandoned in &succession.abandoned {
        let catalog = Catalog::load(store, database, &owners.lineage(*abandoned), Scope::Newest)?;
        let last = catalog.newest().map(|found| found.history.id);
        obsolete.retain(|old| Some(old.id) != last);
    }
    let notes = Notes::load(store, database)?;
    obsolete.retain(|old| !notes.kept.contains(&old.id) || !keeps("setback_deleted"));
    let purged = if database == CATALOG && keeps("replaced_database_kept") {
        free_purged(store, &succession, kept)?
    } else {
        0
    };
    if obsolete.is_empty() {
        return Ok(purged);
    }
    let chain = Chain {
        store,
        database,
        history: kept.id,
        steps: &kept.steps(usize::MAX),
    };
    let verified = chain.verify(&Identities::read(None)?, &mut |_, _| true);
    verified.map_err(|failure| Failure::new(format!("older backups are kept, because {failure}")))?;
    for history in &obsolete {
        delete(store, database, history.id, &notes)?;
    }
    // A predecessor's note would report its deleted histories as lost. The successor's note reveals a loss from now on.
    ids.retain(|id| obsolete.iter().all(|old| old.id != *id));
    for &writer in notes.stored.iter().filter(|_| notes.stored.contains(&kept.id.cluster)) {
        if succession.precedes(writer, kept.id.cluster) && ids.iter().all(|id| id.cluster != writer) {
            store.delete(&Note::Stored(writer).path(database))?;
        }
    }
    Ok(purged + obsolete.iter().filter(|history| !history.states.is_empty()).count())
}

/// Deletes the histories of the databases that `dqlitepy run` purged before `oldest`, the oldest history of its catalog
/// that retention needs. `run` never uses their names again, so no newer history would replace them.
fn free_purged(store: &dyn Store, succession: &Succession, oldest: &History) -> Result<usize> {
    let mut count = 0;
    for database in databases(store)?.iter().filter(|name| is_generated(name)) {
        // Listed before the deletion is judged, so that the history of a database that is filled again meanwhile stays.
        let mut ids = history_ids(store, database)?;
        ids.retain(|id| succession.contains(id.cluster));
        let newest = Catalog::load(store, database, succession, Scope::Newest)?;
        let is_expired = newest
            .newest()
            .zip(oldest.states.first())
            .is_some_and(|(found, first)| {
                let (state, cluster) = (found.state(), found.history.id.cluster);
                let is_earlier = if cluster == oldest.id.cluster {
                    state.index <= oldest.first_position(first).1
                } else {
                    succession.precedes(cluster, oldest.id.cluster)
                };
                // In a folder, a new history is listed a moment before its first state.
                let are_old = ids.iter().all(|id| id.began <= first.time);
                state.is_deletion() && is_earlier && are_old && state.time <= first.time
            });
        if !is_expired || !newest.notes.kept.is_empty() {
            continue;
        }
        if ids.iter().any(|id| succession.abandoned.contains(&id.cluster)) {
            continue;
        }
        // The record of the deletion goes last, or an interruption would bring the database back.
        ids.sort_by_key(|id| newest.newest().is_some_and(|found| found.history.id == *id));
        ids.iter()
            .try_for_each(|id| delete(store, database, *id, &newest.notes))?;
        let stored = newest.notes.stored.iter().copied().map(Note::Stored);
        for note in stored.chain([Note::Empty, Note::Deleted]) {
            store.delete(&note.path(database))?;
        }
        count += ids.len();
    }
    Ok(count)
}

/// Whether `old` is needless beside `kept`, which began after it and `margin` before the retention period.
fn is_replaced(old: &History, kept: &History, margin: Duration) -> bool {
    let (Some(end), Some(kept_start), Some(kept_end)) = (old.states.last(), kept.states.first(), kept.states.last())
    else {
        return true;
    };
    let ends_before_period = end.end().since(kept.id.began) <= margin;
    if old.id.format() == Format::V1 || kept.id.format() == Format::V1 {
        return ends_before_period && end.end() <= kept_end.end();
    }
    // Histories overlap while a new full copy is made, and when two backups write to the store.
    let position = old.last_position(end);
    position < kept.first_position(kept_start) || (ends_before_period && position <= kept.last_position(kept_end))
}

/// Deletes a history so that readers see either all of its states or none. Files of other programs stay.
fn delete(store: &dyn Store, database: &str, id: HistoryId, notes: &Notes) -> Result<()> {
    let folder = id.folder(database);
    let names: Vec<String> = store.list(&folder)?.files.into_iter().map(|(name, _)| name).collect();
    let delete_all = |is_wanted: &dyn Fn(&str) -> bool| {
        let names: Vec<&String> = names.iter().filter(|name| is_wanted(name)).collect();
        let delete = |name: &&String| store.delete(&format!("{folder}/{name}"));
        (names.chunks(PARALLEL)).try_for_each(|batch| in_parallel(batch, delete).map(drop))
    };
    // The marks go first: a store that forbids deletions fails here, before the flag hides the history.
    delete_all(&|name| Mark::parse(name).is_some())?;
    let flag = format!("{folder}/{EXPIRED}");
    store.write(&flag, &[])?;
    delete_all(&|name| Step::parse(id.format(), name).is_some())?;
    if let Some(end) = notes.ends.get(&id) {
        store.delete(&Note::End(id, *end).path(database))?;
    }
    if notes.cycles.contains(&id) {
        store.delete(&Note::Cycles(id).path(database))?;
    }
    store.delete(&flag)
}
