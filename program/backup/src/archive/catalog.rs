//! Lists the databases and histories of a store, and finds the state that a restore needs.
//!
//! The order of states comes from their positions in the raft log. Times only answer `--time`, and order the states of
//! version 1, which have no positions.

use std::collections::BTreeSet;
use std::time::Duration;

use super::history::{History, State};
pub use super::scope::PRECISION;
use super::scope::{self, Scope};
use crate::clock::Time;
use crate::format::names::{CONTINUED, ClusterId, Format, HistoryId, database_folder, database_name};
use crate::format::notes::{Note, Notes};
use crate::moment::Moment;
use crate::ownership::heartbeat::{self, Coverage};
use crate::ownership::owners::{Owners, Succession};
use crate::store::{PARALLEL, Store, in_parallel};
use crate::variation::keeps;
use dqlitepy_base::failure::{Cause, Failure, Result};

/// The longest interval between two marks of an idle database, unless there are thousands of databases.
pub const LONGEST_UNMARKED: Duration = Duration::from_secs(600);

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
        names.extend(databases_in(store, "", format)?);
    }
    Ok(names.into_iter().collect())
}

/// Returns the names of the databases that have a folder below `prefix`, which is empty or ends with a slash.
pub(crate) fn databases_in(store: &dyn Store, prefix: &str, format: Format) -> Result<Vec<String>> {
    let (mut parents, mut names) = (vec![format.folder().to_owned()], Vec::new());
    while let Some(parent) = parents.pop() {
        for name in store.list(&format!("{prefix}{parent}"))?.folders {
            let folder = format!("{parent}/{name}");
            if name.ends_with(CONTINUED) {
                parents.push(folder);
            } else {
                names.extend(database_name(format, &folder));
            }
        }
    }
    Ok(names)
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
    // During an upgrade from 0.2, members have written both versions.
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
    pub(crate) fn covers(self, time: Time) -> bool {
        self.is_intact() && time.since(self.confirmed()) <= PRECISION
    }
}

/// The histories of one database that one cluster and its predecessors have written.
#[derive(Clone)]
pub struct Catalog {
    pub database: String,
    pub cluster: ClusterId,
    /// In the order in which they began. Each has at least one state.
    pub histories: Vec<History>,
    pub notes: Notes,
}

/// A period in which the database can be restored to any time.
#[derive(Debug, PartialEq, Eq)]
pub struct Period {
    pub from: Time,
    pub to: Time,
    pub ends_with_deletion: bool,
}

impl Catalog {
    pub fn load(store: &dyn Store, database: &str, succession: &Succession, scope: Scope) -> Result<Self> {
        Self::load_with(store, database, succession, scope, true)
    }

    fn load_with(
        store: &dyn Store,
        database: &str,
        succession: &Succession,
        scope: Scope,
        uses_threads: bool,
    ) -> Result<Self> {
        let mut ids = history_ids(store, database)?;
        ids.retain(|id| succession.contains(id.cluster));
        let mut notes = if ids.is_empty() {
            Notes::default()
        } else {
            Notes::load(store, database)?
        };
        notes.kept.retain(|id| ids.contains(id));
        let selected = scope::select(&ids, &notes, scope);
        let load = |id: &HistoryId| History::load(store, database, *id);
        let mut histories = if uses_threads && selected.len() > 1 {
            in_parallel(&selected, load)?
        } else {
            selected.iter().map(load).collect::<Result<_>>()?
        };
        histories.retain(|history| !history.states.is_empty());
        let catalog = Self {
            database: database.to_owned(),
            cluster: succession.cluster,
            histories,
            notes,
        };
        ids.retain(|id| !selected.contains(id));
        if ids.is_empty() || catalog.outdoes(&ids, scope) {
            return Ok(catalog);
        }
        Self::load_with(store, database, succession, Scope::All, uses_threads)
    }

    /// Whether the loaded histories have intact answers, which none of the skipped ones can improve.
    fn outdoes(&self, skipped: &[HistoryId], scope: Scope) -> bool {
        let newest = self.newest().filter(|found| found.is_intact());
        let position = newest.map(|found| found.history.last_position(found.state()));
        let has_newest = skipped
            .iter()
            .all(|id| Some(scope::bound(*id, &self.notes)) <= position);
        let Scope::At(time) = scope else {
            return has_newest;
        };
        let confirmed = self.find(time).filter(|found| found.is_intact()).map(Found::confirmed);
        let mut earlier = skipped.iter().filter(|id| id.began <= time);
        has_newest
            && earlier.all(|id| {
                self.notes
                    .ends
                    .get(id)
                    .is_some_and(|end| Some(end.confirmed) <= confirmed)
            })
    }

    /// Confirms the newest state by the heartbeat, which is more recent than an idle database's mark.
    fn confirm(&mut self, coverage: Coverage) {
        let newest = self
            .newest()
            .filter(|found| found.is_intact())
            .map(|found| found.history.id);
        let is_newest = |history: &&mut History| Some(history.id) == newest && history.id.cluster == self.cluster;
        if let Some(history) = self.histories.iter_mut().find(is_newest)
            && !self.notes.ends.contains_key(&history.id)
            && let Some(state) = history.states.last_mut().filter(|state| !state.is_deletion())
            && state.time >= coverage.since
            && coverage.until.since(state.confirmed) <= 2 * LONGEST_UNMARKED
        {
            state.confirmed = state.confirmed.max(coverage.until);
        }
    }

    /// Loads those of the databases that have a backup.
    pub fn load_each(store: &dyn Store, names: &[String], succession: &Succession, scope: Scope) -> Result<Vec<Self>> {
        // It is read first, so that the listings have every step that it vouches for.
        let coverage = heartbeat::coverage(store, succession.cluster);
        // Threads are used for the databases or for their histories, but not for both.
        let are_many = names.len() >= PARALLEL;
        let load = |name: &String| Self::load_with(store, name, succession, scope, !are_many);
        let mut catalogs = if are_many {
            in_parallel(names, load)?
        } else {
            names.iter().map(load).collect::<Result<_>>()?
        };
        catalogs.retain(|catalog| !catalog.histories.is_empty());
        if let Some(coverage) = coverage {
            catalogs.iter_mut().for_each(|catalog| catalog.confirm(coverage));
        }
        Ok(catalogs)
    }

    /// Loads the named databases, each of which must have a backup, or all databases if none is named.
    pub fn load_all(store: &dyn Store, named: &[String], successions: &[Succession]) -> Result<Vec<Self>> {
        let mut wanted = databases(store)?;
        wanted.retain(|name| named.is_empty() || named.contains(name));
        let mut catalogs = Vec::new();
        for succession in successions {
            catalogs.extend(Self::load_each(store, &wanted, succession, Scope::All)?);
        }
        Self::require(store, named, &catalogs)?;
        Ok(catalogs)
    }

    /// Fails unless each named database is among `catalogs`.
    pub fn require(store: &dyn Store, named: &[String], catalogs: &[Self]) -> Result<()> {
        let is_missing = |name: &&String| catalogs.iter().all(|catalog| catalog.database != **name);
        let Some(missing) = named.iter().find(is_missing) else {
            return Ok(());
        };
        let all = databases(store)?;
        let mut others: Vec<&str> = all.iter().filter(|name| *name != missing).map(String::as_str).collect();
        if others.len() > 20 {
            others.splice(20.., ["and more"]);
        }
        let known = if others.is_empty() { "" } else { "; it has " };
        Err(Failure::with_cause(
            Cause::NoBackup,
            format!(
                "there is no backup of {missing} in {}{known}{}",
                store.name(),
                others.join(", ")
            ),
        ))
    }

    /// Returns a warning for each history with writes that the cluster has lost.
    pub fn setbacks(&self, store: &dyn Store) -> Result<Vec<String>> {
        let load = |id: &HistoryId| setback_warning(store, &self.database, &History::load(store, &self.database, *id)?);
        self.notes.kept.iter().map(load).collect()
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
                    keeps("newest_by_clock").then(|| found.history.last_position(state)),
                    time,
                    found.is_intact(),
                    state.confirmed,
                )
            })
        };
        let (timed, numbered) = (newest_in(Format::V1), newest_in(Format::V2));
        // During an upgrade, a member of 0.2 may have written last. But a state of version 1 with a time in the future does not
        // count as newer.
        let is_newer = |timed: &Found<'_>| {
            let state = timed.state();
            numbered.is_none_or(|numbered| {
                state.confirmed > numbered.state().confirmed && state.end().since(Moment::now().wall) <= PRECISION
            })
        };
        timed.filter(is_newer).or(numbered)
    }

    /// Finds the state for a restore to `time`, or else the newest one.
    pub(crate) fn choose(&self, time: Option<Time>) -> Option<Found<'_>> {
        time.map_or_else(|| self.newest(), |time| self.find(time))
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

/// Tells the operator that the cluster has lost the end of this history, and how to get those writes back. A twin's history looks
/// the same, but must not replace the original's data.
pub fn setback_warning(store: &dyn Store, database: &str, history: &History) -> Result<String> {
    let end = history.states.last().map_or(history.id.began, State::end);
    let (cluster, note) = (history.id.cluster, Note::Kept(history.id).path(database));
    let advice = match Owners::load(store)?.has_had_twins(cluster) {
        true => format!(
            "the store has writes to {database} that the cluster may lack, and that may come from a copy of its data \
             directory. That history is kept. What to do: to look at it, run `dqlitepy restore STORE --output FILE --time {end} \
             --database {database} --from-cluster {cluster}`"
        ),
        false => format!(
            "the cluster was set back to an older state, and may lack writes to {database} that the store has. That history is \
             kept. What to do: `dqlitepy restore CLUSTER STORE --time {end} --database {database}` brings them back, and \
             discards all later writes"
        ),
    };
    Ok(format!(
        "{advice}; remove {note} from the store when you need it no more"
    ))
}
