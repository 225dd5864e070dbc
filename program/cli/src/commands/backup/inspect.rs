//! `dqlitepy backup --list` and `--verify`: what a store can restore.

use dqlitepy_backup::archive::catalog::{Catalog, PRECISION, damaged_times, databases, gaps, is_only_deletion};
use dqlitepy_backup::archive::history::{History, State};
use dqlitepy_backup::archive::verify::{self, Checked};
use dqlitepy_backup::clock::{Time, describe};
use dqlitepy_backup::format::codec::Identities;
use dqlitepy_backup::format::paths::{CATALOG, Paths};
use dqlitepy_backup::ownership::owners::Owners;
use dqlitepy_backup::ownership::roster::{self, Entry};
use dqlitepy_backup::restore::folder;
use dqlitepy_backup::store::Store;
use dqlitepy_base::failure::Result;
use dqlitepy_base::output::for_terminal;
use dqlitepy_base::report;
use serde_json::{Value, json};

use super::progress::bars;

/// Returns the newest stored paths, and `named` with each path replaced by the databases that have or had it.
fn resolve(store: &dyn Store, named: &[String], identities: &Identities) -> Result<(Paths, Vec<String>)> {
    let stored = databases(store)?;
    // A catalog that cannot be read is reported like any other database.
    let read = || Some(folder::read(store, identities, None, None).ok()??.1);
    let paths = stored
        .iter()
        .any(|name| name == CATALOG)
        .then(read)
        .flatten()
        .unwrap_or_default();
    let mut names = Vec::new();
    for given in named {
        let at_path = stored.iter().filter(|name| paths.of_database.get(*name) == Some(given));
        if stored.contains(given) || at_path.clone().next().is_none() {
            names.push(given.clone());
        } else {
            names.extend(at_path.cloned());
        }
    }
    Ok((paths, names))
}

/// Writes a table whose first column names databases, with their paths in a last column if there are any.
fn table_with_paths(columns: &[&str], mut rows: Vec<Vec<String>>, paths: &Paths) -> Result<()> {
    if paths.of_database.is_empty() {
        return report::table(columns, &rows);
    }
    for row in &mut rows {
        row.push(match paths.of_database.get(&row[0]) {
            Some(path) if paths.live.get(path) == row.first() => path.clone(),
            Some(path) => format!("{path} (former)"),
            None => String::new(),
        });
    }
    report::table(&[columns, &["path"]].concat(), &rows)
}

pub(super) fn list(store: &dyn Store, named: &[String], identities: &Identities, as_json: bool) -> Result<i32> {
    let (paths, named) = resolve(store, named, identities)?;
    let owners = Owners::load(store)?;
    let successions = owners.successions();
    let catalogs = Catalog::load_all(store, &named, &successions)?;
    let clusters = roster::entries(store, &owners);
    if as_json {
        report::json(&json!({
            "databases": catalogs.iter().map(|catalog| catalog_json(catalog, &paths)).collect::<Vec<_>>(),
            "owner": owners.current().known().map(|owner| owner.to_string()),
            "shared": owners.is_shared(),
            "clusters": clusters.iter().map(Entry::json).collect::<Vec<_>>(),
        }))?;
    } else if catalogs.is_empty() {
        report::line(&format!("There is no backup in {}.", store.name()))?;
    } else {
        let columns = if successions.len() > 1 { 5 } else { 4 };
        let mut rows: Vec<Vec<String>> = catalogs.iter().flat_map(rows).collect();
        rows.iter_mut().for_each(|row| row.truncate(columns));
        table_with_paths(&["database", "from", "to", "state", "cluster"][..columns], rows, &paths)?;
        if clusters.len() > 1 {
            report::line("")?;
            report::table(&roster::COLUMNS, &clusters.iter().map(Entry::row).collect::<Vec<_>>())?;
        }
    }
    if owners.is_shared() {
        eprintln!(
            "Warning: more than one living cluster has written to this store, so a restore needs --from-cluster."
        );
    }
    for catalog in &catalogs {
        for warning in catalog.setbacks(store)? {
            eprintln!("Warning: {}.", for_terminal(&warning));
        }
    }
    let histories = catalogs.iter().flat_map(|catalog| &catalog.histories);
    Ok(report_damage(histories.filter_map(|history| history.damage.as_deref())))
}

/// Writes the messages to stderr, and returns the exit code.
fn report_damage<'a>(messages: impl Iterator<Item = &'a str>) -> i32 {
    let count = messages
        .inspect(|message| eprintln!("Error: {}", for_terminal(message)))
        .count();
    i32::from(count > 0)
}

fn rows(catalog: &Catalog) -> Vec<Vec<String>> {
    let periods = catalog.periods();
    let (mut rows, now) = (Vec::new(), Time::now());
    // After a wrong clock, the newest state need not be in the last period.
    let newest = catalog.newest().map(|found| found.state().time);
    for period in &periods {
        let state = if is_only_deletion(catalog, period) {
            "found deleted".to_owned()
        } else if period.ends_with_deletion {
            "restorable, then deleted".to_owned()
        } else if period.to.since(now) > PRECISION {
            "restorable, but in the future: a clock was wrong".to_owned()
        } else if newest.is_some_and(|newest| (period.from..=period.to).contains(&newest)) {
            format!(
                "restorable, ends {} ago",
                describe(now.since(period.to).max(PRECISION / 2))
            )
        } else {
            "restorable".to_owned()
        };
        rows.push((period.from, period.to, state));
    }
    rows.extend(gaps(&periods).map(|(from, to)| (from, to, format!("gap of {}", describe(to.since(from))))));
    rows.extend(damaged_times(catalog).map(|(from, to)| (from, to, "damaged".to_owned())));
    rows.sort();
    let row = |(from, to, state): (Time, Time, String)| {
        vec![
            catalog.database.clone(),
            from.to_string(),
            to.to_string(),
            state,
            catalog.cluster.to_string(),
        ]
    };
    rows.into_iter().map(row).collect()
}

fn catalog_json(catalog: &Catalog, paths: &Paths) -> Value {
    let periods = catalog.periods();
    let span = |(from, to): (Time, Time)| json!({"from": from.to_string(), "to": to.to_string()});
    let newest = catalog
        .newest()
        .filter(|found| found.is_intact())
        .map(|found| found.state());
    let end = newest.map(State::end).or(periods.last().map(|last| last.to));
    let restorable = periods.iter().filter(|period| !is_only_deletion(catalog, period));
    json!({
        "name": catalog.database,
        "path": paths.of_database.get(&catalog.database),
        "cluster_id": catalog.cluster.known().map(|cluster| cluster.to_string()),
        "age_seconds": end.map(|end| Time::now().since(end).as_secs_f64()),
        "deleted": newest.is_some_and(State::is_deletion),
        "restorable": restorable.map(|period| span((period.from, period.to))).collect::<Vec<_>>(),
        "gaps": gaps(&periods).map(span).collect::<Vec<_>>(),
        "histories": catalog.histories.iter().map(history_json).collect::<Vec<_>>(),
    })
}

fn history_json(history: &History) -> Value {
    let steps = history.steps(usize::MAX);
    json!({
        "id": history.id.name(),
        "files": steps.len(),
        "stored_bytes": steps.iter().fold(0, |sum: u64, step| sum.saturating_add(step.file_bytes)),
        "encrypted": steps.iter().any(|step| step.is_encrypted),
        "damage": history.damage,
    })
}

pub(super) fn verify(store: &dyn Store, named: &[String], identities: &Identities, as_json: bool) -> Result<i32> {
    let (mut entries, mut rows, mut damages) = (Vec::new(), Vec::new(), Vec::new());
    let (paths, named) = resolve(store, named, identities)?;
    for checked in verify::all(store, &named, identities, &bars("verify"))? {
        let Checked {
            database,
            history,
            files,
            is_decoded,
            damage,
        } = checked;
        let result = match (&damage, is_decoded) {
            (Some(_), _) => "failed",
            (None, true) => "ok",
            (None, false) => "files ok, not decrypted without --identity",
        };
        entries.push(json!({"database": database, "id": history.name(), "decoded": is_decoded, "damage": damage}));
        rows.push(vec![database, history.name(), files.to_string(), result.to_owned()]);
        damages.extend(damage);
    }
    if named.is_empty() && damages.is_empty() && !paths.live.is_empty() {
        let plan = folder::plan(store, identities, &[], None, None)?;
        for loss in &plan.losses {
            eprintln!("Warning: {}.", for_terminal(loss));
        }
        let substitutes = plan.choices.iter().filter(|choice| choice.target != choice.database);
        damages.extend(substitutes.map(|choice| format!("the store lacks the newest database of {}", choice.label())));
    }
    if as_json {
        report::json(&json!({"histories": entries}))?;
    } else {
        table_with_paths(&["database", "history", "files", "result"], rows, &paths)?;
    }
    Ok(report_damage(damages.iter().map(String::as_str)))
}
