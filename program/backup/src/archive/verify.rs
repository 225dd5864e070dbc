//! Reads all histories of a store and compares their checksums.

use dqlitepy_base::failure::{Cause, Failure, Result};

use super::catalog::Catalog;
use super::history::History;
use super::rebuild::Chain;
use crate::format::codec::Identities;
use crate::format::names::HistoryId;
use crate::ownership::owners::Owners;
use crate::progress::NewProgress;
use crate::store::Store;

/// The result for one history.
pub struct Checked {
    pub database: String,
    pub history: HistoryId,
    pub files: usize,
    /// False if only sizes and hashes were checked, because the key is missing.
    pub is_decoded: bool,
    pub damage: Option<String>,
}

/// Checks the named databases, or all. Fails if the store has no backup.
pub fn all(
    store: &dyn Store,
    named: &[String],
    identities: &Identities,
    progress: NewProgress<'_>,
) -> Result<Vec<Checked>> {
    let catalogs = Catalog::load_all(store, named, &Owners::load(store)?.successions())?;
    if catalogs.is_empty() {
        return Err(Failure::with_cause(
            Cause::NoBackup,
            format!("there is no backup in {}", store.name()),
        ));
    }
    let mut results = Vec::new();
    for Catalog {
        database, histories, ..
    } in &catalogs
    {
        for history in histories {
            let steps = history.steps(usize::MAX);
            let chain = Chain {
                store,
                database,
                history: history.id,
                steps: &steps,
            };
            let verify = || Some(chain.verify(identities, &mut progress(database)).err()?.message);
            let damage = history.damage.clone().or_else(verify);
            // Retention may have deleted the history since it was listed.
            if damage.is_some() && History::load(store, database, history.id).is_ok_and(|now| now.states.is_empty()) {
                continue;
            }
            results.push(Checked {
                database: database.clone(),
                history: history.id,
                files: steps.len(),
                is_decoded: !(chain.is_encrypted() && identities.is_empty()),
                damage,
            });
        }
    }
    Ok(results)
}
