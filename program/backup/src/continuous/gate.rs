//! Holds each state of the catalog of `dqlitepy run` back until the store has the databases that it names.
//!
//! It serves while each database is read on its own, and not in cycles.

use std::sync::Arc;

use dqlitepy_base::failure::Result;

use crate::archive::catalog::history_ids;
use crate::cluster::source::Survey;
use crate::format::paths::CATALOG;
use crate::moment::Moment;
use crate::variation::keeps;
use crate::writing::job::Job;
use crate::writing::snapshot::Snapshot;

#[derive(Default)]
pub struct Gate {
    pub held: Option<Snapshot>,
    /// The newest state that may be stored.
    pub released: Option<Arc<Snapshot>>,
}

impl Gate {
    /// Is called when the catalog has changed. Returns true if `released` is newer than the stored state. `confirmed`
    /// returns the moment before which the store has all writes to a database.
    pub fn advance(&mut self, job: &Job, survey: &Survey, confirmed: &dyn Fn(&str) -> Option<Moment>) -> Result<bool> {
        let is_new = |snapshot: &Snapshot| confirmed(CATALOG).is_none_or(|at| at.is_before(snapshot.reading.asked));
        if self.released.as_deref().is_some_and(is_new) {
            return Ok(true);
        }
        // A database that is purged before its first copy never reaches the store.
        let is_storable = |held: &Snapshot| {
            !held
                .awaited
                .iter()
                .any(|(name, had_tables)| *had_tables && survey.lacks(name))
        };
        let (held, is_first) = match self.held.take().filter(is_new).filter(is_storable) {
            Some(held) => (held, false),
            None => (
                Snapshot::take(job, survey, None, self.released.as_deref())?,
                // Without any catalog in the store, even the databases that have arrived would have no path.
                self.released.is_none() && history_ids(&*job.target.store, CATALOG)?.is_empty(),
            ),
        };
        let is_stored =
            |(name, _): &(String, bool)| confirmed(name).is_some_and(|at| held.reading.answered.is_before(at));
        if is_first || held.awaited.iter().all(is_stored) || !keeps("catalog_first") {
            self.released = Some(Arc::new(held));
        } else {
            self.held = Some(held);
        }
        Ok(self.held.is_none())
    }
}
