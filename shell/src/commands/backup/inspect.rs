//! `dqlitepy backup --list` and `--verify`: what a store can restore.

use serde_json::{Value, json};

use super::catalog::{Catalog, PRECISION, Period};
use super::clock::{Time, describe};
use super::codec::Identities;
use super::history::{History, State};
use super::owners::Owners;
use super::rebuild::Chain;
use super::roster::{self, Entry};
use super::store::Store;
use crate::failure::{Failure, Result};
use crate::output::for_terminal;
use crate::report;
use crate::terminal::{Bar, Unit};

pub(super) fn list(store: &dyn Store, named: &[String], as_json: bool) -> Result<i32> {
    let owners = Owners::load(store)?;
    let successions = owners.successions();
    let catalogs = Catalog::load_all(store, named, &successions)?;
    let clusters = roster::entries(store, &owners);
    if as_json {
        report::json(&json!({
            "databases": catalogs.iter().map(catalog_json).collect::<Vec<_>>(),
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
        report::table(&["database", "from", "to", "state", "cluster"][..columns], &rows)?;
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

/// Returns the gaps between periods. The time after a deletion does not count as a gap.
pub(super) fn gaps(periods: &[Period]) -> impl Iterator<Item = (Time, Time)> {
    let pairs = periods.iter().zip(periods.iter().skip(1));
    pairs
        .filter(|(before, _)| !before.ends_with_deletion)
        .map(|(before, after)| (before.to, after.from))
}

/// Whether a period is only the record of a deletion that happened in the gap before it.
pub(super) fn is_only_deletion(catalog: &Catalog, period: &Period) -> bool {
    let mut states = catalog.histories.iter().flat_map(History::restorable);
    period.ends_with_deletion
        && !states.any(|state| !state.is_deletion() && (period.from..=period.to).contains(&state.time))
}

/// Returns, for each damaged history, the times of the states that it cannot restore.
pub(super) fn damaged_times(catalog: &Catalog) -> impl Iterator<Item = (Time, Time)> {
    let span = |history: &History| Some((history.states.get(history.intact)?.time, history.states.last()?.end()));
    catalog.histories.iter().filter_map(span)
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

fn catalog_json(catalog: &Catalog) -> Value {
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
    let catalogs = Catalog::load_all(store, named, &Owners::load(store)?.successions())?;
    if catalogs.is_empty() {
        return Err(Failure::new(format!("there is no backup in {}", store.name())));
    }
    let (mut entries, mut rows, mut damages) = (Vec::new(), Vec::new(), Vec::new());
    for Catalog {
        database, histories, ..
    } in &catalogs
    {
        for history in histories {
            let steps = history.steps(usize::MAX);
            let chain = Chain {
                store,
                database,
                history: history.id,
                steps: &steps,
            };
            let bar = Bar::new(&format!("verify {}", for_terminal(database)), Unit::Bytes);
            let verify = || {
                chain
                    .verify(identities, &mut |done, total| bar.update(done, total))
                    .err()
            };
            let damage = history
                .damage
                .clone()
                .or_else(|| verify().map(|failure| failure.message));
            // Retention may have deleted the history since it was listed.
            if damage.is_some() && History::load(store, database, history.id).is_ok_and(|now| now.states.is_empty()) {
                continue;
            }
            let is_decoded = !(chain.is_encrypted() && identities.is_empty());
            let result = match (&damage, is_decoded) {
                (Some(_), _) => "failed",
                (None, true) => "ok",
                (None, false) => "files ok, not decrypted without --identity",
            };
            rows.push(vec![
                database.clone(),
                history.id.name(),
                steps.len().to_string(),
                result.to_owned(),
            ]);
            entries
                .push(json!({"database": database, "id": history.id.name(), "decoded": is_decoded, "damage": damage}));
            damages.extend(damage);
        }
    }
    if as_json {
        report::json(&json!({"histories": entries}))?;
    } else {
        report::table(&["database", "history", "files", "result"], &rows)?;
    }
    Ok(report_damage(damages.iter().map(String::as_str)))
}
