//! Writes the script that turns the old state into the new one.
//!
//! The difference already contains the effects of triggers and cascades, so the script runs without both.

use std::io::{BufRead, BufReader, BufWriter, Seek, Write};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::output::quoted_identifier;
use dqlitepy_rows::{Comparison, Encoding, Keyless, Kind, Object, TablePair, Value};

use super::Lines;
use super::sql::{Edit, literal};
use crate::selection::{Counts, Selection};

struct Script<'a> {
    states: &'a Comparison<'a>,
    out: Lines<'a>,
    /// The triggers that were dropped, and the tables and views that have lost all their indexes and triggers.
    dropped_triggers: Vec<&'a str>,
    rebuilt: Vec<&'a str>,
}

pub(crate) fn write(states: &Comparison<'_>, selection: &Selection, out: Lines<'_>) -> Result<()> {
    refuse_stale_virtual_tables(states, selection)?;
    let mut script = Script {
        states,
        out,
        dropped_triggers: Vec::new(),
        rebuilt: Vec::new(),
    };
    let (objects, mut pairs) = (selection.objects(states), selection.pairs(states));
    (script.out)("PRAGMA foreign_keys = OFF;\nBEGIN;")?;
    for old in objects.iter().filter_map(|(_, [old, _])| *old) {
        script.drop(old.kind, &old.name)?;
    }
    for pair in pairs
        .iter()
        .filter(|pair| !pair.table.is_inner() && added_columns(pair).is_none())
    {
        pair.old
            .iter()
            .try_for_each(|old| script.drop(Kind::Table, &old.name))?;
    }
    let created: Vec<&Object> = objects.iter().filter_map(|(_, [_, new])| *new).collect();
    // Insertions into other tables change sqlite_sequence, and a search index may need its content table.
    pairs.sort_by_key(|pair| pair.table.name.starts_with("sqlite_"));
    let (inner, ordinary): (Vec<_>, Vec<_>) = pairs
        .iter()
        .filter(|pair| pair.new.is_some())
        .partition(|pair| pair.table.is_inner());
    ordinary.into_iter().try_for_each(|pair| script.table(pair))?;
    for object in created.iter().filter(|object| object.kind == Kind::VirtualTable) {
        (script.out)(&format!("{};", object.sql))?;
    }
    inner.into_iter().try_for_each(|pair| script.inner_table(pair))?;
    for object in states
        .new
        .schema
        .objects
        .iter()
        .filter(|object| !matches!(object.kind, Kind::Table | Kind::VirtualTable))
    {
        let is_new = created
            .iter()
            .any(|new| (new.kind, &new.name) == (object.kind, &object.name));
        let was_dropped = object.kind == Kind::Trigger && script.dropped_triggers.contains(&object.name.as_str());
        if is_new || was_dropped || script.is_rebuilt(&object.table) {
            (script.out)(&format!("{};", object.sql))?;
        }
    }
    for (name, _, value) in selection.pragmas(states) {
        (script.out)(&format!("PRAGMA {name} = {value};"))?;
    }
    (script.out)("COMMIT;\nPRAGMA foreign_keys = ON;")
}

fn refuse_stale_virtual_tables(states: &Comparison<'_>, selection: &Selection) -> Result<()> {
    for pair in states
        .tables()
        .iter()
        .filter(|pair| selection.tables.is_empty() && !selection.includes(pair))
    {
        if let Some(owner) = pair.new.and_then(|table| table.owner.as_ref())
            && Counts::of(states, pair)?.total() > 0
        {
            return Err(Failure::new(format!(
                "the virtual table {owner} differs too, and the script would leave it stale. What to do: say --inner-tables, \
                 or choose tables with --table"
            )));
        }
    }
    Ok(())
}

/// Returns None if the table has to be dropped, created, or both.
fn added_columns<'a>(pair: &TablePair<'a>) -> Option<&'a [String]> {
    pair.new?.columns_added_to(pair.old?)
}

/// Writes a literal from which SQLite computes exactly this value. It may round decimal digits wrongly.
fn exact_literal(value: &Value, encoding: Encoding) -> String {
    let text = literal(value, encoding);
    match *value {
        Value::Real(mut real) if real.is_finite() && (text.len() > 12 || text.contains('e')) => {
            // Scaling by a power of two is exact, and avoids the exponents at which even 19 digits do not suffice.
            const FACTOR: u64 = 1 << 62;
            let mut scaling = String::new();
            while !(1e-9..1e18).contains(&real.abs()) {
                let (sign, scaled) = if real.abs() < 1.0 {
                    ('/', real * FACTOR as f64)
                } else {
                    ('*', real / FACTOR as f64)
                };
                scaling += &format!(" {sign} {FACTOR}");
                real = scaled;
            }
            format!("{real:.18e}{scaling}")
        }
        Value::Real(real) if text.rsplit('.').next().is_some_and(|fraction| fraction.len() > 4) && real.is_finite() => {
            format!("{real:.18e}")
        }
        _ => text,
    }
}

impl<'a> Script<'a> {
    fn is_rebuilt(&self, table: &str) -> bool {
        self.rebuilt.iter().any(|name| name.eq_ignore_ascii_case(table))
    }

    fn drop(&mut self, kind: Kind, name: &'a str) -> Result<()> {
        match kind {
            Kind::Trigger => self.dropped_triggers.push(name),
            Kind::Index => {}
            _ => self.rebuilt.push(name),
        }
        let keyword = kind.name().trim_start_matches("virtual ").to_ascii_uppercase();
        (self.out)(&format!("DROP {keyword} IF EXISTS {};", quoted_identifier(name)))
    }

    fn table(&mut self, pair: &TablePair<'_>) -> Result<()> {
        let Some(added) = added_columns(pair) else {
            (self.out)(&format!("{};", pair.table.sql))?;
            return self.rows(&TablePair::created(pair.table));
        };
        for definition in added {
            (self.out)(&format!(
                "ALTER TABLE {} ADD COLUMN {definition};",
                quoted_identifier(&pair.table.name)
            ))?;
        }
        self.rows(pair)
    }

    /// Only SQLite creates inner tables, and it may fill them.
    fn inner_table(&mut self, pair: &TablePair<'_>) -> Result<()> {
        let (name, owner) = (&pair.table.name, &pair.table.owner);
        if !pair.is_redefined() && owner.as_ref().is_some_and(|owner| !self.is_rebuilt(owner)) {
            return self.rows(pair);
        }
        if name.starts_with("sqlite_stat") && pair.old.is_none() {
            (self.out)("ANALYZE sqlite_schema;")?;
        }
        (self.out)(&format!("DELETE FROM {};", quoted_identifier(name)))?;
        self.rows(&TablePair::created(pair.table))
    }

    fn rows(&mut self, pair: &TablePair<'_>) -> Result<()> {
        let (states, table) = (self.states, pair.table);
        let failed = |error| Failure::new(format!("a temporary file: {error}"));
        let mut second_pass = BufWriter::new((states.scratch)().map_err(failed)?);
        let mut triggers = states
            .old
            .schema
            .all(Kind::Trigger)
            .filter(|trigger| trigger.table.eq_ignore_ascii_case(&table.name));
        states.changes(pair, Keyless::ByRowid, |change| {
            triggers.try_for_each(|trigger| self.drop(Kind::Trigger, &trigger.name))?;
            let sql = |edit: Edit<'_>| edit.sql(table, &mut |value| exact_literal(value, states.old.schema.encoding));
            let [first, second] = Edit::passes(table, &change);
            first.into_iter().try_for_each(|edit| (self.out)(&(sql(edit)? + ";")))?;
            second
                .into_iter()
                .try_for_each(|edit| writeln!(second_pass, "{};", sql(edit)?).map_err(failed))
        })?;
        second_pass.rewind().map_err(failed)?;
        let mut lines = BufReader::new(second_pass.get_mut()).split(b'\n');
        lines.try_for_each(|line| (self.out)(&String::from_utf8_lossy(&line.map_err(failed)?)))
    }
}
