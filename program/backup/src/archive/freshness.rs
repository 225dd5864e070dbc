//! Decides whether a restore from a store would bring a recent state of a running cluster.

use std::time::Duration;

use dqlitepy_base::failure::Result;

use super::catalog::Catalog;
use super::scope::Scope;
use crate::clock::{Time, describe};
use crate::cluster::databases::{Listed, cannot_list};
use crate::cluster::source::Survey;
use crate::ownership::heartbeat::last_backup;
use crate::ownership::owners::Owners;
use crate::store::Store;
use crate::variation::keeps;

/// The age at which a continuous backup is stale. It leaves another process the time to take over.
const CONTINUOUS_LIMIT: Duration = Duration::from_secs(60);
/// The same for single backups, as in the alert `DqlitepyBackupOld`.
const SINGLE_LIMIT: Duration = Duration::from_secs(3600);

/// Why a store is stale. The texts follow the store's name.
#[derive(Debug)]
pub enum Staleness {
    /// A restore would read another cluster's backups, or would have to choose.
    Foreign(String),
    /// The cluster was restored from the store, and its backup has not taken that over yet.
    Unclaimed(String),
    /// No backup runs.
    Silent(String),
    /// A backup has run lately, so it may be storing the database at this moment.
    Behind(String),
}

/// Returns None if the store is fresh. It reads only names and heartbeats, so it needs no secret key.
pub fn judge(store: &dyn Store, survey: &Survey) -> Result<Option<Staleness>> {
    let listed = survey.databases.as_ref().ok_or_else(cannot_list)?;
    let owners = Owners::load(store)?;
    let (owner, now) = (owners.current(), survey.asked.wall);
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
    let Some((last, is_continuous)) = last_backup(store, cluster)? else {
        return Ok(Some(Staleness::Silent("has no backup of this cluster".to_owned())));
    };
    let limit = if is_continuous { CONTINUOUS_LIMIT } else { SINGLE_LIMIT };
    // A time in the future would hide a dead backup for as long.
    let is_recent = |time: Time| now.since(time).max(time.since(now)) <= limit;
    let when = |time: Time| match time > now {
        true => format!("at {time}, so a clock is wrong"),
        false => format!("{} ago", describe(now.since(time))),
    };
    if !is_recent(last) {
        return Ok(Some(Staleness::Silent(format!("got its last backup {}", when(last)))));
    }
    let wanted = || listed.values().filter(|it| it.has_tables() && keeps("heartbeat_alone"));
    let names: Vec<String> = wanted().map(|it| it.name.clone()).collect();
    let catalogs = Catalog::load_each(store, &names, &owners.lineage(cluster), Scope::Newest)?;
    let lack = |Listed { name, .. }: &Listed| {
        let newest = catalogs
            .iter()
            .find(|it| it.database == *name)
            .and_then(Catalog::newest);
        let Some(found) = newest.filter(|it| it.history.id.cluster == cluster && !it.state().is_deletion()) else {
            return Some(format!("lacks this cluster's {name}"));
        };
        if !found.is_intact() {
            return Some(format!("has a damaged backup of {name}"));
        }
        let state = found.state();
        let is_current = is_recent(state.confirmed) || survey.shows_no_change(name, state.index);
        (!is_current).then(|| format!("got its last state of {name} {}", when(state.confirmed)))
    };
    Ok(wanted().find_map(lack).map(Staleness::Behind))
}
