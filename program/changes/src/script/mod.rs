//! Writes the script that turns the old state into the new one, including rowids, counters and the order of triggers.
//!
//! The difference already contains the effects of triggers and cascades, so the script runs without both. `virtual_tables`
//! decides the exceptions. The script checks whatever it overwrites or drops, so that it destroys no later change.

mod checks;
mod output;
mod virtual_tables;

use std::io::{BufRead, BufReader, BufWriter, Seek, Write};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::warn;
use dqlitepy_common::sql::quoted_identifier;
use dqlitepy_rows::{Comparison, Database, Kind, Matching, Object, Schema, Table, TablePair, Value, schema_text};

use crate::render::sql::{Edit, exact_literal};
use crate::selection::Selection;
use crate::states::file::scratch_failed;
use crate::triggers::contains;
use output::Output;
pub(crate) use output::transaction;

const COUNTERS: &str = "sqlite_sequence";
/// The only table of ANALYZE that every build of SQLite has.
const STATISTICS: &str = "sqlite_stat1";

struct Script<'a, 'o> {
    states: &'a Comparison<'a>,
    selection: &'a Selection,
    out: &'a mut Output<'o>,
    running_triggers: Vec<String>,
    dropped_triggers: Vec<String>,
    /// The tables, views and indexes that were dropped or created. Such a table has no indexes and triggers.
    rebuilt: Vec<String>,
    /// The tables in which rows were changed.
    edited: Vec<String>,
}

pub(crate) fn write(states: &Comparison<'_>, selection: &Selection, out: &mut Output<'_>) -> Result<()> {
    let mut script = Script {
        states,
        selection,
        out,
        running_triggers: virtual_tables::running_triggers(states, selection)?,
        dropped_triggers: Vec::new(),
        rebuilt: Vec::new(),
        edited: Vec::new(),
    };
    if states.old.schema.encoding != states.new.schema.encoding && !states.new.schema.tables.is_empty() {
        warn("Warning: the script does not change the text encoding, which differs. Texts may sort differently.");
    }
    let objects = selection.objects(states);
    let (inner, ordinary): (Vec<_>, Vec<_>) = selection
        .pairs(states)
        .into_iter()
        .partition(|pair| pair.table.is_inner());
    let replaced = ordinary.iter().filter(|pair| added_columns(pair).is_none());
    let tables = replaced.filter_map(|pair| states.old.schema.object(Kind::Table, &pair.old?.name));
    let dropped: Vec<&Object> = objects.iter().filter_map(|(_, [old, _])| *old).chain(tables).collect();
    for old in &dropped {
        checks::before_drop(script.out, &states.old, old)?;
    }
    for old in dropped {
        script.drop(old.kind, &old.name)?;
    }
    for pair in ordinary.iter().filter(|pair| pair.new.is_some()) {
        script.table(pair)?;
    }
    let created: Vec<&Object> = objects.iter().filter_map(|(_, [_, new])| *new).collect();
    // A search index may need the table or view that it indexes.
    for kind in [Kind::Index, Kind::View, Kind::VirtualTable] {
        for object in states.new.schema.all(kind) {
            let is_new = created.iter().any(|new| new.kind == kind && new.name == object.name);
            if is_new || contains(&script.rebuilt, &object.table) {
                script.create(kind, &object.name, &object.table, &object.sql)?;
            }
        }
    }
    for pair in &inner {
        match pair.new.and_then(|table| table.owner.as_ref()) {
            Some(owner) if pair.is_redefined() || contains(&script.rebuilt, owner) => script.refill(pair.table)?,
            Some(_) => script.rows(pair)?,
            None => {}
        }
    }
    script.triggers()?;
    for pair in states.tables() {
        match &*pair.table.name {
            COUNTERS => script.counters(&pair)?,
            name if name.starts_with("sqlite_stat") => script.statistics(&pair)?,
            _ => {}
        }
    }
    for (name, old, value) in selection.pragmas(states) {
        script.out.check(&format!("(SELECT * FROM pragma_{name}) = {old}"))?;
        script.out.statement(&format!("PRAGMA {name} = {value}"))?;
    }
    Ok(())
}

/// Returns None if the table has to be dropped, created, or both. Only a CREATE statement can keep CR LF.
fn added_columns<'a>(pair: &TablePair<'a>) -> Option<&'a [String]> {
    let added = pair.new?.columns_added_to(pair.old?)?;
    (!added.iter().any(|sql| sql.contains("\r\n"))).then_some(added)
}

/// Whether a row or a rowid differs.
fn differs(states: &Comparison<'_>, pair: &TablePair<'_>) -> Result<bool> {
    let mut differs = false;
    states.changes(pair, Matching::Rowid, |_| {
        differs = true;
        Ok::<_, Failure>(())
    })?;
    Ok(differs)
}

fn triggers_of<'a>(schema: &'a Schema, table: &str) -> Vec<&'a Object> {
    schema
        .all(Kind::Trigger)
        .filter(|trigger| trigger.table.eq_ignore_ascii_case(table))
        .collect()
}

/// Returns the counter of AUTOINCREMENT. A table has none before its first row.
fn counter(state: &Database<'_>, table: &Value) -> Result<Option<Value>> {
    for row in state
        .schema
        .table(COUNTERS)
        .into_iter()
        .flat_map(|counters| state.rows(counters))
    {
        if let [name, value] = &row?.values[..]
            && name == table
        {
            return Ok(Some(value.clone()));
        }
    }
    Ok(None)
}

impl Script<'_, '_> {
    fn drop(&mut self, kind: Kind, name: &str) -> Result<()> {
        match kind {
            Kind::Trigger if contains(&self.dropped_triggers, name) => return Ok(()),
            Kind::Trigger => self.dropped_triggers.push(name.to_owned()),
            _ => self.rebuilt.push(name.to_owned()),
        }
        let keyword = kind.name().trim_start_matches("virtual ").to_ascii_uppercase();
        self.out
            .statement(&format!("DROP {keyword} IF EXISTS {}", quoted_identifier(name)))
    }

    /// Drops a trigger that the script creates again later.
    fn suspend(&mut self, trigger: &Object) -> Result<()> {
        if !contains(&self.dropped_triggers, &trigger.name) && !contains(&self.rebuilt, &trigger.table) {
            checks::before_drop(self.out, &self.states.old, trigger)?;
        }
        self.drop(Kind::Trigger, &trigger.name)
    }

    /// Refuses an invalid text that SQLite would alter when it converts it to the old state's encoding.
    fn check_conversion(&self, name: &str, is_invalid: impl FnOnce() -> bool) -> Result<()> {
        if self.states.old.schema.encoding == self.states.new.schema.encoding || !is_invalid() {
            return Ok(());
        }
        Err(Failure::new(format!(
            "{} has an invalid text, which cannot be converted to the other encoding. \
             What to do: choose other tables with --table",
            schema_text::readable(name)
        )))
    }

    fn check_definition(&self, name: &str, sql: &str) -> Result<()> {
        self.check_conversion(name, || str::from_utf8(&schema_text::to_bytes(sql)).is_err())
    }

    /// CREATE fails if the name is taken, or if later rows violate a unique index. Not every reader stops at an error.
    fn create(&mut self, kind: Kind, name: &str, table: &str, sql: &str) -> Result<()> {
        self.check_definition(name, sql)?;
        let exists = checks::has_object(kind, name, self.states.old.schema.encoding);
        self.out.check(&format!("NOT {exists}"))?;
        self.out.create(name, table, sql)?;
        self.out.check(&exists)
    }

    fn table(&mut self, pair: &TablePair<'_>) -> Result<()> {
        let Table { name, sql, .. } = pair.table;
        let Some(added) = added_columns(pair) else {
            self.create(Kind::Table, name, name, sql)?;
            self.rebuilt.push(name.clone());
            return self.rows(&TablePair::created(pair.table));
        };
        self.check_definition(name, sql)?;
        let encoding = self.states.old.schema.encoding;
        for (missing, definition) in (0..added.len()).rev().zip(added) {
            self.out
                .check(&checks::has_columns(pair.table, missing + 1, encoding))?;
            self.out.statement(&format!(
                "ALTER TABLE {} ADD COLUMN {definition}",
                quoted_identifier(name)
            ))?;
            self.out.check(&checks::has_columns(pair.table, missing, encoding))?;
        }
        self.rows(pair)
    }

    /// Replaces all rows of an inner table, to which SQLite may have written during the script.
    fn refill(&mut self, table: &Table) -> Result<()> {
        self.out
            .statement(&format!("DELETE FROM {}", quoted_identifier(&table.name)))?;
        self.rows(&TablePair::created(table))
    }

    /// The order in which a table's triggers fire follows from that of their creation, so all or none are created again.
    fn triggers(&mut self) -> Result<()> {
        let (states, mut renewed) = (self.states, Vec::new());
        for Object { table, .. } in states.new.schema.all(Kind::Trigger) {
            let [old, new] = [&states.old.schema, &states.new.schema].map(|schema| triggers_of(schema, table));
            let kept = old.iter().filter(|it| !contains(&self.dropped_triggers, &it.name));
            let is_equal = kept.map(|it| &it.sql).eq(new.iter().map(|it| &it.sql));
            let is_chosen = self.selection.covers(table) || contains(&self.edited, table);
            if contains(&self.rebuilt, table) || (is_chosen && !is_equal) {
                old.iter().try_for_each(|trigger| self.suspend(trigger))?;
                renewed.push(table.clone());
            }
        }
        let mut missing = states
            .new
            .schema
            .all(Kind::Trigger)
            .filter(|it| contains(&renewed, &it.table));
        missing.try_for_each(|it| self.create(it.kind, &it.name, &it.table, &it.sql))
    }

    /// Also sets counters that are equal in both states, if the script's own statements may have changed them.
    fn counters(&mut self, pair: &TablePair<'_>) -> Result<()> {
        let states = self.states;
        let literal = |value: &Value| exact_literal(value, states.old.schema.encoding);
        for table in states
            .new
            .schema
            .tables
            .iter()
            .filter(|table| table.has_autoincrement())
        {
            let name = schema_text::to_value(&table.name);
            let (old, new) = (counter(&states.old, &name)?, counter(&states.new, &name)?);
            let is_chosen = self.selection.covers(&table.name) || self.selection.includes(pair);
            let is_touched = contains(&self.edited, &table.name) || contains(&self.rebuilt, &table.name);
            if (is_chosen && old != new) || is_touched {
                if !is_touched && let Some(former) = states.old.schema.table(&table.name) {
                    checks::old_counter(self.out, &states.old, former)?;
                }
                let name = literal(&name);
                self.out
                    .statement(&format!("DELETE FROM {COUNTERS} WHERE name = {name}"))?;
                if let Some(value) = new {
                    self.out
                        .statement(&format!("INSERT INTO {COUNTERS} VALUES ({name}, {})", literal(&value)))?;
                }
            }
        }
        Ok(())
    }

    /// Statistics choose a query's index, and so the order of its rows. Dropping a table or an index deletes theirs.
    fn statistics(&mut self, pair: &TablePair<'_>) -> Result<()> {
        let name = &pair.table.name;
        let is_chosen = self.selection.includes(pair) || (name == STATISTICS && self.selection.covers(name));
        if !is_chosen || (self.rebuilt.is_empty() && !pair.is_redefined() && !differs(self.states, pair)?) {
            return Ok(());
        }
        if pair.new.is_none() {
            return self.drop(Kind::Table, name);
        }
        if pair.old.is_none() {
            self.out.statement("ANALYZE sqlite_schema")?;
        }
        self.refill(pair.table)
    }

    fn rows(&mut self, pair: &TablePair<'_>) -> Result<()> {
        let (states, table, mut is_first) = (self.states, pair.table, true);
        // A NUL ends each statement in this file, because names may contain line ends.
        let mut second_pass = BufWriter::new((states.scratch)().map_err(scratch_failed)?);
        let (running, suspended): (Vec<_>, Vec<_>) = triggers_of(&states.old.schema, &table.name)
            .into_iter()
            .partition(|trigger| contains(&self.running_triggers, &trigger.name));
        let encoding = states.old.schema.encoding;
        let sql = |edit: Edit<'_>| -> Result<String> {
            let sql = edit.sql(table, !running.is_empty(), &mut |value| exact_literal(value, encoding))?;
            Ok(match edit {
                Edit::Delete(before) | Edit::Update(before, _) => sql + &checks::and_values(table, before, encoding),
                Edit::Insert(_) => sql,
            })
        };
        states.changes(pair, Matching::Rowid, |change| {
            let mut values = change.after.iter().flat_map(|row| &row.values);
            self.check_conversion(&table.name, || {
                values.any(|value| matches!(value, Value::InvalidText(_)))
            })?;
            if std::mem::take(&mut is_first) {
                self.edited.push(table.name.clone());
                match pair.old {
                    // Without OR ABORT, an INSERT would silently replace a later row.
                    Some(old) if !running.is_empty() && table.replaces_on_conflict() => {
                        checks::all_rows(self.out, &states.old, old)?;
                    }
                    Some(old) => checks::old_counter(self.out, &states.old, old)?,
                    None => {}
                }
                suspended.iter().try_for_each(|trigger| self.suspend(trigger))?;
                if pair.old.is_some() {
                    let kept = running.iter().filter(|it| !contains(&self.dropped_triggers, &it.name));
                    checks::before_edits(self.out, &states.old, table, &Vec::from_iter(kept.copied()))?;
                }
            }
            let [first, second] = Edit::passes(table, &change);
            first.into_iter().try_for_each(|edit| self.out.edit(&sql(edit)?))?;
            second
                .into_iter()
                .try_for_each(|edit| write!(second_pass, "{}\0", sql(edit)?).map_err(scratch_failed))
        })?;
        second_pass.rewind().map_err(scratch_failed)?;
        let mut statements = BufReader::new(second_pass.get_mut()).split(0);
        statements.try_for_each(|sql| self.out.edit(&String::from_utf8_lossy(&sql.map_err(scratch_failed)?)))
    }
}
