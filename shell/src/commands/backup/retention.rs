//! Deletes histories that are no longer needed to restore any time within `--keep`.

use super::ages::minimum_ages;
use super::catalog::{History, history_ids};
use super::clock::Time;
use super::codec::Identities;
use super::format::{HistoryId, Mark, Step};
use super::rebuild::Chain;
use super::store::{PARALLEL, Store, in_parallel};
use super::writer::Target;
use crate::failure::{Failure, Result};

/// Deletes the histories of a database that ended before the retention period, provided that a newer one, which has been
/// read back without error, reaches to its beginning. Returns how many it deleted.
pub(super) fn apply(target: &Target, database: &str) -> Result<usize> {
    let Some(keep) = target.keep else {
        return Ok(0);
    };
    let store = &*target.store;
    let mut ids = history_ids(store, database)?;
    let times: Vec<Time> = ids.iter().map(|id| id.began).collect();
    let mut ages = times.iter().zip(minimum_ages(&times, Time::now()));
    let Some((began, age)) = ages.rfind(|(_, age)| *age >= keep) else {
        return Ok(0);
    };
    let limit = Time(began.0 + (age - keep).as_millis() as u64);
    ids.retain(|id| id.began <= limit);
    if ids.len() < 2 {
        return Ok(0);
    }
    let histories = in_parallel(&ids, |id| History::load(store, database, *id))?;
    let end = |history: &History| history.states.last().map(|state| state.time.max(state.confirmed));
    let mut candidates: Vec<&History> = histories.iter().filter(|history| history.damage.is_none()).collect();
    candidates.retain(|history| history.states.first().is_some_and(|state| state.time <= limit));
    let Some(kept) = candidates
        .into_iter()
        .max_by_key(|history| end(history).min(Some(limit)))
    else {
        return Ok(0);
    };
    let is_obsolete =
        |history: &&History| history.id < kept.id && end(history) < Some(limit) && end(history) <= end(kept);
    let obsolete: Vec<&History> = histories.iter().filter(is_obsolete).collect();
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
    Ok(obsolete.len())
}

/// Deletes from the end, so that an interruption leaves a shorter history. Files of other programs stay.
fn delete(store: &dyn Store, database: &str, id: HistoryId) -> Result<()> {
    let folder = id.folder(database);
    let mut names: Vec<String> = store.list(&folder)?.files.into_iter().map(|(name, _)| name).collect();
    names.sort_by(|a, b| b.cmp(a));
    let marks: Vec<&String> = names.iter().filter(|name| Mark::parse(name).is_some()).collect();
    let steps: Vec<&String> = names.iter().filter(|name| Step::parse(name).is_some()).collect();
    for batch in marks.chunks(PARALLEL).chain(steps.chunks(PARALLEL)) {
        in_parallel(batch, |name| store.delete(&format!("{folder}/{name}")))?;
    }
    Ok(())
}
