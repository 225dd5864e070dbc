//! Finds the databases whose backups have vanished from a store, by the notes that the backups have left.

use std::collections::BTreeMap;

use dqlitepy_base::failure::{Cause, Failure, Result};

use super::catalog::{Catalog, databases, databases_in, history_ids};
use super::history::History;
use crate::clock::Time;
use crate::format::names::{ClusterId, Format};
use crate::format::notes::{self, Notes};
use crate::ownership::owners::{Owners, Succession};
use crate::store::Store;

fn has_backup(store: &dyn Store, database: &str) -> Result<bool> {
    has_backup_from(store, database, |_| true)
}

/// A folder store can keep the folders of files that are gone.
fn has_backup_from(store: &dyn Store, database: &str, is_writer: impl Fn(ClusterId) -> bool) -> Result<bool> {
    for id in history_ids(store, database)?.into_iter().rev() {
        if is_writer(id.cluster) && !History::load(store, database, id)?.states.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns true if the store has a state of any database.
pub(crate) fn has_backups(store: &dyn Store) -> Result<bool> {
    for database in databases(store)? {
        if has_backup(store, &database)? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the sorted names of the databases that the store should have and lacks. Names that `is_wanted` rejects are skipped,
/// and cost no requests.
pub(crate) fn lost(store: &dyn Store, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<String>> {
    let mut lost = Vec::new();
    for name in databases_in(store, "notes/", Format::V2)? {
        // A backup writes the note after the first state, so the note is read first.
        if is_wanted(&name) && !Notes::load(store, &name)?.writers().is_empty() && !has_backup(store, &name)? {
            lost.push(name);
        }
    }
    lost.sort();
    Ok(lost)
}

/// Fails if one of `wanted` has backups, but none from its last writer in `lineage`. A restore would then bring an earlier
/// cluster's state, or leave the database out. `catalogs` are those of `wanted` in that lineage.
pub(crate) fn require_last_writers(
    store: &dyn Store,
    owners: &Owners,
    lineage: &Succession,
    wanted: &[String],
    catalogs: &[Catalog],
    time: Option<Time>,
) -> Result<()> {
    let catalogs = BTreeMap::from_iter(catalogs.iter().map(|it| (&it.database, it)));
    let newest_first = owners.all();
    for database in wanted {
        let catalog = catalogs.get(database);
        let writers = match catalog {
            Some(it) if time.is_some_and(|time| it.find(time).is_some_and(|found| found.covers(time))) => continue,
            Some(it) => it.notes.writers(),
            None => Notes::load(store, database)?.writers(),
        };
        let is_expected = |it: &&ClusterId| writers.contains(it) && lineage.contains(**it);
        let Some(&last) = newest_first.iter().find(is_expected) else {
            continue;
        };
        // A successor's retention deletes the histories that its own have replaced.
        let continues = |writer: ClusterId| writer == last || owners.succession(writer).contains(last);
        let is_loaded =
            catalog.is_some_and(|it| it.histories.iter().rev().any(|history| continues(history.id.cluster)));
        // The notes are newer than the catalog's listing, so the histories are listed again.
        if is_loaded || has_backup_from(store, database, continues)? || !has_backup(store, database)? {
            continue;
        }
        let message = format!(
            "{} has lost the backups of {database} that the cluster {last} has made, and has only another cluster's. What to \
             do: bring them back into its folder v2, for example from a mirror. Or use `dqlitepy restore --database`, and \
             choose the other cluster with --from-cluster. To accept the loss, remove the notes that name {last} from {}",
            store.name(),
            notes::folder(database)
        );
        return Err(Failure::with_cause(Cause::NoBackup, message));
    }
    Ok(())
}
