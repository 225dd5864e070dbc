//! Finds the tables whose rows were lost together with the rows that a command brings back.
//!
//! The action of a foreign key does not matter, because programs such as Django delete the children themselves.

use std::collections::{HashMap, HashSet};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::quoted_identifier;
use dqlitepy_rows::schema_text::readable;
use dqlitepy_rows::{Database, Schema, Table, TablePair, Value};

use crate::references::{Columns, Reference};
use crate::states::live::Live;
use crate::triggers::contains;

type Key = Vec<Value>;

pub(crate) struct Dependents<'a> {
    live: &'a Live<'a>,
    /// The present schema, whose names all arguments and results use.
    schema: &'a Schema,
    references: Vec<Reference>,
    /// For each reference, the keys of the parents that return.
    returning: Vec<HashSet<Key>>,
}

impl<'a> Dependents<'a> {
    /// Only the tables for which `is_left_out` holds can be found.
    pub(crate) fn new(live: &'a Live<'a>, schema: &'a Schema, is_left_out: impl Fn(&str) -> bool) -> Result<Self> {
        let tables: Vec<&Table> = schema.tables.iter().filter(|it| is_left_out(&it.name)).collect();
        let mut references = Reference::load(live, schema, &tables)?;
        references.retain(|reference| is_left_out(&reference.child.table));
        Ok(Self {
            live,
            schema,
            returning: vec![HashSet::new(); references.len()],
            references,
        })
    }

    /// Notes that a row returns to `table`. `key_of` gives its values in some columns.
    pub(crate) fn note(&mut self, table: &str, key_of: impl Fn(&Columns) -> Option<Key>) {
        for (Reference { parent, .. }, keys) in self.references.iter().zip(&mut self.returning) {
            if parent.table.eq_ignore_ascii_case(table) {
                keys.extend(key_of(parent).and_then(|key| comparable(self.schema, parent, key)));
            }
        }
    }

    /// Returns the tables in which a row that referred to a returning parent in `past` is gone or has changed. The children of such
    /// rows count too.
    pub(crate) fn find(mut self, past: &Database<'_>) -> Result<Vec<String>> {
        let (pairs, mut found) = (TablePair::all(&past.schema, self.schema), Vec::new());
        // Each round uses up the keys of one reference, and a table adds keys only when it is found.
        while let Some(number) = self.returning.iter().position(|keys| !keys.is_empty()) {
            let keys = std::mem::take(&mut self.returning[number]);
            let reference = &self.references[number];
            let name = reference.child.table.clone();
            let Some(child) = Past::of(&pairs, past, &name).filter(|_| !contains(&found, &name)) else {
                continue;
            };
            if reference.child.names.iter().any(|name| child.column(name).is_none()) {
                // The backup lacks a column that was added since, or is computed. So any lost row may have been a child.
                if past.rows(child.table).count() as u64 > self.live.count(&name)? {
                    found.push(name);
                }
                continue;
            }
            let lost = self.lost_children(reference, &keys, past, &child)?;
            if lost.is_empty() {
                continue;
            }
            for row in lost {
                self.note(&name, |columns| child.values(columns, &row));
            }
            found.push(name);
        }
        Ok(found)
    }

    /// Returns the past rows that referred to these keys, and are gone or different now. It compares whole rows, because a new
    /// child of a replaced parent can get the primary key of a lost one.
    fn lost_children(
        &self,
        reference: &Reference,
        keys: &HashSet<Key>,
        past: &Database<'_>,
        child: &Past<'_>,
    ) -> Result<Vec<Vec<Value>>> {
        let table = &reference.child.table;
        let present = self.schema.table(table).into_iter().flat_map(|it| &it.columns);
        let shared = present.filter_map(|it| Some((quoted_identifier(&it.name), child.column(&it.name)?)));
        let (terms, origins): (Vec<String>, Vec<usize>) = shared.unzip();
        let mut lost = HashMap::<Vec<Value>, Vec<Vec<Value>>>::new();
        for row in past.rows(child.table) {
            let row = row?.values;
            if self
                .parent_key(reference, child, &row)
                .is_some_and(|key| keys.contains(&key))
            {
                let values = origins.iter().map(|at| row[*at].clone()).collect();
                lost.entry(values).or_default().push(row);
            }
        }
        if !lost.is_empty() {
            self.live.select(&terms, &quoted_identifier(table), &[], |values| {
                if let Some(equal) = lost.get_mut(&values) {
                    equal.pop();
                }
            })?;
        }
        Ok(lost.into_values().flatten().collect())
    }

    fn parent_key(&self, reference: &Reference, child: &Past<'_>, row: &[Value]) -> Option<Key> {
        comparable(self.schema, &reference.parent, child.values(&reference.child, row)?)
    }
}

/// Converts a key to the form in which the parent's columns compare it. Returns None for a key with NULL, which refers to nothing.
fn comparable(schema: &Schema, parent: &Columns, key: Key) -> Option<Key> {
    let table = schema.table(&parent.table)?;
    let convert = |(name, value): (&String, Value)| {
        let column = table.column(name).map(|index| &table.columns[index]);
        (value != Value::Null).then(|| column.and_then(|it| it.comparable(value.clone())).unwrap_or(value))
    };
    parent.names.iter().zip(key).map(convert).collect()
}

/// A table of the past state, whose rows are read by the present names of its columns.
struct Past<'a> {
    table: &'a Table,
    /// Knows of renames, unless the primary key has changed.
    pair: Option<&'a TablePair<'a>>,
}

impl<'a> Past<'a> {
    fn of(pairs: &'a [TablePair<'a>], past: &'a Database<'_>, name: &str) -> Option<Self> {
        let is_named = |pair: &&TablePair<'_>| pair.new.is_some_and(|new| new.name.eq_ignore_ascii_case(name));
        let pair = pairs.iter().find(is_named).filter(|pair| pair.old.is_some());
        let table = pair.and_then(|pair| pair.old).or_else(|| past.schema.table(name))?;
        Some(Self { table, pair })
    }

    fn column(&self, name: &str) -> Option<usize> {
        match self.pair {
            Some(pair) => pair.origins[pair.table.column(name)?],
            None => self.table.column(name),
        }
    }

    fn values(&self, columns: &Columns, row: &[Value]) -> Option<Key> {
        let value = |name: &String| row.get(self.column(name)?).cloned();
        columns.names.iter().map(value).collect()
    }
}

/// Fails unless `tables`, the result of `find`, is empty. `option` is the command's option that names a table, and does not help
/// for the tables in `updated`.
pub(crate) fn refuse(mut tables: Vec<String>, option: &str, updated: &[String]) -> Result<()> {
    tables.sort();
    tables.dedup();
    if tables.is_empty() {
        return Ok(());
    }
    let all = readable(&tables.join(", "));
    tables.retain(|name| contains(updated, name));
    let advice = match tables.is_empty() {
        true => format!("name each of those tables with {option} too"),
        false => format!(
            "use `dqlitepy undo`, which also reverts the updates in {}",
            readable(&tables.join(", "))
        ),
    };
    Err(Failure::new(format!(
        "rows of other tables were deleted or changed together with these rows, and would stay so: {all}. What to do: {advice}, \
         or accept that with --only-these-tables"
    )))
}
