//! Reads and checks foreign keys. An undo switches SQLite's own enforcement off, because that would also run the cascades.

use std::collections::HashMap;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::quoted_identifier;
use dqlitepy_rows::{Schema, Table, Value, schema_text};

use crate::render::sql::describe;
use crate::states::live::{Live, Parameters};

const PARAMETERS_PER_QUERY: usize = 2000;

/// A table and some of its columns.
pub(crate) struct Columns {
    pub(crate) table: String,
    pub(crate) names: Vec<String>,
}

impl Columns {
    /// Returns None for a row of another table.
    pub(crate) fn values(&self, table: &Table, row: &[Value]) -> Option<Vec<Value>> {
        let value = |name: &String| {
            row.get(table.column(name)?)
                .filter(|value| **value != Value::Null)
                .cloned()
        };
        self.table
            .eq_ignore_ascii_case(&table.name)
            .then(|| self.names.iter().map(value).collect())?
    }
}

pub(crate) struct Reference {
    pub(crate) child: Columns,
    /// Has no names if the parent table does not exist.
    pub(crate) parent: Columns,
    /// The action ON DELETE is SET NULL or SET DEFAULT.
    pub(crate) detaches: bool,
}

/// How many rows refer to each key that does not exist.
pub(crate) type Orphans = HashMap<Vec<Value>, u64>;

/// Returns the orphans that `all` has beyond `known`.
pub(crate) fn surplus(all: &Orphans, known: &Orphans) -> Orphans {
    let counts = all
        .iter()
        .map(|(key, count)| (key, count.saturating_sub(known.get(key).copied().unwrap_or(0))));
    counts
        .filter(|(_, count)| *count > 0)
        .map(|(key, count)| (key.clone(), count))
        .collect()
}

impl Reference {
    /// Returns the foreign keys from or to these tables.
    pub(crate) fn load(live: &Live<'_>, schema: &Schema, tables: &[&Table]) -> Result<Vec<Self>> {
        let from = "sqlite_schema AS s, pragma_foreign_key_list(s.name) AS k \
                    WHERE s.type = 'table' AND s.rootpage ORDER BY s.name, k.id, k.seq";
        let rows = live.collect(
            &["s.name", "k.id", "k.[table]", "k.[from]", "k.[to]", "k.on_delete"],
            from,
            &[],
        )?;
        let references = rows.chunk_by(|a, b| a.get(..2) == b.get(..2)).map(|rows| {
            let texts = |at: usize| rows.iter().filter_map(move |row| schema_text::from_value(row.get(at)?));
            let [child, mut parent] = [(0, 3), (2, 4)].map(|(table, names)| Columns {
                table: texts(table).take(1).collect(),
                names: texts(names).collect(),
            });
            match schema.table(&parent.table) {
                Some(table) if parent.names.is_empty() => parent
                    .names
                    .extend(table.key.iter().map(|part| table.columns[part.column].name.clone())),
                Some(_) => {}
                None => parent.names.clear(),
            }
            let detaches = texts(5).any(|action| action.starts_with("SET"));
            Self {
                child,
                parent,
                detaches,
            }
        });
        let is_changed = |side: &Columns| tables.iter().any(|table| table.name.eq_ignore_ascii_case(&side.table));
        Ok(references
            .filter(|reference| is_changed(&reference.child) || is_changed(&reference.parent))
            .collect())
    }

    /// Returns those of the children's keys that have no parent, without reading the children.
    pub(crate) fn orphans_among(&self, live: &Live<'_>, keys: &[Vec<Value>]) -> Result<Orphans> {
        let columns: Vec<String> = (1..=self.child.names.len())
            .map(|number| format!("c.column{number}"))
            .collect();
        let mut orphans = Orphans::new();
        for batch in keys.chunks((PARAMETERS_PER_QUERY / columns.len().max(1)).max(1)) {
            let mut parameters = Parameters::default();
            let tuples: Vec<String> = batch.iter().map(|key| parameters.tuple(key, live.encoding)).collect();
            let from = self.without_parent(&format!("(VALUES {})", tuples.join(", ")), &columns);
            live.select(&columns, &from, &parameters.0, |key| {
                *orphans.entry(key).or_default() += 1;
            })?;
        }
        Ok(orphans)
    }

    /// Scans the children. `PRAGMA foreign_key_check` would not tell the rows of a table WITHOUT ROWID apart.
    pub(crate) fn orphans(&self, live: &Live<'_>) -> Result<Orphans> {
        let columns: Vec<String> = self
            .child
            .names
            .iter()
            .map(|name| format!("c.{}", quoted_identifier(name)))
            .collect();
        let from = self.without_parent(&quoted_identifier(&self.child.table), &columns);
        let mut orphans = Orphans::new();
        live.select(&columns, &from, &[], |key| *orphans.entry(key).or_default() += 1)?;
        Ok(orphans)
    }

    /// Returns the FROM clause for the rows of `children`, named `c`, whose `columns` refer to nothing.
    fn without_parent(&self, children: &str, columns: &[String]) -> String {
        let mut conditions: Vec<String> = columns.iter().map(|column| format!("{column} NOT NULL")).collect();
        // The plus makes SQLite use the parent's affinity, as a foreign key does.
        let equal = |(parent, child): (&String, _)| format!("p.{} = +{child}", quoted_identifier(parent));
        let matches: Vec<String> = self.parent.names.iter().zip(columns).map(equal).collect();
        if !matches.is_empty() {
            let parent = quoted_identifier(&self.parent.table);
            conditions.push(format!(
                "NOT EXISTS (SELECT 1 FROM {parent} AS p WHERE {})",
                matches.join(" AND ")
            ));
        }
        format!("{children} AS c WHERE {}", conditions.join(" AND "))
    }

    pub(crate) fn refuse(&self, live: &Live<'_>, orphans: &Orphans) -> Result<()> {
        match orphans.keys().next() {
            None => Ok(()),
            Some(key) => Err(Failure::new(format!(
                "a FOREIGN KEY would be violated: a row of {} with {} would have no parent in {}. What to do: undo both \
                 tables, or correct that row first",
                self.child.table,
                describe(self.child.names.iter().zip(key), live.encoding),
                self.parent.table
            ))),
        }
    }
}
