//! Interprets sqlite_schema. Unlike SQLite, this needs none of the functions, collations and modules of a program.

mod default;
mod object;
mod syntax;
mod table;

use std::collections::{HashMap, HashSet};

use crate::error::{Error, Result};
use crate::value::{Encoding, Value};
pub(crate) use default::Affinity;
pub use object::{Kind, Object, Trigger};
pub use table::{Column, KeyPart, Table};

/// All its names and statements are escaped as [`schema_text`](crate::schema_text) describes.
#[derive(Debug, Default)]
pub struct Schema {
    /// Everything that has a CREATE statement, in the order of sqlite_schema.
    pub objects: Vec<Object>,
    pub tables: Vec<Table>,
    pub encoding: Encoding,
    /// Maps names in lower case to indexes into `tables`.
    by_name: HashMap<String, usize>,
}

impl Schema {
    /// Interprets the result of `SELECT * FROM sqlite_schema`.
    pub fn new(rows: &[Vec<Value>], encoding: Encoding) -> Result<Self> {
        let (mut schema, mut roots) = (
            Self {
                encoding,
                ..Self::default()
            },
            HashSet::from([0, 1]),
        );
        // The indexes of constraints have no statement.
        for row in rows.iter().filter(|row| row.get(4) != Some(&Value::Null)) {
            let name = row.get(1).and_then(Value::as_str).unwrap_or("an object");
            let invalid = || Error::Malformed(format!("the definition of {name} is invalid"));
            let object = Object::from_row(row).ok_or_else(invalid)?;
            if object.kind == Kind::Table {
                let table = Table::parse(&object.name, &object.sql, object.root, encoding).ok_or_else(invalid)?;
                let namesake = schema
                    .by_name
                    .insert(table.name.to_ascii_lowercase(), schema.tables.len());
                if namesake.is_some() || !roots.insert(table.root) {
                    return Err(invalid());
                }
                schema.tables.push(table);
            }
            schema.objects.push(object);
        }
        for object in &schema.objects {
            if object.kind == Kind::VirtualTable {
                for table in schema
                    .tables
                    .iter_mut()
                    .filter(|table| object.owns(&table.name) == Some(true))
                {
                    table.owner = Some(object.name.clone());
                }
            } else if object.is_unique_index()
                && let Some(index) = schema.by_name.get(&object.table.to_ascii_lowercase())
            {
                schema.tables[*index].add_uniqueness(&object.sql);
            }
        }
        Ok(schema)
    }

    pub fn table(&self, name: &str) -> Option<&Table> {
        self.tables.get(*self.by_name.get(&name.to_ascii_lowercase())?)
    }

    pub fn all(&self, kind: Kind) -> impl Iterator<Item = &Object> {
        self.objects.iter().filter(move |object| object.kind == kind)
    }

    pub fn object(&self, kind: Kind, name: &str) -> Option<&Object> {
        self.all(kind).find(|object| object.name.eq_ignore_ascii_case(name))
    }
}
