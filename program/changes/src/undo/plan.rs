//! Compares a request with the cluster's present rows and schema, and decides what happens to each row.

use std::collections::{BTreeSet, HashMap, HashSet};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::quoted_identifier;
use dqlitepy_rows::schema_text::readable;
use dqlitepy_rows::{Change, Object, Row, Schema, Table, Value};

use super::list::List;
use super::request::Request;
use crate::references::Reference;
use crate::render::sql::{Edit, identity};
use crate::states::live::{Live, Parameters};
use crate::triggers::Triggers;

/// How many generations of children stay deleted with their parent. For deeper ones the check of foreign keys fails.
const MOST_GENERATIONS: usize = 16;
/// A result may have only as many columns as a table, which leaves no room for the rowid.
const COLUMNS_PER_QUERY: usize = 1000;

pub(super) struct Plan {
    /// The request's tables, with their present unique indexes.
    pub(super) tables: Vec<Table>,
    /// The changes to make.
    pub(super) ready: List,
    /// The rows that are left alone: as they are, and as they would have become.
    pub(super) left: List,
    /// For each table, the rows that already have their former values.
    pub(super) done: Vec<u64>,
    pub(super) references: Vec<Reference>,
    /// The triggers of the changed tables, and whether each stays active.
    pub(super) triggers: Vec<(Object, bool)>,
    /// The request's other tables, without the virtual ones that follow their sources.
    pub(super) others: Vec<String>,
}

impl Plan {
    /// Only reads. The result holds as long as the session has the write lock.
    pub(super) fn new(live: &Live<'_>, request: &mut Request, stale_indexes: &[String]) -> Result<Self> {
        let schema = live.schema()?;
        let tables = present_tables(&schema, request)?;
        let changed = tables
            .iter()
            .zip(&request.wanted.counts)
            .filter(|(_, counts)| counts.total() > 0);
        let mut plan = Self {
            ready: List::new(tables.len())?,
            left: List::new(tables.len())?,
            done: vec![0; tables.len()],
            references: Reference::load(live, &schema, &changed.map(|(table, _)| table).collect::<Vec<_>>())?,
            triggers: Vec::new(),
            others: request.others.clone(),
            tables,
        };
        let (mut lost_keys, mut keywords) = (HashSet::new(), vec![BTreeSet::new(); plan.tables.len()]);
        request.wanted.read(&plan.tables, |index, batch| {
            let table = &plan.tables[index];
            for (present, Change { before, mut after }) in present_rows(live, table, &batch)?.into_iter().zip(batch) {
                let is =
                    |row: &Option<Row>| row.as_ref().map(|row| &row.values) == present.as_ref().map(|row| &row.values);
                let (is_ready, is_done) = (is(&before), is(&after));
                if let (Some(present), Some(after)) = (&present, &mut after) {
                    after.rowid = present.rowid;
                }
                let change = Change { before: present, after };
                if is_done {
                    plan.done[index] += 1;
                } else if is_ready {
                    keywords[index].extend(Edit::passes(table, &change).iter().flatten().map(Edit::keyword));
                    plan.ready.push(index, &change)?;
                } else {
                    if before.is_none() {
                        lost_keys.extend(parent_keys(&plan.references, table, &change));
                    }
                    plan.left.push(index, &change)?;
                }
            }
            Ok(())
        })?;
        plan.leave_children(lost_keys)?;
        let edited: Vec<_> = plan
            .tables
            .iter()
            .zip(keywords)
            .filter(|(_, keywords)| !keywords.is_empty())
            .collect();
        let triggers = Triggers::new(&schema, &edited);
        triggers.refuse_stale_indexes(&request.others, stale_indexes)?;
        plan.others.retain(|name| !triggers.follows(name));
        plan.triggers = triggers.affected();
        Ok(plan)
    }

    /// A deleted row stays deleted if a new row has its key. Its children must not come back as those of the new row.
    fn leave_children(&mut self, mut lost_keys: HashSet<(usize, Vec<Value>)>) -> Result<()> {
        for _ in 0..MOST_GENERATIONS {
            if lost_keys.is_empty() {
                break;
            }
            let (mut ready, parents) = (List::new(self.tables.len())?, std::mem::take(&mut lost_keys));
            self.ready.read(&self.tables, |index, batch| {
                let table = &self.tables[index];
                batch.iter().try_for_each(|change| {
                    let is_child = self.references.iter().enumerate().any(|(number, reference)| {
                        let key = change
                            .after
                            .as_ref()
                            .and_then(|row| reference.child.values(table, &row.values));
                        key.is_some_and(|key| parents.contains(&(number, loosely(key))))
                    });
                    if is_child && change.before.is_none() {
                        lost_keys.extend(parent_keys(&self.references, table, change));
                    }
                    if is_child {
                        self.left.push(index, change)
                    } else {
                        ready.push(index, change)
                    }
                })
            })?;
            self.ready = ready;
        }
        Ok(())
    }
}

pub(super) fn ambiguous(table: &Table, reason: &str) -> Failure {
    Failure::new(format!(
        "the rows of {} are ambiguous: {reason}. What to do: choose other tables with --table; `dqlitepy restore \
         --missing-rows` brings deleted rows back",
        table.name
    ))
}

/// Returns the keys by which other rows would refer to a reverted row, each with the index of its foreign key.
fn parent_keys(references: &[Reference], table: &Table, change: &Change) -> Vec<(usize, Vec<Value>)> {
    let key = |reference: &Reference| reference.parent.values(table, &change.after.as_ref()?.values);
    references
        .iter()
        .enumerate()
        .filter_map(|(number, reference)| Some((number, loosely(key(reference)?))))
        .collect()
}

/// Makes keys equal that a foreign key's affinity or collation may treat as equal, such as 7 and '7'.
fn loosely(key: Vec<Value>) -> Vec<Value> {
    let loose = |value| match value {
        Value::Integer(number) => Value::Text(number.to_string()),
        Value::Real(number) => Value::Text(number.to_string()),
        Value::Text(text) => Value::Text(text.trim_end().to_ascii_lowercase()),
        other => other,
    };
    key.into_iter().map(loose).collect()
}

fn present_tables(schema: &Schema, request: &Request) -> Result<Vec<Table>> {
    let tables = request.tables.iter().zip(&request.wanted.counts).map(|(table, counts)| match schema.table(&table.name) {
        // The saved files of 0.4 have the readable form.
        Some(present) if present.sql == table.sql || readable(&present.sql) == table.sql => Ok(present.clone()),
        _ if counts.total() == 0 => Ok(table.clone()),
        _ => Err(Failure::new(format!(
            "the table {} was altered or dropped since. What to do: choose other tables with --table, or adapt the output \
             of `dqlitepy diff --sql --reverse --table NAME`",
            table.name
        ))),
    });
    tables.collect()
}

/// Returns for each change the row that has exactly its key now.
fn present_rows(live: &Live<'_>, table: &Table, batch: &[Change]) -> Result<Vec<Option<Row>>> {
    let rows = batch
        .iter()
        .filter_map(|change| change.before.as_ref().or(change.after.as_ref()));
    if !table.key.is_empty() && rows.clone().any(|row| table.key_of(&row.values).is_none()) {
        return Err(ambiguous(table, "some have NULL in their primary key"));
    }
    let keys = rows.map(|row| identity(table, row)).collect::<Result<Vec<_>>>()?;
    let mut parameters = Parameters::default();
    let tuples = keys.iter().enumerate().map(|(number, key)| {
        let values: Vec<_> = key
            .iter()
            .map(|(_, value)| parameters.add(value, live.encoding))
            .collect();
        format!("{number}, {}", values.join(", "))
    });
    let matches = keys
        .iter()
        .take(1)
        .flatten()
        .zip(2..)
        .map(|((expression, _), n)| format!("t.{expression} = +k.column{n}"));
    let from = format!(
        "(VALUES ({})) AS k CROSS JOIN {} AS t ON {}",
        tuples.collect::<Vec<_>>().join("), ("),
        quoted_identifier(&table.name),
        matches.collect::<Vec<_>>().join(" AND ")
    );
    let mut columns: Vec<String> = table
        .columns
        .iter()
        .map(|column| format!("t.{}", quoted_identifier(&column.name)))
        .collect();
    columns.extend(table.rowid_name().map(|rowid| format!("t.{rowid}")));
    let (mut by_number, mut found) = (HashMap::<_, Vec<Value>>::new(), HashMap::new());
    for chunk in columns.chunks(COLUMNS_PER_QUERY) {
        let numbered = [chunk, &["k.column1".to_owned()]].concat();
        live.select(&numbered, &from, &parameters.0, |mut values| {
            by_number.entry(values.pop()).or_default().append(&mut values);
        })?;
    }
    // Without the write lock, a row may come or go between two queries.
    for mut values in by_number.into_values().filter(|values| values.len() == columns.len()) {
        let rowid = match values.get(table.columns.len()) {
            Some(Value::Integer(rowid)) => Some(*rowid),
            _ => None,
        };
        values.resize(table.columns.len(), Value::Null);
        let row = Row { rowid, values };
        found.insert(identity(table, &row)?, row);
    }
    Ok(keys.iter().map(|key| found.remove(key)).collect())
}
