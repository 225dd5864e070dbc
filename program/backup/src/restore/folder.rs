//! Plans a restore by the paths of `dqlitepy run`, so that each path gets data that it once had.

use std::{fs, slice};

use dqlitepy_base::failure::{Cause, Failure, Result};

use super::files;
use super::one_index::Anchor;
use super::plan::{Choice, Plan};
use crate::archive::catalog::{Catalog, databases};
use crate::archive::history::History;
use crate::archive::scope::Scope;
use crate::clock::Time;
use crate::format::codec::Identities;
use crate::format::names::ClusterId;
use crate::format::notes::Notes;
use crate::format::paths::{CATALOG, Paths, is_generated};
use crate::ownership::owners::Owners;
use crate::ownership::roster;
use crate::store::Store;
use crate::temporary::TemporaryFile;
use crate::writing::files_first::FILES;

/// Returns the stored state of the folder's catalog, and its paths; None if there is none, or no key for it.
pub fn read(
    store: &dyn Store,
    keys: &Identities,
    time: Option<Time>,
    cluster: Option<ClusterId>,
) -> Result<Option<(Choice, Paths)>> {
    let choice = Plan::of(store, keys, &[CATALOG.to_owned()], &[], time, cluster)?
        .choices
        .pop();
    let Some(choice) = choice.filter(|choice| !(choice.is_encrypted() && keys.is_empty())) else {
        return Ok(None);
    };
    let file = TemporaryFile::new()?;
    choice.fetch(store, keys, &file, &mut |_, _| true)?;
    let content =
        fs::read(file.path()).map_err(|error| Failure::new(format!("cannot read {}: {error}", file.path())))?;
    Ok(Paths::parse(content).map(|paths| (choice, paths)))
}

/// Like `read`, but also finds those of `wanted` whose database was in the store at `time` while the catalog, which is
/// stored last, did not name it yet.
fn read_ahead(
    store: &dyn Store,
    keys: &Identities,
    wanted: &[String],
    time: Option<Time>,
    cluster: Option<ClusterId>,
) -> Result<Option<(Choice, Paths)>> {
    let mut found = read(store, keys, time, cluster)?;
    let Some(time) = time.filter(|_| !wanted.is_empty()) else {
        return Ok(found);
    };
    let succession = roster::choose(store, &Owners::load(store)?, cluster)?;
    let stored = Catalog::load(store, CATALOG, &succession, Scope::At(time))?;
    let states = stored.histories.iter().flat_map(History::restorable);
    let next = states.map(|state| state.time).filter(|at| *at > time).min();
    // Damage after the wanted time must not prevent the restore.
    let Some((catalog, later)) = next.and_then(|at| read(store, keys, Some(at), cluster).ok().flatten()) else {
        return Ok(found);
    };
    // A catalog that was read by then also proves the rename of a known database.
    let was_read = catalog.steps.last().is_some_and(|step| step.confirmed <= time);
    let known = found.as_ref().map(|(_, paths)| paths.clone()).unwrap_or_default();
    for (path, name) in wanted.iter().filter_map(|path| later.live.get_key_value(path)) {
        if !was_read && known.live.values().any(|other| other == name) {
            continue;
        }
        // A database that replaces another one may still have been filled under another path. It counts only at the very
        // time of a stored state, which the user has taken from a list.
        let fits = |choice: &Choice| !known.live.contains_key(path) || choice.state.time == time;
        let plan = Plan::of(store, keys, slice::from_ref(name), &[], Some(time), cluster);
        if plan.is_ok_and(|plan| plan.choices.iter().any(fits)) {
            let (_, paths) = found.get_or_insert_with(|| (catalog.clone(), Paths::default()));
            paths.live.insert(path.clone(), name.clone());
            paths.of_database.insert(name.clone(), path.clone());
        }
    }
    Ok(found)
}

/// Like `Plan::new`, but `named` may hold paths too. The name of a stored database wins over a path.
pub fn plan(
    store: &dyn Store,
    keys: &Identities,
    named: &[String],
    time: Option<Time>,
    cluster: Option<ClusterId>,
) -> Result<Plan> {
    let stored = databases(store)?;
    let plain = |given: &String| {
        given
            .strip_prefix("./")
            .filter(|_| !stored.contains(given))
            .unwrap_or(given)
            .to_owned()
    };
    let named: Vec<String> = named.iter().map(plain).collect();
    let named = named.as_slice();
    let needs_paths = stored.iter().any(|name| name == CATALOG)
        && (named.is_empty() || named.iter().any(|name| !stored.contains(name)));
    // The catalog is read first, because a running backup stores it last.
    let Some((catalog, paths)) = needs_paths
        .then(|| read_ahead(store, keys, named, time, cluster))
        .transpose()?
        .flatten()
    else {
        return Plan::new(store, keys, named, time, cluster);
    };
    let (mut names, mut wanted): (Vec<String>, Vec<String>) =
        named.iter().cloned().partition(|name| stored.contains(name));
    if let Some(unknown) = wanted.iter().find(|path| !paths.live.contains_key(*path)) {
        let known: Vec<&str> = paths.live.keys().take(20).map(String::as_str).collect();
        let (subject, advice) = match stored.iter().any(|name| name == FILES) {
            true => (
                "a database ",
                "; for an ordinary file, fill a new folder with `dqlitepy run --one-instance --files '*' --restore-from`",
            ),
            false => ("", ""),
        };
        return Err(Failure::with_cause(
            Cause::NoBackup,
            format!(
                "there is no backup of {subject}{unknown} in {} at that time; its folder had {}. What to do: begin a path below the \
             folder; for a deleted path, name an earlier time{advice}",
                store.name(),
                if known.is_empty() {
                    "no database".to_owned()
                } else {
                    known.join(", ")
                }
            ),
        ));
    }
    let required = names.clone();
    if named.is_empty() {
        (names, wanted) = (databases(store)?, paths.live.keys().cloned().collect());
    }
    wanted.sort();
    wanted.dedup();
    names.extend(wanted.iter().filter_map(|path| paths.live.get(path)).cloned());
    names.sort();
    names.dedup();
    // A single database is of one moment anyway, so it gets its newest state.
    let completes_cycle = catalog.completes_cycle.filter(|_| named.len() != 1);
    let mut plan = at_catalog(&catalog, &paths, completes_cycle, |anchor| {
        Plan::anchored(store, keys, &names, &required, time, cluster, anchor)
    })?;
    for choice in &mut plan.choices {
        let name = &choice.database;
        if name == CATALOG {
            *choice = catalog.clone();
        } else if is_generated(name) && !paths.of_database.contains_key(name) {
            plan.losses.push(format!(
                "{name} has no path in the backup; `dqlitepy restore --database {name} --output FILE` reads it"
            ));
        }
    }
    for (path, name) in wanted.iter().filter_map(|path| paths.live.get_key_value(path)) {
        if let Some(choice) = plan.choices.iter_mut().find(|choice| choice.database == *name) {
            choice.path = Some(path.clone());
            continue;
        }
        let state_of = |name: &String, time| {
            Ok::<_, Failure>(
                Plan::of(store, keys, slice::from_ref(name), &[], time, cluster)?
                    .choices
                    .pop(),
            )
        };
        let substitute = if let Some(deletion) = plan.deletions.iter().find(|it| it.database == *name) {
            // The database was emptied, or else purged after the catalog was last seen.
            let is_later = deletion.state.time > catalog.state.confirmed
                && (deletion.cluster != catalog.history.cluster || deletion.state.index > catalog.state.index);
            let before = deletion.before.filter(|_| is_later);
            before.map(|time| state_of(name, Some(time))).transpose()?.flatten()
        } else if Notes::load(store, name)?.was_empty {
            None
        } else {
            let former = paths
                .former(path)
                .find_map(|name| state_of(name, time).transpose())
                .transpose()?;
            let result = match &former {
                Some(former) => format!("gets the content of its former database {}", former.database),
                None => "is empty after a restore; it may never have had a table".to_owned(),
            };
            plan.losses
                .push(format!("{name} is missing in the backup, so {path} {result}"));
            former
        };
        if let Some(mut choice) = substitute {
            (choice.target, choice.path) = (name.clone(), Some(path.clone()));
            plan.choices.push(choice);
        } else if !named.is_empty() {
            return Err(Failure::new(format!(
                "nothing was restored: the backup has no content of {path} at that time"
            )));
        }
    }
    if !plan.is_one_moment && names.iter().any(|name| name == FILES) {
        files::align(&mut plan, store, keys, time, cluster)?;
    }
    // Only a later catalog has the paths of later databases. It serves messages, so its damage does not matter.
    let newest = (time.is_some() && !plan.omitted.is_empty()).then(|| read(store, keys, None, cluster));
    let newest = newest
        .and_then(|found| found.ok().flatten())
        .map(|(_, paths)| paths)
        .unwrap_or_default();
    for omission in plan.omitted.iter_mut().filter(|it| is_generated(&it.database)) {
        let name = &omission.database;
        omission.reason = omission.reason.replacen(name, &label(name, &paths, &newest), 1);
    }
    plan.paths = Some(paths);
    plan.with_warning(store)
}

/// Plans a restore of all newest states like `plan`, but fetches no pages. So it needs no key, and knows no paths.
pub(super) fn outline(store: &dyn Store) -> Result<Plan> {
    let keys = &Identities::default();
    let Some(catalog) = Plan::of(store, keys, &[CATALOG.to_owned()], &[], None, None)?
        .choices
        .pop()
    else {
        return Plan::new(store, keys, &[], None, None);
    };
    let plan = at_catalog(&catalog, &Paths::default(), catalog.completes_cycle, |anchor| {
        Plan::anchored(store, keys, &databases(store)?, &[], None, None, anchor)
    });
    plan?.with_warning(store)
}

/// Makes a plan for the moment of the catalog's state, if that state completes a cycle.
fn at_catalog(
    catalog: &Choice,
    paths: &Paths,
    completes_cycle: Option<bool>,
    plan: impl FnOnce(Option<Anchor<'_>>) -> Result<Plan>,
) -> Result<Plan> {
    let anchor = (completes_cycle == Some(true)).then_some(Anchor {
        cluster: catalog.history.cluster,
        state: catalog.state,
        paths,
    });
    let mut plan = plan(anchor)?;
    plan.complete_until = completes_cycle.map(|completes| match completes {
        true => catalog.state.confirmed,
        // In a backup that lags, a database without new states need not be idle.
        false => Time::default(),
    });
    if completes_cycle == Some(false) {
        let warning =
            "the databases and files may be of different moments, because the backup has stored each on its own then";
        plan.losses.push(warning.to_owned());
    }
    Ok(plan)
}

/// Describes a database that is left out. A purged one has no path, and only its name restores it.
fn label(name: &str, restored: &Paths, newest: &Paths) -> String {
    match restored.of_database.get(name).or_else(|| newest.of_database.get(name)) {
        Some(path) if restored.live.get(path).is_some_and(|other| other != name) => {
            format!("another version of {path}")
        }
        Some(path) => path.clone(),
        None => format!("a database without a path ({name})"),
    }
}
