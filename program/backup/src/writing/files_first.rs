//! Holds a state of a database back until the store has the files of `run --files` that the state may refer to.
//!
//! This is needed while each database is read on its own: by name, or while the backup lags.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

pub use dqlitepy_files::DATABASE as FILES;

use crate::cluster::source::{Reading, Source};
use crate::format::paths::is_generated;

/// After this time a database is stored anyway: without some files it is worth more than none.
const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub struct FilesFirst {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The store has the files as of this entry of the log. None unless a continuous backup follows them.
    stored: Option<u64>,
    /// A wait has timed out since they last advanced.
    is_late: bool,
}

impl FilesFirst {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set_followed(&self, is_followed: bool) {
        let mut state = self.lock();
        state.stored = is_followed.then_some(state.stored.unwrap_or(0));
        self.changed.notify_all();
    }

    pub fn note_stored(&self, index: u64) {
        let mut state = self.lock();
        if state.stored.is_some_and(|stored| stored != index) {
            *state = State {
                stored: Some(index),
                is_late: false,
            };
            self.changed.notify_all();
        }
    }

    /// Is called between reading a state and storing it.
    pub fn wait(&self, source: &dyn Source, database: &str, reading: &Reading) {
        let lacks = |state: &State, index: u64| !state.is_late && state.stored.is_some_and(|stored| stored < index);
        let Some(read) = reading
            .version
            .filter(|read| is_generated(database) && lacks(&self.lock(), read.index))
        else {
            return;
        };
        let last_change = source
            .survey()
            .ok()
            .and_then(|survey| Some(survey.find(FILES)?.version));
        let needed = last_change.unwrap_or(u64::MAX).min(read.index);
        let waited = self
            .changed
            .wait_timeout_while(self.lock(), PATIENCE, |state| lacks(state, needed));
        let (mut state, result) = waited.unwrap_or_else(PoisonError::into_inner);
        if result.timed_out() {
            state.is_late = true;
            log::warn!("the backup of {FILES} lags, so the databases in the store may refer to files that it lacks");
        }
    }
}
