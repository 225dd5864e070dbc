//! Refuses a `--restore-from` that would give an empty service, or would drop writes because an old option was left in place.

use dqlitepy_base::failure::{Cause, Failure, Result};

use super::plan::Plan;
use crate::archive::catalog::databases;
use crate::archive::digest;
use crate::clock::Time;
use crate::format::names::ClusterId;
use crate::format::notes::CREATED;
use crate::ownership::descent::FOLDER;
use crate::ownership::owners::Owners;
use crate::store::Store;

/// Lets a first deployment start from the store while that has no backup. Returns false, and changes nothing, if it has one.
pub fn create_store(store: &dyn Store) -> Result<bool> {
    let is_new = databases(store)?.is_empty();
    if is_new {
        store.write(CREATED, &[])?;
    }
    Ok(is_new)
}

/// Fails unless the store has a backup, or has had none since it was created. An owner does not suffice, because its histories
/// may be lost.
pub(super) fn require_store(store: &dyn Store) -> Result<()> {
    // The mark vanishes after the first backup has appeared, so it is read first.
    if store.read(CREATED)?.is_some() || !databases(store)?.is_empty() {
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

/// Fails if the plan has found nothing, although the store may have, or may have had, the cluster's backups.
pub(super) fn require_content(store: &dyn Store, plan: &Plan) -> Result<()> {
    if !plan.choices.is_empty() || !plan.omitted.is_empty() {
        return Ok(());
    }
    if databases(store)?.is_empty() {
        return require_store(store);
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
