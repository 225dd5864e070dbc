//! The states of one history, and the damage that the names and sizes of its files reveal.

use std::collections::BTreeMap;

use dqlitepy_base::failure::Result;

use crate::clock::Time;
use crate::format::names::{EXPIRED, HistoryId, Kind, Mark, Step};
use crate::store::Store;

/// A place in the order of a database's states: a history's epoch and an index of the raft log. Greater is newer.
pub type Position = (u32, u64);

/// A state that a history has recorded.
#[derive(Clone, Copy, Debug)]
pub struct State {
    /// None stands for one or more missing files.
    pub step: Option<Step>,
    /// When the state was read. For missing files, the earliest time that they can have.
    pub time: Time,
    /// The last time at which the backup saw that the database had this state.
    pub confirmed: Time,
    /// The highest index of the raft log at which the database is known to have had this state.
    pub index: u64,
}

impl State {
    pub fn is_deletion(&self) -> bool {
        self.step.is_some_and(|step| step.kind == Kind::Deleted)
    }

    /// The last time of which the state tells anything.
    pub fn end(&self) -> Time {
        self.time.max(self.confirmed)
    }
}

/// One full copy of a database and the changes after it, as the store lists them.
#[derive(Clone)]
pub struct History {
    pub id: HistoryId,
    /// Oldest first. Empty if the history is deleted or being deleted.
    pub states: Vec<State>,
    /// How many of the first states can be restored, as far as the listing shows.
    pub intact: usize,
    /// Why the remaining states cannot be restored.
    pub damage: Option<String>,
}

impl History {
    pub fn load(store: &dyn Store, database: &str, id: HistoryId) -> Result<Self> {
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

    /// `files` are names and sizes, and `place` names their folder in messages.
    pub fn from_files(id: HistoryId, place: &str, files: &[(String, u64)]) -> Self {
        let mut history = Self {
            id,
            states: Vec::new(),
            intact: 0,
            damage: None,
        };
        if files.iter().any(|(name, _)| name == EXPIRED) {
            return history;
        }
        let mut steps: Vec<(Step, u64)> = files
            .iter()
            .filter_map(|(name, size)| Some((Step::parse(id.format(), name)?, *size)))
            .collect();
        // An upload that was reported as failed may have arrived. The later file with its number replaces it.
        steps.sort_by_key(|(step, _)| (step.attempt, step.time));
        let steps: BTreeMap<u64, (Step, u64)> = steps.into_iter().map(|file| (file.0.number, file)).collect();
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
            history.confirm(step.previous_confirmed, 0);
            history.states.push(State {
                step: Some(step),
                time: step.time,
                confirmed: step.confirmed,
                index: step.index,
            });
            history.intact += usize::from(history.damage.is_none());
            expected = step.number + 1;
        }
        let mark = files.iter().filter_map(|(name, _)| Mark::parse(name)).max();
        if let Some(mark) = mark.filter(|mark| mark.number + 1 >= expected) {
            if mark.number >= expected {
                history.add_missing(place, expected);
            }
            history.confirm(mark.confirmed, mark.index);
        }
        history
    }

    fn add_missing(&mut self, place: &str, number: u64) {
        self.damage
            .get_or_insert_with(|| format!("{place} is damaged: file {number:010} is missing"));
        let previous = self.states.last();
        let time = previous.map_or(self.id.began, |state| state.time.next());
        self.states.push(State {
            step: None,
            time,
            confirmed: time,
            index: previous.map_or(0, |state| state.index),
        });
    }

    /// Records that the database still had the last state at this time and index.
    fn confirm(&mut self, time: Time, index: u64) {
        if let Some(last) = self.states.last_mut() {
            last.confirmed = last.confirmed.max(time);
            last.index = last.index.max(index);
        }
    }

    pub fn restorable(&self) -> &[State] {
        &self.states[..self.intact]
    }

    /// The position at which one of this history's states was first seen.
    pub fn first_position(&self, state: &State) -> Position {
        (self.id.epoch, state.step.map_or(state.index, |step| step.index))
    }

    /// The last position at which one of this history's states is known to have been current.
    pub fn last_position(&self, state: &State) -> Position {
        (self.id.epoch, state.index)
    }

    /// The files that lead to `states[last]`; all files if `last` is beyond the end.
    pub fn steps(&self, last: usize) -> Vec<Step> {
        self.states
            .iter()
            .take(last.saturating_add(1))
            .filter_map(|state| state.step)
            .collect()
    }
}
