//! Makes sure that each virtual table agrees with its sources after a script.
//!
//! Either the script copies the inner tables, or the triggers that maintain the virtual table keep running. Otherwise it is refused.

use std::collections::BTreeSet;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_rows::{Comparison, Kind, Matching, Object, TablePair};

use super::{added_columns, differs};
use crate::render::sql::Edit;
use crate::selection::Selection;
use crate::triggers::{Edited, Triggers, contains};

/// Returns the names of the old state's triggers that keep running.
pub(super) fn running_triggers(states: &Comparison<'_>, selection: &Selection) -> Result<Vec<String>> {
    let (old, new, pairs) = (&states.old.schema, &states.new.schema, states.tables());
    let both = [old, new].map(|schema| Triggers::new(schema, &[]));
    let dropped = old
        .all(Kind::VirtualTable)
        .filter(|index| !selection.covers(&index.name) && new.object(index.kind, &index.name).is_none());
    let mut maintained = Vec::new();
    for index in new.all(Kind::VirtualTable).chain(dropped) {
        let name = &index.name;
        let [before, after] = [old, new].map(|schema| schema.object(index.kind, name).map(|it| &it.sql));
        let (mut is_copied, mut is_left_out) = (false, false);
        for pair in pairs.iter().filter(|pair| index.owns(&pair.table.name) != Some(false)) {
            let flag = if selection.includes(pair) {
                &mut is_copied
            } else {
                &mut is_left_out
            };
            *flag = *flag || before != after || differs(states, pair)?;
        }
        if is_left_out && (is_copied || selection.tables.is_empty()) {
            return Err(stale(index, "it differs too", selection));
        }
        let sources: Vec<String> = both.iter().flat_map(|triggers| triggers.sources(index)).collect();
        let is_source = |pair: &&TablePair<'_>| pair.old.iter().chain(&pair.new).any(|it| contains(&sources, &it.name));
        for pair in pairs.iter().filter(is_source) {
            let (table, is_chosen) = (&pair.table.name, selection.includes(pair));
            if is_copied && !is_chosen && differs(states, pair)? {
                return Err(Failure::new(format!(
                    "the virtual table {name} would not agree with {table}, which differs too. What to do: add --table {table}"
                )));
            }
            if is_left_out && is_chosen {
                let writers = both.each_ref().map(|it| {
                    it.writers(index)
                        .map(|(object, _)| &object.sql)
                        .collect::<BTreeSet<_>>()
                });
                if before != after || writers[0] != writers[1] || added_columns(pair).is_none() {
                    let reason = format!("its definition, its triggers or the definition of {table} have changed");
                    return Err(stale(index, &reason, selection));
                }
                maintained.push(index);
            }
        }
    }
    if maintained.is_empty() {
        return Ok(Vec::new());
    }
    let edited = edited_tables(states, selection)?;
    let triggers = Triggers::new(old, &edited).maintaining(&maintained);
    for index in maintained {
        if let Some(reason) = triggers.why_stale(index, false) {
            return Err(stale(index, &reason, selection));
        }
    }
    let running = triggers.affected().into_iter().filter(|(_, is_active)| *is_active);
    Ok(running.map(|(trigger, _)| trigger.name).collect())
}

fn stale(index: &Object, reason: &str, selection: &Selection) -> Failure {
    let name = &index.name;
    let advice = match selection.tables.is_empty() {
        true => "say --inner-tables, or choose tables with --table".to_owned(),
        false if selection.covers(name) => "name each of its inner tables with --table".to_owned(),
        false => format!("add --table {name}"),
    };
    Failure::new(format!(
        "the script would leave the virtual table {name} stale: {reason}. What to do: {advice}"
    ))
}

fn edited_tables<'a>(states: &'a Comparison<'_>, selection: &Selection) -> Result<Vec<Edited<'a>>> {
    let mut edited = Vec::new();
    for pair in selection.pairs(states) {
        let mut keywords = BTreeSet::new();
        states.changes(&pair, Matching::Rowid, |change| {
            keywords.extend(Edit::passes(pair.table, &change).iter().flatten().map(Edit::keyword));
            Ok::<_, Failure>(())
        })?;
        if !keywords.is_empty() || added_columns(&pair).is_none() {
            edited.push((pair.table, keywords));
        }
    }
    Ok(edited)
}
