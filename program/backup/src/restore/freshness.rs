//! Decides whether a restore from a store would bring the newest state of a running cluster, by making that restore's plan.

use std::collections::BTreeMap;
use std::time::Duration;

use dqlitepy_base::failure::{Failure, Result};

use super::plan::Choice;
use super::{first_start, folder};
use crate::archive::digest;
use crate::clock::{Time, describe};
use crate::cluster::databases::{Listed, cannot_list};
use crate::cluster::source::Survey;
use crate::moment::Moment;
use crate::ownership::heartbeat::{Sign, last_backup};
use crate::ownership::owners::Owners;
use crate::ownership::roster;
use crate::store::Store;
use crate::variation::keeps;

/// The age at which a continuous backup is stale. It leaves another process the time to take over.
const CONTINUOUS_LIMIT: Duration = Duration::from_secs(60);
/// The same for single backups, as in the alert `DqlitepyBackupOld`.
const SINGLE_LIMIT: Duration = Duration::from_secs(3600);

/// Why a store is stale. The caller puts the store's name before each text.
#[derive(Debug)]
pub enum Staleness {
    /// A restore would read another cluster's backups, or would have to choose.
    Foreign(String),
    /// A copy of the cluster's data directory writes to the store too.
    Twins,
    /// The cluster was restored from the store, and its backup has not claimed the store yet.
    Unclaimed(String),
    /// The cluster has lost writes to this database that the store has.
    SetBack(String),
    /// No backup runs.
    Silent(String),
    /// A restore would fail.
    Unrestorable(String),
    /// A single backup has run lately, and has left a database out.
    Incomplete(String),
    /// A continuous backup has run lately, so it may be storing the database at this moment.
    Behind(String),
}

/// Returns None if the store is fresh, and sets `warnings` to those of the restore. It reads only names and heartbeats, so it
/// needs no secret key.
pub fn judge(store: &dyn Store, survey: &Survey, warnings: &mut Vec<String>) -> Result<Option<Staleness>> {
    warnings.clear();
    let listed = survey.databases.as_ref().ok_or_else(cannot_list)?;
    let owners = Owners::load(store)?;
    // Ages count from now, and not from the survey, because heartbeats continue while the check waits.
    let (owner, now) = (owners.current(), Moment::now().wall);
    if owners.has_twins() {
        return Ok(Some(Staleness::Twins));
    }
    if owners.is_shared() {
        return Ok(Some(Staleness::Foreign("has several living owners".to_owned())));
    }
    let cluster = survey.cluster.known().unwrap_or(owner);
    if owner.known().is_some_and(|owner| owner != cluster) {
        if owners.awaits(cluster) {
            let text = format!("has no backup of this cluster since its restore from {owner}");
            return Ok(Some(Staleness::Unclaimed(text)));
        }
        return Ok(Some(Staleness::Foreign(format!("belongs to another cluster, {owner}"))));
    }
    let Some(Sign {
        time: last,
        is_continuous,
    }) = last_backup(store, cluster)?
    else {
        return Ok(Some(Staleness::Silent("has no backup of this cluster".to_owned())));
    };
    let limit = if is_continuous { CONTINUOUS_LIMIT } else { SINGLE_LIMIT };
    // A time far in the future is not recent either. It would hide a dead backup until the clock reaches it.
    let is_recent = |time: Time| now.since(time).max(time.since(now)) <= limit;
    let when = |time: Time| match time > now {
        true => format!("at {time}, so a clock is wrong"),
        false => format!("{} ago", describe(now.since(time))),
    };
    if !is_recent(last) {
        return Ok(Some(Staleness::Silent(format!("got its last backup {}", when(last)))));
    }
    let plan = match folder::outline(store) {
        Ok(plan) => plan,
        Err(failure) => return unrestorable(failure),
    };
    // A restore passes over an owner that has stored nothing, but the running cluster lacks its predecessor's data.
    warnings.extend(match plan.source == plan.cluster {
        true => plan.warning.clone(),
        false => roster::not_carried_over(store, &owners, cluster, &owners.without_heir(cluster), digest::of_store),
    });
    warnings.extend_from_slice(&plan.losses);
    // Only a choice's warning about a wrong clock is passed on. Its age is judged below.
    warnings.extend(
        plan.choices
            .iter()
            .find(|it| it.has_wrong_clock)
            .and_then(Choice::warning),
    );
    let own = plan.choices.iter().filter(|it| it.history.cluster == cluster);
    let states = BTreeMap::from_iter(own.map(|it| (&it.database, it.state)));
    let lack = |Listed { name, version, .. }: &Listed| {
        let Some(state) = states.get(name) else {
            return Some(format!("lacks this cluster's {name}"));
        };
        // A heartbeat also confirms a history whose last files are gone, so only the index proves that no write is missing.
        let lacks_writes = is_continuous && state.index < *version && keeps("lost_end");
        if lacks_writes {
            return Some(format!("lacks writes to {name} since {}", state.time));
        }
        let is_current = is_recent(state.confirmed) || survey.shows_no_change(name, state.index);
        (!is_current).then(|| format!("got its last state of {name} {}", when(state.confirmed)))
    };
    let mut wanted = listed.values().filter(|it| it.has_tables() && keeps("heartbeat_alone"));
    match wanted.find_map(lack) {
        Some(text) if is_continuous => Ok(Some(Staleness::Behind(text))),
        Some(text) => Ok(Some(Staleness::Incomplete(text))),
        None => first_start::require_all(store, &plan).map_or_else(unrestorable, |()| Ok(None)),
    }
}

fn unrestorable(failure: Failure) -> Result<Option<Staleness>> {
    if failure.is_interrupt() {
        return Err(failure);
    }
    Ok(Some(Staleness::Unrestorable(format!(
        "would fail a restore: {failure}"
    ))))
}
