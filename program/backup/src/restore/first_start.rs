//! Refuses a `--restore-from` that would give an empty or incomplete service, or would drop writes because an old option was left in place.

use std::collections::BTreeSet;

use dqlitepy_base::failure::{Cause, Failure, Result};
use serde_json::Value;

use super::plan::Plan;
use crate::archive::catalog::databases_in;
use crate::archive::digest;
use crate::archive::losses::{has_backups, lost};
use crate::clock::Time;
use crate::format::names::{ClusterId, Format};
use crate::format::notes::{self, CREATED, Notes};
use crate::format::paths::{CATALOG, is_generated};
use crate::ownership::descent::{CHANGED, FOLDER};
use crate::ownership::heartbeat::{read_json, signers};
use crate::ownership::owners::Owners;
use crate::store::Store;

/// Marks a store without backups as new, so that a first deployment may start from it. Returns false, and changes nothing, if the
/// store has a backup.
pub fn create_store(store: &dyn Store) -> Result<bool> {
    if has_backups(store)? {
        return Ok(false);
    }
    for folder in lost(store, |_| true)?.iter().map(|name| notes::folder(name)) {
        for (name, _) in store.list(&folder)?.files {
            store.delete(&format!("{folder}/{name}"))?;
        }
    }
    let last_record = read_json(store, CHANGED)?.unwrap_or_default();
    store.write(CREATED, last_record.to_string().as_bytes())?;
    Ok(true)
}

/// Returns true if the store has had no backup since it was created. The mark alone does not tell, because a store may forbid
/// its deletion, and 0.9 leaves it.
fn is_unused(store: &dyn Store, own: Option<ClusterId>) -> Result<bool> {
    if store.read(CREATED)?.is_none() || !lost(store, |_| true)?.is_empty() {
        return Ok(false);
    }
    // A claim changes this file last, so reading it first cannot show a claim whose owner is still unknown here.
    let read = |path| read_json(store, path).map(Option::<Value>::unwrap_or_default);
    let changed = read(CHANGED);
    // A member that has found the store unused may have claimed it already, and writes its first heartbeat later.
    let owner = Owners::load(store)?.current();
    if own.and_then(ClusterId::known) == Some(owner) {
        return Ok(true);
    }
    // Only a backup that records its term leaves a note of each database.
    let signers = signers(store, owner)?;
    if !signers.is_empty() && signers.iter().all(|(_, term)| term.is_some()) {
        return Ok(true);
    }
    // Otherwise no cluster may have claimed the store since. Only this case needs the right to read that file.
    Ok(read(CREATED)? == changed?)
}

/// Fails unless the store has a backup, or has had none since it was created. An owner does not suffice, because its histories
/// may be lost. `own` is the cluster that starts.
pub(super) fn require_store(store: &dyn Store, own: Option<ClusterId>) -> Result<()> {
    // The mark vanishes after the first backup has appeared, so it is read first.
    if is_unused(store, own)? || has_backups(store)? {
        return Ok(());
    }
    let checks = match Owners::load(store)?.current().known() {
        Some(owner) => {
            format!("the cluster {owner} has used this store, so look for its backups, which belong into v2")
        }
        None => "check the name, and that its disk is mounted".to_owned(),
    };
    // A disk may be mounted later, so a service manager should try again.
    let message = format!(
        "{0} has no backup, and the cluster would start empty. What to do: {checks}. Only for a first deployment, or to begin \
         without data, run `dqlitepy backup --create {0}` once",
        store.name()
    );
    Err(Failure::with_cause(Cause::Internal, message))
}

/// Fails if the store has lost all backups of a database that belongs into `plan`, which is a plan for all databases.
pub fn require_all(store: &dyn Store, plan: &Plan) -> Result<()> {
    let planned = plan.choices.iter().map(|it| it.database.as_str());
    let found = BTreeSet::from_iter(planned.chain(plan.omitted.iter().map(|it| it.database.as_str())));
    // Retention deletes all histories of a database that `run` has purged, and the notes only afterwards.
    let has_path = |name: &str| plan.paths.iter().flat_map(|it| it.live.values()).any(|it| it == name);
    let may_be_purged = |name: &str| found.contains(CATALOG) && is_generated(name) && !has_path(name);
    let mut needed = Vec::new();
    for name in lost(store, |name| !found.contains(name) && !may_be_purged(name))? {
        match plan.time.filter(|_| !has_path(&name)) {
            // Accept the loss of a database that is younger than `time`, because the plan would leave it out anyway. Histories of
            // v1 leave no notes, so one of them may have preceded the first of v2.
            Some(time)
                if Notes::load(store, &name)?.began_after(time) && databases_in(store, "", Format::V1)?.is_empty() =>
            {
                log::warn!("{name} is left out, because its backups began after {time}. The store has lost them");
            }
            _ => needed.push(name),
        }
    }
    let Some(first) = needed.first() else {
        return Ok(());
    };
    let message = format!(
        "{} has lost all backups of {}. What to do: bring them back into its folder v2, for example from a mirror. Or name the \
         other databases in `dqlitepy restore --database`, which needs no right to change the store. To continue without a \
         database for good, remove its notes from the store, such as the folder {}",
        store.name(),
        needed.join(", "),
        notes::folder(first)
    );
    Err(Failure::with_cause(Cause::NoBackup, message))
}

/// Fails if the plan lacks a database, or has found nothing although the store may have, or may have had, the cluster's backups.
pub(super) fn require_content(store: &dyn Store, plan: &Plan, own: Option<ClusterId>) -> Result<()> {
    if !plan.choices.is_empty() || !plan.omitted.is_empty() {
        return require_all(store, plan);
    }
    if !has_backups(store)? {
        return require_store(store, own);
    }
    Err(Failure::new(format!(
        "{} has no backup of the cluster {}. What to do: see `dqlitepy backup --list`, and choose a cluster with \
         --restore-from-cluster",
        store.name(),
        plan.cluster
    )))
}

/// Returns an objection if an earlier rebuild may have used this time or this cluster already. Its writes would drop out of the
/// newest state if the new cluster continued the store.
pub(super) fn repetition(store: &dyn Store, time: Option<Time>, chosen: Option<ClusterId>) -> Result<Option<String>> {
    let (owners, name) = (Owners::load(store)?, store.name());
    let owner = owners.current();
    if let Some(chosen) = chosen {
        return Ok(owners.later_heir(chosen).map(|heir| {
            format!(
                "the cluster {heir} has continued the data of {chosen} in {name}, so --restore-from-cluster would drop its \
                 writes. What to do: remove that option and --restore-time. To drop them on purpose, name the cluster {owner} \
                 and a time, or create the empty file {FOLDER}/{heir}.dismissed in the store"
            )
        }));
    }
    let (Some(time), lineage) = (time, owners.lineage(owner)) else {
        return Ok(None);
    };
    let rewound = Vec::from_iter(
        owners
            .all()
            .into_iter()
            .filter(|it| owners.is_rewound(*it) && lineage.contains(*it)),
    );
    let follows_rewind = |writer| rewound.iter().any(|it| *it == writer || lineage.precedes(*it, writer));
    let newest = digest::of_store(store, &lineage)?.databases;
    let later = newest.iter().filter(|it| it.time > time && follows_rewind(it.writer));
    Ok(later.map(|it| it.time).max().map(|until| {
        format!(
            "an earlier rebuild from {name} has gone back in time already, and --restore-time would drop the writes from \
             {time} to {until}. What to do: remove that option. To drop them on purpose, add --restore-from-cluster {owner}"
        )
    }))
}
