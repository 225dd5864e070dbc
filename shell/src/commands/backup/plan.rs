//! Chooses the state of each database that a restore brings back, and explains the choice.

use serde_json::{Value, json};

use super::catalog::{Catalog, History, PRECISION, State};
use super::clock::{Time, describe};
use super::codec::Identities;
use super::format::{HistoryId, Step};
use super::rebuild::Chain;
use super::store::Store;
use super::temporary::TemporaryFile;
use crate::failure::{Failure, Result};
use crate::report;
use crate::terminal::Progress;

/// The state that is restored of one database.
pub(super) struct Choice {
    pub(super) database: String,
    history: HistoryId,
    steps: Vec<Step>,
    state: State,
    /// If the backup did not see the database at the wanted time: when it saw it next, if ever.
    gap: Option<Option<Time>>,
}

pub(super) struct Plan {
    pub(super) choices: Vec<Choice>,
    /// Why other databases of the store are left out.
    pub(super) omitted: Vec<String>,
}

impl Plan {
    /// Plans to restore the named databases, or all, to `time` or to their newest state. A store without backups gives
    /// an empty plan.
    pub(super) fn new(store: &dyn Store, named: &[String], time: Option<Time>) -> Result<Self> {
        let mut plan = Self {
            choices: Vec::new(),
            omitted: Vec::new(),
        };
        for catalog in Catalog::load_all(store, named)? {
            let database = &catalog.database;
            let reason = match catalog.find(time.unwrap_or(Time(u64::MAX))) {
                Some((history, index)) if index >= history.intact => return Err(damaged(&catalog, history, index)),
                Some((history, index)) if history.states[index].is_deletion() => {
                    let before = history.states[index.saturating_sub(1)];
                    format!(
                        "{database} was deleted by {}; --time {} restores its last state",
                        history.states[index].time, before.time
                    )
                }
                Some((history, index)) => {
                    plan.choices
                        .push(Choice::new(&catalog, history, index, time.unwrap_or_else(Time::now)));
                    continue;
                }
                None => match catalog.periods().first() {
                    Some(period) => format!("the earliest backup of {database} is of {}", period.from),
                    None => format!("{database} has no backup of that time"),
                },
            };
            if !named.is_empty() {
                return Err(Failure::new(format!("nothing was restored: {reason}")));
            }
            plan.omitted.push(reason);
        }
        Ok(plan)
    }
}

fn damaged(catalog: &Catalog, history: &History, index: usize) -> Failure {
    let intact = catalog
        .histories
        .iter()
        .flat_map(History::restorable)
        .filter(|state| !state.is_deletion());
    let earlier = intact
        .map(|state| state.time)
        .filter(|time| *time < history.states[index].time)
        .max();
    let advice = earlier.map(|time| format!(". What to do: --time {time} restores the last state before the damage"));
    Failure::new(format!(
        "{} cannot be restored: {}{}",
        catalog.database,
        history.damage.as_deref().unwrap_or_default(),
        advice.unwrap_or_default()
    ))
}

impl Choice {
    fn new(catalog: &Catalog, history: &History, index: usize, wanted: Time) -> Self {
        let state = history.states[index];
        let next = || {
            catalog
                .periods()
                .iter()
                .map(|period| period.from)
                .find(|from| *from > wanted)
        };
        Self {
            database: catalog.database.clone(),
            history: history.id,
            steps: history.steps(index),
            state,
            gap: (wanted.since(state.confirmed) > PRECISION).then(next),
        }
    }

    fn bytes(&self) -> u64 {
        self.steps.last().map_or(0, Step::database_bytes)
    }

    fn chain<'a>(&'a self, store: &'a dyn Store) -> Chain<'a> {
        Chain {
            store,
            database: &self.database,
            history: self.history,
            steps: &self.steps,
        }
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.steps.iter().any(|step| step.is_encrypted)
    }

    /// Writes the state to an empty file and checks it.
    pub(super) fn fetch(
        &self,
        store: &dyn Store,
        keys: &Identities,
        file: &TemporaryFile,
        progress: Progress<'_>,
    ) -> Result<()> {
        self.chain(store).rebuild(keys, Some(file.file()), progress)
    }

    pub(super) fn describe(&self) -> String {
        format!(
            "{} as of {} ({} ago, {})",
            self.database,
            self.state.time,
            describe(Time::now().since(self.state.time)),
            report::size(self.bytes())
        )
    }

    pub(super) fn warning(&self) -> Option<String> {
        let (database, confirmed) = (&self.database, self.state.confirmed);
        Some(match self.gap? {
            Some(next) => format!(
                "the backup of {database} has a gap from {confirmed} to {next}; writes in the gap are not restored"
            ),
            None => format!("the backup of {database} ends at {confirmed}; later writes, if any, are not restored"),
        })
    }

    pub(super) fn json(&self) -> Value {
        let gap = self
            .gap
            .map(|next| json!({"from": self.state.confirmed.to_string(), "to": next.map(|time| time.to_string())}));
        json!({
            "name": self.database,
            "time": self.state.time.to_string(),
            "confirmed": self.state.confirmed.to_string(),
            "bytes": self.bytes(),
            "history": self.history.name(),
            "files": self.steps.len(),
            "gap": gap,
        })
    }
}
