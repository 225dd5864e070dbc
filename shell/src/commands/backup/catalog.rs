//! What a store holds, according to the names of its files: databases, histories, states, gaps and damage.

use std::collections::BTreeMap;
use std::time::Duration;

use super::clock::Time;
use super::format::{CONTINUED, HistoryId, Kind, Mark, Step, VERSION, database_folder, database_name};
use super::store::{Store, in_parallel};
use crate::failure::{Failure, Result};

/// A restore to a time has every write acknowledged this long before it. Anything longer is a gap.
pub(super) const PRECISION: Duration = Duration::from_secs(2);

/// Returns the names of the databases that have a folder in the store, sorted.
pub(super) fn databases(store: &dyn Store) -> Result<Vec<String>> {
    let is_version = |name: &str| {
        name.strip_prefix('v')
            .is_some_and(|number| number.parse::<u32>().is_ok())
    };
    let top = store.list("")?.folders;
    if let Some(other) = top.iter().find(|name| is_version(name) && *name != VERSION) {
        return Err(Failure::new(format!(
            "{} holds backups in format {other}, and this program knows {VERSION}. What to do: use a newer release",
            store.name()
        )));
    }
    let mut names = Vec::new();
    let mut parents = vec![VERSION.to_owned()];
    while let Some(parent) = parents.pop() {
        for name in store.list(&parent)?.folders {
            let folder = format!("{parent}/{name}");
            if name.ends_with(CONTINUED) {
                parents.push(folder);
            } else {
                names.extend(database_name(&folder));
            }
        }
    }
    names.sort();
    Ok(names)
}

/// Returns the ids of a database's histories, oldest first.
pub(super) fn history_ids(store: &dyn Store, database: &str) -> Result<Vec<HistoryId>> {
    let folders = store.list(&database_folder(database))?.folders;
    let mut ids: Vec<HistoryId> = folders.iter().filter_map(|name| HistoryId::parse(name)).collect();
    ids.sort();
    Ok(ids)
}

/// A state that a history has recorded.
#[derive(Clone, Copy, Debug)]
pub(super) struct State {
    /// None for one or more missing files.
    pub(super) step: Option<Step>,
    /// For missing files, the earliest time that they can have.
    pub(super) time: Time,
    /// The last time at which the backup saw that the database had this state.
    pub(super) confirmed: Time,
}

impl State {
    pub(super) fn is_deletion(&self) -> bool {
        self.step.is_some_and(|step| step.kind == Kind::Deleted)
    }
}

pub(super) struct History {
    pub(super) id: HistoryId,
    pub(super) states: Vec<State>,
    /// How many of the states can be restored, as far as the listing shows.
    pub(super) intact: usize,
    /// Why the others cannot.
    pub(super) damage: Option<String>,
}

impl History {
    pub(super) fn load(store: &dyn Store, database: &str, id: HistoryId) -> Result<Self> {
        let folder = id.folder(database);
        let place = format!("{}/{folder}", store.name().trim_end_matches('/'));
        let first = store.list(&folder)?.files;
        let history = Self::from_files(id, &place, &first);
        if history.damage.is_none() {
            return Ok(history);
        }
        // A listing may miss a file that is added meanwhile and still show a later one. A second listing has those.
        let number = |name: &str| name.split('-').next().and_then(|number| number.parse::<u64>().ok());
        let last = first.iter().filter_map(|(name, _)| number(name)).max();
        let mut second = store.list(&folder)?.files;
        second.retain(|(name, _)| number(name) <= last);
        Ok(Self::from_files(id, &place, &second))
    }

    fn from_files(id: HistoryId, place: &str, files: &[(String, u64)]) -> Self {
        let mut steps: Vec<(Step, u64)> = files
            .iter()
            .filter_map(|(name, size)| Some((Step::parse(name)?, *size)))
            .collect();
        // An upload that was reported as failed may have arrived. The later file with its number replaces it.
        steps.sort_by_key(|(step, _)| step.time);
        let steps: BTreeMap<u64, (Step, u64)> = steps.into_iter().map(|file| (file.0.number, file)).collect();
        let mut history = Self {
            id,
            states: Vec::new(),
            intact: 0,
            damage: None,
        };
        let mut expected = 0;
        for (step, size) in steps.into_values() {
            if step.number != expected {
                history.add_missing(place, expected);
            }
            if size != step.file_bytes {
                let damage = format!(
                    "{place}/{} is damaged: it has {size} bytes instead of {}",
                    step.name(),
                    step.file_bytes
                );
                history.damage.get_or_insert(damage);
            }
            history.confirm(step.previous_confirmed);
            history.states.push(State {
                step: Some(step),
                time: step.time,
                confirmed: step.confirmed,
            });
            history.intact += usize::from(history.damage.is_none());
            expected = step.number + 1;
        }
        let mark = files.iter().filter_map(|(name, _)| Mark::parse(name)).max();
        if let Some(mark) = mark.filter(|mark| mark.number + 1 >= expected) {
            if mark.number >= expected {
                history.add_missing(place, expected);
            }
            history.confirm(mark.confirmed);
        }
        history
    }

    fn add_missing(&mut self, place: &str, number: u64) {
        self.damage
            .get_or_insert_with(|| format!("{place} is damaged: file {number:010} is missing"));
        let time = self.states.last().map_or(self.id.began, |state| state.time.next());
        self.states.push(State {
            step: None,
            time,
            confirmed: time,
        });
    }

    fn confirm(&mut self, time: Time) {
        if let Some(last) = self.states.last_mut() {
            last.confirmed = last.confirmed.max(time);
        }
    }

    pub(super) fn restorable(&self) -> &[State] {
        &self.states[..self.intact]
    }

    /// The files that lead to the state with this index.
    pub(super) fn steps(&self, index: usize) -> Vec<Step> {
        self.states
            .iter()
            .take(index.saturating_add(1))
            .filter_map(|state| state.step)
            .collect()
    }
}

/// All histories of one database.
pub(super) struct Catalog {
    pub(super) database: String,
    pub(super) histories: Vec<History>,
}

/// A period in which the database can be restored to any time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Period {
    pub(super) from: Time,
    pub(super) to: Time,
    pub(super) ends_with_deletion: bool,
}

impl Catalog {
    /// Loads the named databases, each of which must have a backup, or all databases if none is named.
    pub(super) fn load_all(store: &dyn Store, named: &[String]) -> Result<Vec<Self>> {
        let all = databases(store)?;
        let mut catalogs = Vec::new();
        for database in all.iter().filter(|name| named.is_empty() || named.contains(name)) {
            let mut histories = in_parallel(&history_ids(store, database)?, |id| History::load(store, database, *id))?;
            histories.retain(|history| !history.states.is_empty());
            if !histories.is_empty() {
                let database = database.clone();
                catalogs.push(Self { database, histories });
            }
        }
        match named
            .iter()
            .find(|name| catalogs.iter().all(|catalog| catalog.database != **name))
        {
            None => Ok(catalogs),
            Some(name) if all.is_empty() => Err(Failure::new(format!(
                "there is no backup of {name} in {}",
                store.name()
            ))),
            Some(name) => Err(Failure::new(format!(
                "there is no backup of {name} in {}; it has {}",
                store.name(),
                all.join(", ")
            ))),
        }
    }

    /// Finds the last state at or before `time`, as a history and an index of its states. The state may be damaged: an
    /// older one is never taken in its place, unless it is as good.
    pub(super) fn find(&self, time: Time) -> Option<(&History, usize)> {
        let candidates = self.histories.iter().filter_map(|history| {
            let index = history.states.iter().rposition(|state| state.time <= time)?;
            Some((history, index))
        });
        candidates.max_by_key(|(history, index)| {
            let state = history.states[*index];
            let is_intact = *index < history.intact;
            let is_precise = is_intact && time.since(state.confirmed) <= PRECISION;
            (is_precise, state.confirmed.min(time), is_intact, state.time)
        })
    }

    /// The restorable periods, oldest first. Between them are gaps, or the database did not exist.
    pub(super) fn periods(&self) -> Vec<Period> {
        let mut states: Vec<&State> = self.histories.iter().flat_map(History::restorable).collect();
        states.sort_by_key(|state| state.time);
        let mut periods: Vec<Period> = Vec::new();
        // A restore measures gaps from here. After a slow read it is earlier than the period's end.
        let mut confirmed = Time(0);
        for state in states {
            let (to, ends_with_deletion) = (state.time.max(state.confirmed), state.is_deletion());
            match periods.last_mut() {
                Some(last) if last.ends_with_deletion && ends_with_deletion => {}
                Some(last) if !last.ends_with_deletion && state.time.since(confirmed) <= PRECISION => {
                    last.to = last.to.max(to);
                    last.ends_with_deletion = ends_with_deletion;
                }
                _ => periods.push(Period {
                    from: state.time,
                    to,
                    ends_with_deletion,
                }),
            }
            confirmed = confirmed.max(state.confirmed);
        }
        periods
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Steps as (number, time, when the previous one was last confirmed), and a mark, in seconds.
    fn history(steps: &[(u64, u64, u64)], mark: (u64, u64)) -> History {
        let at = |seconds: u64| Time(seconds * 1000);
        let name = |&(number, time, previous): &(u64, u64, u64)| {
            let step = Step {
                number,
                kind: if number == 0 { Kind::Full } else { Kind::Changes },
                time: at(time),
                confirmed: at(time),
                previous_confirmed: at(previous),
                pages: 2,
                checksum: 0,
                is_encrypted: false,
                file_bytes: 0,
                file_hash: 0,
            };
            step.name()
        };
        let mark = Mark {
            number: mark.0,
            confirmed: at(mark.1),
        };
        let files: Vec<_> = steps
            .iter()
            .map(name)
            .chain([mark.name()])
            .map(|name| (name, 0))
            .collect();
        History::from_files(
            HistoryId {
                began: at(steps[0].1),
                random: 0,
            },
            "",
            &files,
        )
    }

    fn catalog(histories: Vec<History>) -> Catalog {
        Catalog {
            database: String::new(),
            histories,
        }
    }

    /// The time of the state that is found, and whether it is intact.
    fn found(catalog: &Catalog, seconds: u64) -> Option<(u64, bool)> {
        let (history, index) = catalog.find(Time(seconds * 1000))?;
        Some((history.states[index].time.0 / 1000, index < history.intact))
    }

    #[test]
    fn idle_times_are_no_gaps_but_outages_are() {
        let catalog = catalog(vec![history(&[(0, 10, 10), (1, 50, 49), (2, 70, 55)], (2, 90))]);
        let periods: Vec<_> = catalog
            .periods()
            .iter()
            .map(|period| (period.from.0, period.to.0))
            .collect();
        assert_eq!(periods, [(10_000, 55_000), (70_000, 90_000)]);
        assert_eq!(
            [9, 49, 50].map(|time| found(&catalog, time)),
            [None, Some((10, true)), Some((50, true))]
        );
    }

    #[test]
    fn the_list_shows_the_gap_of_which_a_restore_warns_after_a_slow_read() {
        let mut slow = history(&[(0, 10, 10), (1, 12, 10)], (1, 12));
        slow.states[0].confirmed = Time(8500);
        let periods = catalog(vec![slow]).periods();
        let periods: Vec<_> = periods.iter().map(|period| (period.from.0, period.to.0)).collect();
        assert_eq!(periods, [(10_000, 10_000), (12_000, 12_000)]);
    }

    #[test]
    fn the_later_of_two_uploads_of_a_step_counts() {
        let catalog = catalog(vec![history(&[(0, 10, 10), (1, 12, 10), (1, 11, 10)], (1, 12))]);
        assert_eq!(
            [11, 12].map(|time| found(&catalog, time)),
            [Some((10, true)), Some((12, true))]
        );
    }

    #[test]
    fn a_missing_file_is_only_replaced_by_a_history_that_covers_the_time() {
        let old = history(&[(0, 1, 1)], (0, 5));
        let without_its_end = history(&[(0, 10, 10)], (1, 40));
        let parallel = history(&[(0, 20, 20)], (0, 30));
        let catalog = catalog(vec![old, without_its_end, parallel]);
        let expected = [(10, true), (10, false), (20, true), (10, false)].map(Some);
        assert_eq!([10, 15, 25, 99].map(|time| found(&catalog, time)), expected);
    }
}
