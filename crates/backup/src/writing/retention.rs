//! Deletes histories that are no longer needed to restore any time within `--keep`.

use std::time::Duration;

use super::ages::minimum_ages;
use super::job::Target;
use crate::archive::catalog::{Catalog, PRECISION, history_ids};
use crate::archive::history::History;
use crate::archive::rebuild::Chain;
use crate::clock::Time;
use crate::failure::{Failure, Result};
use crate::format::codec::Identities;
use crate::format::names::{ClusterId, EXPIRED, Format, HistoryId, Mark, Step};
use crate::moment::Moment;
use crate::ownership::owners::Owners;
use crate::store::{PARALLEL, Store, in_parallel};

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
    let succession = owners.succession(cluster);
    ids.retain(|id| succession.contains(id.cluster));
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
    // No newer history has the data of a cluster from which nothing was restored.
    for abandoned in &succession.abandoned {
        let catalog = Catalog::load(store, database, &owners.succession(*abandoned))?;
        let last = catalog.newest().map(|found| found.history.id);
        obsolete.retain(|old| Some(old.id) != last);
    }
    if obsolete.is_empty() {
        return Ok(0);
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
        delete(store, database, history.id)?;
    }
    Ok(obsolete.iter().filter(|history| !history.states.is_empty()).count())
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
fn delete(store: &dyn Store, database: &str, id: HistoryId) -> Result<()> {
    let folder = id.folder(database);
    let mut names: Vec<String> = store.list(&folder)?.files.into_iter().map(|(name, _)| name).collect();
    // 0.2 does not know the flag. Deleting from the end leaves it a shorter history.
    names.sort_by(|a, b| b.cmp(a));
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
    store.delete(&flag)
}
