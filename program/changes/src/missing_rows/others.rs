//! Refuses a copy after which other tables would still show what the deletion has done to them.

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_rows::Kind;
use dqlitepy_rows::schema_text::readable;

use super::columns::Rename;
use super::table::{Row, Standing, Table};
use super::{Outcome, RowCopy, Survey, Tally};
use crate::dependents::{self, Dependents};
use crate::references::Reference;
use crate::triggers::{contains, fired_on, written_on};

/// A table that differs from the backup, and to which the triggers for INSERT write. Only the copy itself shows whether those
/// triggers repair it.
pub(super) struct Refilled {
    /// The name that the user knows; for an inner table, that of the virtual one.
    name: String,
    table: Table,
    lost: Vec<Row>,
}

impl RowCopy<'_> {
    /// Fails if tables that the user has not named have lost or changed rows together with the missing ones.
    pub(super) fn check_others(&self, surveys: &[Survey<'_>]) -> Result<Vec<Refilled>> {
        let is_left_out = |name: &str| !self.tables.iter().any(|it| it.name.eq_ignore_ascii_case(name));
        let mut dependents = Dependents::new(&self.present, &self.schema, is_left_out)?;
        let (mut returning, mut on_delete, mut on_insert) = (Vec::new(), Vec::new(), Vec::new());
        for Survey { tally, missing, .. } in surveys.iter().filter(|survey| !survey.missing.is_empty()) {
            let table = tally.table;
            for row in missing {
                dependents.note(&table.name, |columns| table.values(row, &columns.names));
            }
            returning.push(table.name.clone());
            on_delete.extend(written_on(&[&self.past.schema, &self.schema], &table.name, "DELETE"));
            on_insert.extend(written_on(&[&self.schema], &table.name, "INSERT"));
        }
        let (mut found, mut refilled) = (Vec::new(), Vec::new());
        for old in &self.past.schema.tables {
            let name = old.owner.as_ref().unwrap_or(&old.name);
            if !contains(&on_delete, name) || !is_left_out(name) {
                continue;
            }
            let is_refilled = contains(&on_insert, name);
            // Compare only a search table's content. Its other inner tables hold the index, whose bytes differ after a refill.
            if is_refilled && old.owner.is_some() && !old.name.eq_ignore_ascii_case(&format!("{name}_content")) {
                continue;
            }
            let Some(table) = self.other_table(&old.name, &[]) else {
                found.push(name.clone());
                continue;
            };
            let mut lost = Vec::new();
            table.compare(&self.past, &self.present, |standing, row| match standing {
                Standing::Present => {}
                Standing::KeyIsTaken => lost.push(row),
                Standing::Missing => {
                    dependents.note(name, |columns| table.values(&row, &columns.names));
                    lost.push(row);
                }
            })?;
            if lost.is_empty() {
                continue;
            }
            if !is_refilled {
                found.push(name.clone());
                continue;
            }
            let name = name.clone();
            refilled.push(Refilled { name, table, lost });
        }
        found.extend(dependents.find(&self.past)?);
        returning.extend(found.iter().cloned());
        let updated = self.updated_by_deletion(&returning)?;
        self.refuse(found, &updated)?;
        self.refuse_doubles(surveys, &updated)?;
        Ok(refilled)
    }

    /// Fails unless the triggers have brought the rows back. The caller must have inserted the missing rows.
    pub(super) fn require_refilled(&self, refilled: &[Refilled], outcome: &Outcome<'_>) -> Result<()> {
        let mut found = Vec::new();
        for Refilled { name, table, lost } in refilled {
            // Writers are waiting, so the whole table is read only if the keys do not find the rows.
            let mut arrivals = table.arrivals(&self.present, lost, None)?.unwrap_or_default();
            if lost
                .iter()
                .all(|row| matches!(table.standing(&mut arrivals, row), Standing::Present))
            {
                continue;
            }
            let is_incomplete = if self.schema.object(Kind::VirtualTable, name).is_some() {
                // A search index may number its rows anew, and rightly lacks the rows that are reported as not placed.
                let without_id = [Rename::dropping(&table.name, &table.columns[0])];
                let unplaced: usize = outcome.0.iter().map(|tally| tally.unplaced.len()).sum();
                let content = self.other_table(&table.name, &without_id);
                self.count_lost(content.as_ref().unwrap_or(table))? > unplaced
            } else {
                self.count_lost(table)? > 0
            };
            if is_incomplete {
                found.push(name.clone());
            }
        }
        let named: Vec<String> = self.tables.iter().map(|table| table.name.clone()).collect();
        match found.is_empty() {
            true => Ok(()),
            false => self.refuse(found, &self.updated_by_deletion(&named)?),
        }
    }

    /// Returns the named tables that triggers both empty and fill, each by its index and with the rows that it should have in the
    /// end. The caller must have the write lock.
    pub(super) fn filled_twice(&self, surveys: &[Survey<'_>]) -> Result<Vec<(usize, u64)>> {
        let is_written = |name: &str, event: &str| {
            let mut sources = surveys
                .iter()
                .filter(|it| !it.missing.is_empty() && it.tally.table.name != name);
            sources.any(|it| contains(&written_on(&[&self.schema], &it.tally.table.name, event), name))
        };
        let mut limits = Vec::new();
        for (index, Survey { tally, missing, .. }) in surveys.iter().enumerate() {
            let name = &tally.table.name;
            if !self.only_these_tables && is_written(name, "INSERT") && is_written(name, "DELETE") {
                limits.push((index, self.present.count(name)? + missing.len() as u64));
            }
        }
        Ok(limits)
    }

    /// Fails if triggers have added to the copied rows of those tables, or changed them.
    pub(super) fn require_filled_once(&self, limits: &[(usize, u64)], outcome: &Outcome<'_>) -> Result<()> {
        for (index, most) in limits {
            let Tally { table, unplaced, .. } = &outcome.0[*index];
            if self.present.count(&table.name)? > *most || self.count_lost(table)? > unplaced.len() {
                return Err(Failure::new(format!(
                    "triggers would add rows to {} that it did not have, or change the copied ones. What to do: use `dqlitepy \
                     undo`, which runs no such triggers, or accept that with --only-these-tables",
                    readable(&table.name)
                )));
            }
        }
        Ok(())
    }

    fn refuse(&self, found: Vec<String>, updated: &[String]) -> Result<()> {
        let is_virtual = |name: &&String| self.past.schema.object(Kind::VirtualTable, name).is_some();
        let note = found.iter().find(is_virtual).map(|name| {
            format!(
                ". The virtual table {} cannot be named; `dqlitepy restore --output FILE` reads its former content",
                readable(name)
            )
        });
        dependents::refuse(found, "--missing-rows", updated).map_err(|mut failure| {
            failure.message.extend(note);
            failure
        })
    }

    /// Returns None if the table is gone, or its columns are in doubt.
    fn other_table(&self, name: &str, renames: &[Rename]) -> Option<Table> {
        let states = [self.past.schema.table(name)?, self.schema.table(name)?];
        Table::of(states, &self.schema, name, renames).ok()
    }

    /// Counts the past rows that are gone or have other values.
    fn count_lost(&self, table: &Table) -> Result<usize> {
        let mut lost = 0;
        table.compare(&self.past, &self.present, |standing, _| {
            lost += usize::from(!matches!(standing, Standing::Present));
        })?;
        Ok(lost)
    }

    /// Returns the tables whose rows a deletion from `tables` may update, which no insertion can revert.
    fn updated_by_deletion(&self, tables: &[String]) -> Result<Vec<String>> {
        let parents: Vec<_> = tables.iter().filter_map(|name| self.schema.table(name)).collect();
        let mut references = Reference::load(&self.present, &self.schema, &parents)?;
        references.retain(|it| it.detaches && contains(tables, &it.parent.table));
        let mut updated: Vec<String> = references.into_iter().map(|it| it.child.table).collect();
        for schema in [&self.past.schema, &self.schema] {
            let fired = tables.iter().flat_map(|name| fired_on(schema, name, "DELETE"));
            updated.extend(fired.flat_map(|trigger| trigger.updated_tables));
        }
        Ok(updated)
    }

    /// In a table without a primary key, an updated row looks like a missing and a new one.
    fn refuse_doubles(&self, surveys: &[Survey<'_>], updated: &[String]) -> Result<()> {
        for Survey { tally, missing, .. } in surveys {
            let name = &tally.table.name;
            let is_at_risk = !tally.table.has_key() && !missing.is_empty() && contains(updated, name);
            if is_at_risk && self.present.count(name)? > tally.present {
                return Err(Failure::new(format!(
                    "a foreign key or a trigger updates rows of {} when these rows are deleted. It has no primary key, so those \
                     would come back as second rows. What to do: use `dqlitepy undo`, or accept that with --only-these-tables",
                    readable(name)
                )));
            }
        }
        Ok(())
    }
}
