//! Finds the databases whose backups have all vanished from a store, by the notes that the backups have left.

use dqlitepy_base::failure::Result;

use super::catalog::{databases, databases_in, history_ids};
use super::history::History;
use crate::format::names::Format;
use crate::format::notes::Notes;
use crate::store::Store;

/// A folder store can keep the folders of files that are gone.
fn has_backup(store: &dyn Store, database: &str) -> Result<bool> {
    for id in history_ids(store, database)?.into_iter().rev() {
        if !History::load(store, database, id)?.states.is_empty() {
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

/// Returns the sorted names of the databases that the store should have and lacks. Only those that `is_wanted` cost requests.
pub(crate) fn lost(store: &dyn Store, is_wanted: impl Fn(&str) -> bool) -> Result<Vec<String>> {
    let mut lost = Vec::new();
    for name in databases_in(store, "notes/", Format::V2)? {
        // A backup writes the note after the first state, so the note is read first.
        if is_wanted(&name) && Notes::load(store, &name)?.expect_backup() && !has_backup(store, &name)? {
            lost.push(name);
        }
    }
    lost.sort();
    Ok(lost)
}
