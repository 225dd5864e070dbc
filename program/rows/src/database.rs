//! One state of a database: its schema and its rows.

use std::{iter, mem};

use crate::error::{Error, Result};
use crate::file::{Cell, Cursor, Image, Source, record};
use crate::schema::{Affinity, Schema, Table};
use crate::value::Value;

pub struct Database<'a> {
    pub schema: Schema,
    pub(crate) image: Image<'a>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Row {
    /// None in a table WITHOUT ROWID.
    pub rowid: Option<i64>,
    /// What SELECT returns for `Table::columns`.
    pub values: Vec<Value>,
}

impl<'a> Database<'a> {
    /// Reads the header and the schema.
    pub fn open(source: &'a dyn Source) -> Result<Self> {
        let (image, mut rows) = (Image::open(source)?, Vec::new());
        if image.pages > 0 {
            let mut cursor = Cursor::new(&image, 1, true, None);
            while let Some(cell) = cursor.advance()? {
                rows.push(fields(&image, &cell, 5)?);
            }
        }
        Ok(Self {
            schema: Schema::new(&rows, image.encoding)?,
            image,
        })
    }

    /// Returns `PRAGMA schema_version`, which VACUUM raises too.
    pub fn schema_version(&self) -> i32 {
        self.image.field(40)
    }

    /// Returns the names and values of the PRAGMAs in which programs keep data.
    pub fn pragmas(&self) -> [(&'static str, i32); 2] {
        [
            ("user_version", self.image.field(60)),
            ("application_id", self.image.field(68)),
        ]
    }

    /// Returns the rows of one of this state's tables. An error is the last item.
    pub fn rows<'s>(&'s self, table: &'s Table) -> impl Iterator<Item = Result<Row>> + 's {
        let (mut cursor, mut has_failed) = (Cursor::new(&self.image, table.root, table.has_rowid, None), false);
        let database: &'s Database<'s> = self;
        iter::from_fn(move || {
            let cell = (!has_failed).then(|| cursor.advance())?.transpose()?;
            let row = cell.and_then(|cell| database.row(table, &cell));
            has_failed = row.is_err();
            Some(row)
        })
    }

    pub(crate) fn row(&self, table: &Table, cell: &Cell) -> Result<Row> {
        let mut fields = fields(&self.image, cell, table.fields)?;
        let mut values = Vec::with_capacity(table.columns.len());
        for (index, column) in table.columns.iter().enumerate() {
            values.push(match (fields.get_mut(column.field), cell.rowid) {
                (_, Some(rowid)) if table.rowid_alias == Some(index) => Value::Integer(rowid),
                // SQLite stores whole reals as integers to save space.
                (Some(Value::Integer(whole)), _) if column.affinity == Affinity::Real => Value::Real(*whole as f64),
                (Some(value), _) => mem::replace(value, Value::Null),
                (None, _) => column.default.clone().ok_or_else(|| {
                    Error::Unsupported(format!(
                        "the default value of {}.{} cannot be computed",
                        table.name, column.name
                    ))
                })?,
            });
        }
        Ok(Row {
            rowid: cell.rowid,
            values,
        })
    }
}

/// Decodes the first fields of a cell's record.
pub(crate) fn fields(image: &Image<'_>, cell: &Cell, most: usize) -> Result<Vec<Value>> {
    let fields = record::decode(&cell.record(image)?, most, image.encoding);
    fields.ok_or_else(|| Error::page(cell.page.number, "has an invalid record"))
}
