//! Lists the databases and histories of a store, and finds the state that a restore needs.
//!
//! The order of states comes from their positions in the raft log. Times only answer `--time`, and order the states of
//! version 1, which have no positions.

use std::collections::BTreeSet;
use std::time::Duration;

use super::history::{History, State};
use crate::clock::Time;
use crate::failure::{Failure, Result};
use crate::format::names::{CONTINUED, ClusterId, Format, HistoryId, database_folder, database_name};
use crate::moment::Moment;
use crate::ownership::owners::Succession;
use crate::store::{PARALLEL, Store, in_parallel};

/// A restore to a time has every write acknowledged this long before it. Anything longer is a gap.
pub const PRECISION: Duration = Duration::from_secs(2);

/// Returns the names of the databases that have a folder in the store, sorted.
pub fn databases(store: &dyn Store) -> Result<Vec<String>> {
    let is_version = |name: &str| {
        name.strip_prefix('v')
            .is_some_and(|number| number.parse::<u32>().is_ok())
    };
    let mut names = BTreeSet::new();
    for top in store.list("")?.folders.into_iter().filter(|name| is_version(name)) {
        let Some(format) = Format::ALL.into_iter().find(|format| format.folder() == top) else {
            return Err(Failure::new(format!(
                "{} holds backups in format {top}, and this program knows v1 and v2. What to do: use a newer release",
                store.name()
            )));
        };
        let mut parents = vec![top];
        while let Some(parent) = parents.pop() {
            for name in store.list(&parent)?.folders {
                let folder = format!("{parent}/{name}");
                if name.ends_with(CONTINUED) {
                    parents.push(folder);
                } else {
                    names.extend(database_name(format, &folder));
                }
            }
        }
    }
    Ok(names.into_iter().collect())
}

/// Returns the ids of a database's histories in one version of the format, in the order in which they began.
pub fn history_ids_in(format: Format, store: &dyn Store, database: &str) -> Result<Vec<HistoryId>> {
    let folders = store.list(&database_folder(format, database))?.folders;
    let mut ids: Vec<HistoryId> = (folders.iter())
        .filter_map(|name| HistoryId::parse(format, name))
        .collect();
    ids.sort();
    Ok(ids)
}

/// Returns the ids of a database's histories, in the order in which they began.
pub fn history_ids(store: &dyn Store, database: &str) -> Result<Vec<HistoryId>> {
    let mut timed = history_ids_in(Format::V1, store, database)?.into_iter().peekable();
    let mut ids = Vec::new();
    // During an upgrade, members write both versions.
    for numbered in history_ids_in(Format::V2, store, database)? {
        ids.extend(std::iter::from_fn(|| timed.next_if(|id| id.began <= numbered.began)));
        ids.push(numbered);
    }
    ids.extend(timed);
    Ok(ids)
}

/// Whether another backup of the same cluster has begun a higher epoch, so that a restore ignores later steps of `id`.
pub fn is_overtaken(store: &dyn Store, database: &str, id: HistoryId) -> Result<bool> {
    let others = history_ids_in(Format::V2, store, database)?;
    Ok((others.iter()).any(|other| other.cluster == id.cluster && other.epoch > id.epoch))
}

/// One state of one history.
#[derive(Clone, Copy)]
pub struct Found<'a> {
    pub history: &'a History,
    /// The state's place in `history.states`.
    pub number: usize,
}

impl<'a> Found<'a> {
    pub fn state(self) -> &'a State {
        &self.history.states[self.number]
    }

    pub fn is_intact(self) -> bool {
        self.number < self.history.intact
    }

    /// When the state was last seen. Version 1 has no position that could refute a mark in the future, so that is ignored.
    fn confirmed(self) -> Time {
        let state = self.state();
        let is_ahead = self.history.id.format() == Format::V1 && state.confirmed.since(Moment::now().wall) > PRECISION;
        if is_ahead { state.time } else { state.confirmed }
    }

    /// Whether the state can be restored and has all that a restore to `time` promises.
    fn covers(self, time: Time) -> bool {
        self.is_intact() && time.since(self.confirmed()) <= PRECISION
    }
}

/// The histories of one database that one cluster and its predecessors have written.
pub struct Catalog {
    pub database: String,
    pub cluster: ClusterId,
    /// In the order in which they began. Each has at least one state.
    pub histories: Vec<History>,
}

/// A period in which the database can be restored to any time.
#[derive(Debug, PartialEq, Eq)]
pub struct Period {
    pub from: Time,
    pub to: Time,
    pub ends_with_deletion: bool,
}

impl Catalog {
    pub fn load(store: &dyn Store, database: &str, succession: &Succession) -> Result<Self> {
        Self::load_with(store, database, succession, true)
    }

    fn load_with(store: &dyn Store, database: &str, succession: &Succession, uses_threads: bool) -> Result<Self> {
        let mut ids = history_ids(store, database)?;
        ids.retain(|id| succession.contains(id.cluster));
        let load = |id: &HistoryId| History::load(store, database, *id);
        let mut histories = if uses_threads && ids.len() > 1 {
            in_parallel(&ids, load)?
        } else {
            ids.iter().map(load).collect::<Result<_>>()?
        };
        histories.retain(|history| !history.states.is_empty());
        Ok(Self {
            database: database.to_owned(),
            cluster: succession.cluster,
            histories,
        })
    }

    /// Loads the named databases, each of which must have a backup, or all databases if none is named.
    pub fn load_all(store: &dyn Store, named: &[String], successions: &[Succession]) -> Result<Vec<Self>> {
        let all = databases(store)?;
        let wanted: Vec<&String> = (all.iter())
            .filter(|name| named.is_empty() || named.contains(name))
            .collect();
        let mut catalogs = Vec::new();
        for succession in successions {
            // Threads are used for the databases or for their histories, but not for both.
            if wanted.len() >= PARALLEL {
                catalogs.extend(in_parallel(&wanted, |name| {
                    Self::load_with(store, name, succession, false)
                })?);
            } else {
                for name in &wanted {
                    catalogs.push(Self::load(store, name, succession)?);
                }
            }
        }
        catalogs.retain(|catalog| !catalog.histories.is_empty());
        let is_missing = |name: &&String| catalogs.iter().all(|catalog| catalog.database != **name);
        let Some(missing) = named.iter().find(is_missing) else {
            return Ok(catalogs);
        };
        let mut others: Vec<&str> = all.iter().filter(|name| *name != missing).map(String::as_str).collect();
        if others.len() > 20 {
            others.splice(20.., ["and more"]);
        }
        let known = if others.is_empty() { "" } else { "; it has " };
        Err(Failure::new(format!(
            "there is no backup of {missing} in {}{known}{}",
            store.name(),
            others.join(", ")
        )))
    }

    /// Finds the newest state. It may be damaged: an older one is never taken in its place.
    pub fn newest(&self) -> Option<Found<'_>> {
        let newest_in = |format: Format| {
            let histories = self.histories.iter().filter(|history| history.id.format() == format);
            let ends = histories.filter_map(|history| {
                let number = history.states.len().checked_sub(1)?;
                Some(Found { history, number })
            });
            ends.max_by_key(|found| {
                let state = found.state();
                // Two states at the same position are equal, so the intact one is as good. Version 1 has only times.
                let time = (format == Format::V1).then_some(state.confirmed);
                (
                    found.history.last_position(state),
                    time,
                    found.is_intact(),
                    state.confirmed,
                )
            })
        };
        let (timed, numbered) = (newest_in(Format::V1), newest_in(Format::V2));
        // A member that still runs 0.2 may have taken over the backup. A time in the future does not prove that.
        let is_newer = |timed: &Found<'_>| {
            let state = timed.state();
            numbered.is_none_or(|numbered| {
                state.confirmed > numbered.state().confirmed && state.end().since(Moment::now().wall) <= PRECISION
            })
        };
        timed.filter(is_newer).or(numbered)
    }

    /// Finds the newest state that covers `time`, or else the one that was seen last before it. That one may be damaged.
    pub fn find(&self, time: Time) -> Option<Found<'_>> {
        let seen = |found: &Found<'_>| found.confirmed().min(time);
        let candidates = self.histories.iter().filter_map(|history| {
            let states = (0..history.states.len()).map(|number| Found { history, number });
            // After the clock was set back, the last of these states may lie far before the time.
            let states = states.filter(|found| found.state().time <= time);
            states.max_by_key(|found| (seen(found).min(time.minus(PRECISION)), found.number))
        });
        candidates.max_by_key(|found| {
            let position = found.history.last_position(found.state());
            let covering = found.covers(time).then_some(position);
            (covering, seen(found), found.is_intact(), position, found.state().time)
        })
    }

    /// Whether a state with a time up to `time` is newer than a state that was seen after `time`. Then the clock of the
    /// backup was wrong, and a restore to that time is ambiguous.
    pub fn has_disorder_at(&self, time: Time) -> bool {
        let is_late = |seen: Time| seen.since(time) > PRECISION;
        let (mut oldest_late, mut newest_early) = (Vec::new(), None);
        for history in self
            .histories
            .iter()
            .filter(|history| history.id.format() == Format::V2)
        {
            let states = &history.states;
            let early = states
                .iter()
                .rposition(|state| state.step.is_some() && state.time <= time);
            let late = states.iter().position(|state| is_late(state.confirmed));
            if early.zip(late).is_some_and(|(early, late)| late < early) {
                return true;
            }
            newest_early = newest_early.max(early.map(|early| history.first_position(&states[early])));
            // The position at which it was seen late is known only for a step's own reading and for the last state.
            oldest_late.extend(late.map(|late| match (&states[late], states.get(late + 1)) {
                (state, _) if state.step.is_some_and(|step| is_late(step.confirmed)) => history.first_position(state),
                (_, Some(next)) => history.first_position(next),
                (state, None) => history.last_position(state),
            }));
        }
        oldest_late.into_iter().any(|late| Some(late) < newest_early)
    }

    /// Whether the time of a state contradicts its place among the others.
    pub fn is_out_of_order(&self, state: &State) -> bool {
        let read = state.step.map_or(state.time, |step| step.confirmed);
        self.has_disorder_at(state.time) || self.has_disorder_at(read.minus(PRECISION + Duration::from_millis(1)))
    }

    /// The restorable periods, oldest first. Between them are gaps, or the database did not exist.
    pub fn periods(&self) -> Vec<Period> {
        let mut states: Vec<&State> = self.histories.iter().flat_map(History::restorable).collect();
        states.sort_by_key(|state| state.time);
        let mut periods: Vec<Period> = Vec::new();
        // A restore measures gaps from here. After a slow read it is earlier than the period's end.
        let mut confirmed = Time(0);
        for state in states {
            let (to, ends_with_deletion) = (state.end(), state.is_deletion());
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

/// Returns the gaps between periods. The time after a deletion does not count as a gap.
pub fn gaps(periods: &[Period]) -> impl Iterator<Item = (Time, Time)> {
    let pairs = periods.iter().zip(periods.iter().skip(1));
    pairs
        .filter(|(before, _)| !before.ends_with_deletion)
        .map(|(before, after)| (before.to, after.from))
}

/// Whether a period is only the record of a deletion that happened in the gap before it.
pub fn is_only_deletion(catalog: &Catalog, period: &Period) -> bool {
    let mut states = catalog.histories.iter().flat_map(History::restorable);
    period.ends_with_deletion
        && !states.any(|state| !state.is_deletion() && (period.from..=period.to).contains(&state.time))
}

/// Returns, for each damaged history, the times of the states that it cannot restore.
pub fn damaged_times(catalog: &Catalog) -> impl Iterator<Item = (Time, Time)> {
    let span = |history: &History| Some((history.states.get(history.intact)?.time, history.states.last()?.end()));
    catalog.histories.iter().filter_map(span)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::names::{Kind, Mark, Step};

    /// A history of version 1. Steps as (number, time, when the previous one was last confirmed), and a mark, in seconds.
    fn history(steps: &[(u64, u64, u64)], mark: (u64, u64)) -> History {
        let at = |seconds: u64| Time(seconds * 1000);
        let name = |&(number, time, previous): &(u64, u64, u64)| {
            let step = Step {
                format: Format::V1,
                number,
                attempt: 0,
                index: 0,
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
            index: 0,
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
                ..HistoryId::default()
            },
            "",
            &files,
        )
    }

    fn catalog(histories: Vec<History>) -> Catalog {
        Catalog {
            database: String::new(),
            cluster: ClusterId::UNKNOWN,
            histories,
        }
    }

    /// The time of the state that is found, and whether it is intact.
    fn found(catalog: &Catalog, seconds: u64) -> Option<(u64, bool)> {
        let found = catalog.find(Time(seconds * 1000))?;
        Some((found.state().time.0 / 1000, found.is_intact()))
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
