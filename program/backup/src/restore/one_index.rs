//! Chooses the state of each database at the log index of one state of the folder's catalog.

use crate::archive::catalog::{Catalog, Found, PRECISION};
use crate::archive::history::State;
use crate::format::names::ClusterId;
use crate::format::notes::LONGEST_CYCLE;
use crate::format::paths::{CATALOG, Paths};
use crate::ownership::owners::Succession;
use crate::writing::files_first::FILES;

/// A state of the catalog that has completed a cycle, and its paths.
#[derive(Clone, Copy)]
pub(super) struct Anchor<'a> {
    pub(super) cluster: ClusterId,
    pub(super) state: State,
    pub(super) paths: &'a Paths,
}

impl Anchor<'_> {
    /// Whether the state may be in a history that has ended and was not loaded.
    pub(super) fn needs_more(self, stored: &Catalog) -> bool {
        let found = self.find(stored);
        let is_certain = found.is_some_and(|it| {
            it.history.id.began <= self.state.time && Some(it.state().index) >= self.state.step.map(|step| step.index)
        });
        !is_certain
            && stored.notes.ends.iter().any(|(id, end)| {
                id.cluster == self.cluster
                    && id.began <= self.state.time
                    && stored.histories.iter().all(|loaded| loaded.id != *id)
                    && found.is_none_or(|it| {
                        it.history.id.began > self.state.time
                            || (id.epoch, end.index) > it.history.last_position(it.state())
                    })
            })
    }

    /// Replaces the states that were found for each database on its own. Returns whether it did, and a warning.
    pub(super) fn align<'a>(
        self,
        succession: &Succession,
        states: &mut [(&'a Catalog, Option<Found<'a>>)],
    ) -> (bool, Option<String>) {
        let (cluster, time, mut warning) = (self.cluster, self.state.time, None);
        let mixed = |why: String| {
            (
                false,
                Some(format!(
                    "the databases and files may be of different moments, because {why}"
                )),
            )
        };
        let mut aligned = Vec::new();
        for (stored, own) in states.iter() {
            let (name, then) = (&stored.database, self.find(stored));
            let Some(own) = own.filter(|own| name != CATALOG && !own.state().is_deletion()) else {
                aligned.push(then.or(*own));
                continue;
            };
            // Only an earlier cluster has had this database.
            let writer = own.history.id.cluster;
            if then.is_none() && writer != cluster && !succession.precedes(cluster, writer) {
                aligned.push(Some(own));
                continue;
            }
            let is_needed = || name == FILES || self.paths.live.values().any(|live| live == name);
            if then.is_none() && is_needed() && stored.histories.iter().all(|history| history.id.sequence > 1) {
                return mixed(format!("the store no longer has {name} as of {time}"));
            }
            let lead = own.state().time.since(self.state.end());
            let is_later = then
                .is_none_or(|then| then.history.last_position(then.state()) < own.history.first_position(own.state()));
            let is_single_backup = own.history.states.len() == 1 && stored.notes.ends.contains_key(&own.history.id);
            // Many writes, or those that the user has backed up by name, are worth more than one moment.
            if is_later && (lead > LONGEST_CYCLE || is_single_backup) {
                return mixed(format!(
                    "the backup has stored only some after {time}; a restore to that time gives one moment"
                ));
            }
            if is_later && lead > 4 * PRECISION {
                warning = Some(format!(
                    "the backup is complete only up to {time}; `dqlitepy restore --database {name}` brings later writes to that one"
                ));
            }
            aligned.push(then);
        }
        states.iter_mut().zip(aligned).for_each(|(state, then)| state.1 = then);
        (true, warning)
    }

    /// Returns the database's last state up to the index. It may be damaged.
    fn find(self, stored: &Catalog) -> Option<Found<'_>> {
        let index = self.state.step?.index;
        let own = stored.histories.iter().filter(|it| it.id.cluster == self.cluster);
        let candidates = own.filter_map(|history| {
            let (mut found, mut previous) = (None, None);
            for (number, state) in history.states.iter().enumerate() {
                // Missing files may have any index after the previous state.
                let may_precede = previous.map_or(state.time <= self.state.time, |previous| previous < index);
                if state.step.map_or(may_precede, |step| step.index <= index) {
                    found = Some(Found { history, number });
                }
                previous = Some(state.index);
            }
            found
        });
        // A cluster that was set back uses the same indexes again, in a later epoch.
        let earlier = candidates
            .clone()
            .filter(|found| found.history.id.began <= self.state.time);
        let epoch = earlier.map(|found| found.history.id.epoch).max();
        candidates
            .filter(|found| epoch.is_none_or(|epoch| found.history.id.epoch == epoch))
            .max_by_key(|found| {
                (
                    found.state().index.min(index),
                    found.is_intact(),
                    found.state().confirmed,
                )
            })
    }
}
