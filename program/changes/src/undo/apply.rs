//! Carries out a plan inside the session's transaction.

use std::collections::BTreeMap;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_rows::{Change, Table, Value, schema_text};
use serde_json::Value as Json;

use super::former::{self, Former};
use super::list::List;
use super::plan::Plan;
use crate::references::{Columns, Reference, surplus};
use crate::render::sql::Edit;
use crate::states::live::{Live, Parameters, sendable};

const TAKEN_ADVICE: &str = ". What to do: first change the row that has taken a former value; \
                            `dqlitepy diff --live --json` shows the later writes";
const SCHEMA_COLUMNS: [&str; 6] = ["rowid", "name", "type", "tbl_name", "rootpage", "sql"];

/// Returns the records of the orphans that it has removed.
pub(super) fn apply(live: &Live<'_>, plan: &mut Plan, former: &Former) -> Result<Vec<Json>> {
    if live.pragma("foreign_keys")? != 0 {
        return Err(Failure::new(
            "cascades are on, probably because the leader has changed. What to do: try again",
        ));
    }
    // A scan of a child table keeps writers waiting. So it runs only if parent keys change, or if triggers may write elsewhere.
    let runs_triggers = plan.triggers.iter().any(|(_, is_active)| *is_active);
    let mut checks = Vec::new();
    for reference in &plan.references {
        checks.push(
            match changed_keys(reference, &plan.tables, &mut plan.ready)?.filter(|_| !runs_triggers) {
                Some([lost, gained]) => (reference.orphans_among(live, &lost)?, Some(gained)),
                None => (reference.orphans(live)?, None),
            },
        );
    }
    let mut suspended = live.collect(&SCHEMA_COLUMNS, "sqlite_schema WHERE type = 'trigger'", &[])?;
    suspended.retain(|row| {
        let name = row.get(1).and_then(schema_text::from_value);
        plan.triggers
            .iter()
            .any(|(trigger, is_active)| !is_active && Some(&trigger.name) == name.as_ref())
    });
    let columns = SCHEMA_COLUMNS.join(", ");
    edit_schema(
        live,
        &format!("DELETE FROM sqlite_schema WHERE ({columns}) IS"),
        &suspended,
    )?;
    change_rows(live, plan)?;
    edit_schema(
        live,
        &format!("INSERT INTO sqlite_schema ({columns}) VALUES"),
        &suspended,
    )?;
    let mut records = Vec::new();
    for (reference, (before, gained)) in plan.references.iter().zip(&checks) {
        let after = match gained {
            Some(keys) => reference.orphans_among(live, keys)?,
            None => reference.orphans(live)?,
        };
        let (added, removed) = (surplus(&after, before), surplus(before, &after));
        if !added.is_empty() {
            reference.refuse(live, &surplus(&added, &former.orphans(reference, &added)?))?;
        }
        if !removed.is_empty() {
            records.push(former::record(reference, &removed));
        }
    }
    Ok(records)
}

/// Returns the keys that children lose and gain by the changes. Returns None if the changes can also affect other children.
fn changed_keys(reference: &Reference, tables: &[Table], changes: &mut List) -> Result<Option<[Vec<Vec<Value>>; 2]>> {
    let (mut keys, mut affects_others) = ([Vec::new(), Vec::new()], false);
    changes.read(tables, |index, batch| {
        let table = &tables[index];
        // The changed rows lack virtual generated columns, so a key with such a column cannot be followed.
        affects_others |= [&reference.child, &reference.parent].iter().any(|side| {
            side.table.eq_ignore_ascii_case(&table.name) && side.names.iter().any(|name| table.column(name).is_none())
        });
        for change in &batch {
            let of =
                |side: &Columns| [&change.before, &change.after].map(|row| side.values(table, &row.as_ref()?.values));
            let (child, parent) = (of(&reference.child), of(&reference.parent));
            affects_others |= parent[0] != parent[1];
            if child[0] != child[1] && !affects_others {
                keys.iter_mut().zip(child).for_each(|(keys, key)| keys.extend(key));
            }
        }
        Ok(())
    })?;
    Ok((!affects_others).then_some(keys))
}

/// Runs a statement that ends with the values of a trigger's row in sqlite_schema, for each of `rows`.
///
/// SQL cannot disable a trigger, and other sessions never see the schema without it. DROP and CREATE would change the order in
/// which triggers fire, and could not carry bytes that are not UTF-8.
fn edit_schema(live: &Live<'_>, statement: &str, rows: &[Vec<Value>]) -> Result<()> {
    if rows.is_empty() {
        return Ok(());
    }
    let version = (live.pragma("schema_version")? as i32).wrapping_add(1);
    // dqlite 1.11 fails a PRAGMA that comes from the session's cache of statements, so each call has its own texts.
    let set = |setting: &str| live.session.execute_batch(&format!("PRAGMA /* {version} */ {setting}"));
    set("writable_schema = ON")?;
    for row in rows {
        let mut parameters = Parameters::default();
        let values: Vec<_> = row.iter().map(|value| parameters.add(value, live.encoding)).collect();
        if live
            .session
            .execute(&format!("{statement} ({})", values.join(", ")), &parameters.0)?
            != 1
        {
            return Err(Failure::new("the leader cannot suspend triggers"));
        }
    }
    set("writable_schema = RESET")?;
    Ok(set(&format!("schema_version = {version}"))?)
}

fn change_rows(live: &Live<'_>, plan: &mut Plan) -> Result<()> {
    let fires_triggers = |table: &Table| {
        plan.triggers
            .iter()
            .any(|(trigger, is_active)| *is_active && trigger.table.eq_ignore_ascii_case(&table.name))
    };
    // The statements for these tables lack OR ABORT, so only the number of rows shows whether one was replaced.
    let mut expected = Vec::new();
    for (table, counts) in plan.tables.iter().zip(&plan.ready.counts) {
        if fires_triggers(table) && table.replaces_on_conflict() {
            expected.push((
                table,
                (live.count(&table.name)? + counts.inserted).saturating_sub(counts.deleted),
            ));
        }
    }
    for pass in 0..2 {
        plan.ready.read(&plan.tables, |index, batch| {
            let table = &plan.tables[index];
            execute(live, table, fires_triggers(table), &batch, pass)
        })?;
    }
    for (table, rows) in expected {
        if live.count(&table.name)? != rows {
            return Err(Failure::new(format!(
                "a UNIQUE constraint of {} would replace a row{TAKEN_ADVICE}",
                table.name
            )));
        }
    }
    Ok(())
}

fn with_advice(error: dqlitepy::Error) -> Failure {
    // SQLITE_CONSTRAINT_PRIMARYKEY, _UNIQUE and _ROWID.
    let is_taken = matches!(error.sqlite_code(), Some(1555 | 2067 | 2579));
    let mut failure = Failure::from(error);
    if is_taken {
        failure.message += TAKEN_ADVICE;
    }
    failure
}

fn execute(live: &Live<'_>, table: &Table, fires_triggers: bool, batch: &[Change], pass: usize) -> Result<()> {
    let mut statements = BTreeMap::<String, Vec<_>>::new();
    for edit in batch
        .iter()
        .filter_map(|change| Edit::passes(table, change)[pass].take())
    {
        let mut parameters = Parameters::default();
        let sql = edit.sql(table, fires_triggers, &mut |value| parameters.add(value, live.encoding))?;
        statements.entry(sql).or_default().push(parameters.0);
    }
    for (sql, sets) in statements {
        let changed = live
            .session
            .execute_many(&sendable(&sql)?, &sets)
            .map_err(with_advice)?;
        if changed != sets.len() as u64 {
            return Err(Failure::new(format!(
                "statements for {} rows of {} have changed {changed}{TAKEN_ADVICE}",
                sets.len(),
                table.name
            )));
        }
    }
    Ok(())
}
