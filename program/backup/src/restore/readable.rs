//! Limits a restore to the histories that its keys open, in a store whose backups have had different recipients.

use std::cmp::Reverse;

use dqlitepy_base::failure::{Failure, Result};

use crate::archive::catalog::{Catalog, Found};
use crate::archive::history::History;
use crate::archive::rebuild::Chain;
use crate::archive::scope::Scope;
use crate::clock::Time;
use crate::format::codec::Identities;
use crate::ownership::owners::Succession;
use crate::store::{Store, in_parallel};

/// The histories of one database, and those of them that the keys open.
struct Split {
    all: Catalog,
    open: Catalog,
}

impl Split {
    fn new(store: &dyn Store, keys: &Identities, all: Catalog) -> Self {
        let opens = |history: &History| {
            let steps = history.steps(usize::MAX);
            let chain = Chain {
                store,
                database: &all.database,
                history: history.id,
                steps: &steps,
            };
            !chain.needs_other_key(keys)
        };
        let mut open = all.clone();
        open.histories.retain(opens);
        Self { all, open }
    }

    /// Returns the state that a restore with all keys would fetch. Returns None for a deletion or a damaged state, which the file
    /// names reveal without a key.
    fn wanted(&self, time: Option<Time>) -> Option<Found<'_>> {
        self.all
            .choose(time)
            .filter(|it| it.is_intact() && !it.state().is_deletion())
    }

    /// Whether the open histories give all that a restore to `time` promises.
    fn suffices(&self, time: Option<Time>) -> bool {
        let Some(wanted) = self.wanted(time) else {
            return true;
        };
        self.open.choose(time).filter(|it| it.is_intact()).is_some_and(|found| {
            // Without an index of the log, nothing shows that two states are equal.
            let is_same = found.state().index > 0
                && found.history.id.cluster == wanted.history.id.cluster
                && found.history.last_position(found.state()) >= wanted.history.first_position(wanted.state());
            let fits = |time| found.covers(time) || time == found.state().time;
            found.history.id == wanted.history.id || is_same || time.is_some_and(fits)
        })
    }

    /// Returns the last time up to `time` that each open history can restore.
    fn ends(&self, time: Option<Time>) -> impl Iterator<Item = Time> {
        let ends = self
            .open
            .histories
            .iter()
            .filter_map(|it| Some(it.restorable().last()?.end()));
        ends.filter(move |end| time.is_none_or(|time| *end <= time))
    }
}

/// Removes the histories that need other keys. Fails if a database would get an older state as a result.
pub(super) fn narrow(
    store: &dyn Store,
    keys: &Identities,
    succession: &Succession,
    time: Option<Time>,
    catalogs: Vec<Catalog>,
) -> Result<Vec<Catalog>> {
    if keys.is_empty() {
        return Ok(catalogs);
    }
    let splits = in_parallel(&catalogs, |catalog| {
        let split = Split::new(store, keys, catalog.clone());
        if split.suffices(time) {
            return Ok(split);
        }
        Ok(Split::new(
            store,
            keys,
            Catalog::load(store, &catalog.database, succession, Scope::All)?,
        ))
    })?;
    // A database with no readable history passes here. Its fetch then fails, and can tell a wrong key from an altered header.
    let lacking = || {
        splits
            .iter()
            .filter(|it| !it.open.histories.is_empty() && !it.suffices(time))
    };
    if let Some(first) = lacking().next() {
        let mut ends = Vec::from_iter(lacking().flat_map(|it| it.ends(time)));
        ends.sort_by_key(|end| Reverse(*end));
        let for_all = ends
            .into_iter()
            .find(|end| splits.iter().all(|it| it.suffices(Some(*end))));
        let database = &first.all.database;
        let advice = match (for_all, first.ends(time).max()) {
            (Some(end), _) => format!("; with the given one, --time {end} restores an earlier state"),
            (None, Some(end)) => {
                format!("; with the given one, --database {database} --time {end} restores an earlier state")
            }
            (None, None) => String::new(),
        };
        return Err(Failure::new(format!(
            "nothing was restored: the wanted state of {database} is encrypted to another key than the given one. What to do: \
             use that key{advice}"
        )));
    }
    let narrowed = |split: Split| match split.wanted(time).is_some() && !split.open.histories.is_empty() {
        true => split.open,
        false => split.all,
    };
    Ok(splits.into_iter().map(narrowed).collect())
}
