//! Carries out a plan inside the session's transaction.

use std::collections::BTreeMap;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::output::quoted_identifier;
use dqlitepy_rows::{Change, Table};

use super::plan::Plan;
use crate::render::sql::Edit;
use crate::states::live::{Live, Parameters};

pub(super) fn apply(live: &Live<'_>, plan: &mut Plan) -> Result<()> {
    if live.pragma("foreign_keys")? != 0 {
        return Err(Failure::new(
            "cascades are on, probably because the leader has changed. What to do: try again",
        ));
    }
    let orphans = plan
        .references
        .iter()
        .map(|reference| reference.orphans(live))
        .collect::<Result<Vec<_>>>()?;
    // SQL cannot disable a trigger. Other sessions never see the schema without them.
    let drop_triggers = |active: bool| {
        let mut chosen = plan.triggers.iter().filter(|(_, is_active)| *is_active == active);
        chosen.try_for_each(|(trigger, _)| {
            live.session
                .execute_batch(&format!("DROP TRIGGER {}", quoted_identifier(&trigger.name)))
        })
    };
    drop_triggers(false)?;
    for pass in 0..2 {
        plan.ready.read(&plan.tables, |table, batch| {
            execute(live, &plan.tables[table], &batch, pass)
        })?;
    }
    if plan.triggers.iter().any(|(_, is_active)| !is_active) {
        // The order in which triggers fire follows from that of their creation, so all are created again.
        drop_triggers(true)?;
        for (trigger, _) in &plan.triggers {
            live.session.execute_batch(&trigger.sql)?;
        }
    }
    plan.references
        .iter()
        .zip(&orphans)
        .try_for_each(|(reference, before)| reference.refuse_new_orphans(live, before))
}

fn with_advice(error: dqlitepy::Error) -> Failure {
    // SQLITE_CONSTRAINT_PRIMARYKEY, _UNIQUE and _ROWID.
    let is_taken = matches!(error.sqlite_code(), Some(1555 | 2067 | 2579));
    let mut failure = Failure::from(error);
    if is_taken {
        failure.message += ". What to do: first change the row that has taken a former value; \
                            `dqlitepy diff --live --json` shows the later writes";
    }
    failure
}

fn execute(live: &Live<'_>, table: &Table, batch: &[Change], pass: usize) -> Result<()> {
    let mut statements = BTreeMap::<String, Vec<_>>::new();
    for edit in batch
        .iter()
        .filter_map(|change| Edit::passes(table, change)[pass].take())
    {
        let mut parameters = Parameters::default();
        let sql = edit.sql(table, &mut |value| parameters.add(value, live.encoding))?;
        statements.entry(sql).or_default().push(parameters.0);
    }
    for (sql, sets) in statements {
        let changed = live.session.execute_many(&sql, &sets).map_err(with_advice)?;
        if changed != sets.len() as u64 {
            return Err(Failure::new(format!(
                "statements for {} rows of {} have changed {changed}",
                sets.len(),
                table.name
            )));
        }
    }
    Ok(())
}
