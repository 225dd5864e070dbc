//! Matches the restored files of `run --files` with the restored databases, if each was read at another moment.
//!
//! A state of the files that is no older than the databases has all that those refer to, if its last deletions are undone.

use std::time::Duration;

use dqlitepy::Connection as Session;
use dqlitepy_base::failure::Result;

use super::plan::{Choice, Plan};
use crate::archive::catalog::{Catalog, PRECISION};
use crate::archive::history::{History, State};
use crate::archive::scope::Scope;
use crate::clock::Time;
use crate::format::codec::Identities;
use crate::format::names::ClusterId;
use crate::ownership::owners::Owners;
use crate::ownership::roster;
use crate::store::Store;
use crate::writing::files_first::FILES;

/// A state of the files that was read this much later than the databases belongs to another time.
const LONGEST_LEAD: Duration = Duration::from_secs(60);
/// A database whose last step is so much older than that of the files counts as idle.
const LONGEST_LAG: Duration = Duration::from_secs(10);

fn databases(plan: &Plan) -> impl Iterator<Item = &Choice> {
    plan.choices.iter().filter(|choice| choice.path.is_some())
}

/// Chooses the first state of the files that is no older than the plan's databases.
pub(super) fn align(
    plan: &mut Plan,
    store: &dyn Store,
    keys: &Identities,
    time: Option<Time>,
    cluster: Option<ClusterId>,
) -> Result<()> {
    let Some(latest) = databases(plan).map(|choice| choice.state.time).max() else {
        return Ok(());
    };
    let suffices = |state: &State, of: ClusterId| {
        databases(plan).all(|database| match database.steps.last() {
            Some(step) if database.history.cluster == of && step.index <= state.index => true,
            _ => database.state.time <= state.confirmed,
        })
    };
    let chosen = plan.choices.iter().find(|choice| choice.database == FILES);
    if chosen.is_some_and(|files| suffices(&files.state, files.history.cluster)) {
        return Ok(());
    }
    // Without a time, a running backup may have stored more since the files were listed.
    let mut later = None;
    if let Some(time) = time {
        let succession = roster::choose(store, &Owners::load(store)?, cluster)?;
        let stored = Catalog::load(store, FILES, &succession, Scope::At(time))?;
        let first_in = |history: &History| {
            let is_near = |state: &State| {
                state
                    .step
                    .is_some_and(|step| step.confirmed.since(latest) <= LONGEST_LEAD)
            };
            let fits = |state: &&State| state.time > time && is_near(state) && suffices(state, history.id.cluster);
            history.restorable().iter().find(fits).map(|state| state.time)
        };
        later = stored.histories.iter().filter_map(first_in).min();
        if later.is_none() {
            return Ok(());
        }
    }
    if let Some(files) = Plan::of(store, keys, &[FILES.to_owned()], &[], later, cluster)?
        .choices
        .pop()
    {
        plan.choices.retain(|choice| choice.database != FILES);
        plan.omitted.retain(|it| it.database != FILES);
        plan.choices.push(files);
    }
    Ok(())
}

/// Returns the time until which a database has had its restored state. The last mark of an idle one may be 10 minutes old,
/// but a backup that went on storing the files would have stored its changes too.
fn unchanged_until(plan: &Plan, database: &Choice, time: Option<Time>) -> Time {
    let state = database.state;
    let Some(files) = plan.choices.iter().find(|choice| choice.database == FILES) else {
        return state.confirmed;
    };
    let seen = time.unwrap_or(files.state.time).min(files.state.time);
    // An unfinished cycle may have stored the files, and not yet the database's changes.
    let seen = plan.complete_until.map_or(seen, |until| seen.min(until));
    let is_idle = database.is_open_ended && seen.since(state.time) > LONGEST_LAG;
    if is_idle {
        state.confirmed.max(seen.minus(PRECISION))
    } else {
        state.confirmed
    }
}

/// The deleted files that a restore could not bring back.
#[derive(Default)]
pub struct Missing {
    pub warnings: Vec<String>,
    /// How many are known by name. A period whose deletions are forgotten may have had none.
    pub count: usize,
}

/// Undoes the deletions that followed the restored databases or `time`. `session` is on the restored files. It may be repeated.
pub fn complete(plan: &Plan, time: Option<Time>, session: &mut Session) -> Result<Missing> {
    if plan.is_one_moment {
        dqlitepy_files::revive(session, 0, 0)?;
        return Ok(Missing::default());
    }
    let created_before = databases(plan).map(|choice| choice.state.time).chain(time).max();
    let deleted_after = databases(plan)
        .map(|choice| unchanged_until(plan, choice, time))
        .chain(time)
        .min();
    let [created_before, deleted_after] = [created_before, deleted_after].map(|time| time.unwrap_or_default().0);
    let unrevived = dqlitepy_files::revive(session, created_before, deleted_after)?;
    let since = Time(deleted_after);
    let mut warnings: Vec<_> = (unrevived.paths.iter())
        .map(|path| format!("the file {path:?} is missing: it was deleted after {since}, and cannot be brought back"))
        .collect();
    warnings.extend(unrevived.forgotten_until.map(Time).map(|until| {
        format!("any files that were deleted between {since} and {until} are missing, and their names are unknown")
    }));
    if let Some(last) = warnings.last_mut() {
        last.push_str(
            ". The restored databases may refer to such files. What to do: restore an earlier backup into a new folder, and \
             copy them from there",
        );
    }
    let count = unrevived.paths.len();
    Ok(Missing { warnings, count })
}
