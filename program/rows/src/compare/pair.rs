//! Decides which table and column of the old state has become which of the new one.

use std::mem;

use crate::database::Row;
use crate::schema::{Affinity, Schema, Table};
use crate::value::Value;

/// A table in one or both states. A table whose primary key has changed counts as dropped and created.
pub struct TablePair<'a> {
    pub old: Option<&'a Table>,
    pub new: Option<&'a Table>,
    /// The table whose columns the changed rows have: the new one if it exists.
    pub table: &'a Table,
    /// For each column of `table`, its index in the old table.
    pub origins: Vec<Option<usize>>,
}

impl<'a> TablePair<'a> {
    /// Returns the dropped tables, and then those of the new state.
    pub fn all(old: &'a Schema, new: &'a Schema) -> Vec<Self> {
        let pair = |table: &'a Table| {
            let names = |table: &'a Table| table.columns.iter().map(|column| &column.name);
            let is_renamed = |former: &&'a Table| {
                former.root == table.root && new.table(&former.name).is_none() && names(former).eq(names(table))
            };
            let former = old.table(&table.name).or_else(|| old.tables.iter().find(is_renamed));
            former
                .and_then(|former| Self::both(former, table))
                .unwrap_or_else(|| Self::created(table))
        };
        let present: Vec<Self> = new.tables.iter().map(pair).collect();
        let is_dropped = |table: &&Table| {
            !present
                .iter()
                .filter_map(|pair| pair.old)
                .any(|old| old.root == table.root)
        };
        let mut pairs: Vec<Self> = old.tables.iter().filter(is_dropped).map(Self::dropped).collect();
        pairs.extend(present);
        pairs
    }

    pub fn created(table: &'a Table) -> Self {
        Self {
            old: None,
            new: Some(table),
            table,
            origins: vec![None; table.columns.len()],
        }
    }

    pub fn dropped(table: &'a Table) -> Self {
        Self {
            old: Some(table),
            new: None,
            table,
            origins: (0..table.columns.len()).map(Some).collect(),
        }
    }

    fn both(old: &'a Table, new: &'a Table) -> Option<Self> {
        // Two states cannot prove a rename. If the guess is wrong, the values that differ appear as updates.
        let is_renamed = |index: &usize| {
            old.columns
                .get(*index)
                .is_some_and(|old| new.column(&old.name).is_none())
        };
        let origin = |index: usize| old.column(&new.columns[index].name).or(Some(index).filter(is_renamed));
        let origins: Vec<_> = (0..new.columns.len()).map(origin).collect();
        let has_same_key = new
            .key
            .iter()
            .map(|part| origins[part.column])
            .eq(old.key.iter().map(|part| Some(part.column)));
        let is_same_kind = old.has_rowid == new.has_rowid && old.is_inner() == new.is_inner();
        (has_same_key && is_same_kind).then_some(Self {
            old: Some(old),
            new: Some(new),
            table: new,
            origins,
        })
    }

    /// Whether the table was created, dropped or altered.
    pub fn is_redefined(&self) -> bool {
        self.old.map(|table| &table.sql) != self.new.map(|table| &table.sql)
    }

    /// Whether equal cells of the two tables are equal rows.
    pub(super) fn has_same_layout(&self) -> bool {
        let (Some(old), Some(new)) = (self.old, self.new) else {
            return false;
        };
        let meaning = |table: &'a Table, index: usize| {
            let column = &table.columns[index];
            (
                column.field,
                column.affinity == Affinity::Real,
                &column.default,
                table.rowid_alias == Some(index),
            )
        };
        self.origins.iter().enumerate().all(|(index, origin)| match origin {
            Some(origin) => meaning(old, *origin) == meaning(new, index),
            None => new.columns[index].field >= old.fields && new.columns[index].default.is_some(),
        })
    }

    /// Gives an old row the columns of `table`, as ALTER TABLE would.
    pub(super) fn migrate(&self, mut row: Row) -> Row {
        let values = self
            .origins
            .iter()
            .zip(&self.table.columns)
            .map(|(origin, column)| match origin {
                Some(origin) => mem::replace(&mut row.values[*origin], Value::Null),
                None => column.default.clone().unwrap_or(Value::Null),
            });
        Row {
            values: values.collect(),
            rowid: row.rowid,
        }
    }
}
