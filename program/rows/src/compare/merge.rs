//! Compares the two b-trees of one table by reading them side by side.

use std::cmp::Ordering;

use super::pair::TablePair;
use super::unmatched::Unmatched;
use super::{Change, Comparison, Matching};
use crate::database::{Row, fields};
use crate::error::{Error, Result};
use crate::file::{Cell, Cursor};
use crate::schema::{KeyPart, Table};
use crate::value::Value;

pub(super) struct Merge<'a> {
    states: &'a Comparison<'a>,
    pair: &'a TablePair<'a>,
    old: &'a Table,
    has_same_layout: bool,
    /// Rows are the same row exactly if their rowids are equal.
    is_keyed_by_rowid: bool,
}

impl<'a> Merge<'a> {
    pub(super) fn new(states: &'a Comparison<'a>, pair: &'a TablePair<'a>, old: &'a Table, matching: Matching) -> Self {
        let trusts_rowids =
            matching != Matching::KeyOrValues || states.old.schema_version() == states.new.schema_version();
        Self {
            states,
            pair,
            old,
            has_same_layout: pair.has_same_layout() && states.old.schema.encoding == states.new.schema.encoding,
            is_keyed_by_rowid: old.rowid_alias.and(pair.table.rowid_alias).is_some()
                || (old.key.is_empty() && trusts_rowids)
                || (matching == Matching::Rowid && pair.table.rowid_name().is_some()),
        }
    }

    pub(super) fn run<E: From<Error>>(
        &self,
        mut take: impl FnMut(Change) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        let (old, new) = (&self.states.old.image, &self.states.new.image);
        let mut report = |change: Change| match (&change.before, &change.after) {
            (Some(before), Some(after)) if before.values == after.values => Ok(()),
            _ => take(change),
        };
        let skipped = self.has_same_layout.then_some(&self.states.shared.0);
        let mut old_cursor = Cursor::new(old, self.old.root, self.old.has_rowid, skipped);
        let mut new_cursor = Cursor::new(new, self.pair.table.root, self.old.has_rowid, skipped);
        let (mut before, mut after) = (old_cursor.advance()?, new_cursor.advance()?);
        let mut unmatched = Unmatched::new(self.states.scratch);
        loop {
            let (order, is_identical) = match (&before, &after) {
                (Some(before), Some(after)) if self.is_identical(before, after) => (Ordering::Equal, true),
                (Some(before), Some(after)) => (self.order(before, after)?, false),
                (Some(_), None) => (Ordering::Less, false),
                (None, Some(_)) => (Ordering::Greater, false),
                (None, None) => break,
            };
            let cells = [
                before.as_ref().filter(|_| order.is_le()),
                after.as_ref().filter(|_| order.is_ge()),
            ];
            if !is_identical && let Some(change) = self.match_or_defer(cells, &mut unmatched)? {
                report(change)?;
            }
            if order.is_le() {
                before = old_cursor.advance()?;
            }
            if order.is_ge() {
                after = new_cursor.advance()?;
            }
        }
        let (mut old_page, mut new_page) = (None, None);
        for addresses in unmatched.pair().map_err(Error::Io)? {
            let [before, after] = addresses.map_err(Error::Io)?;
            let before = before
                .map(|address| Cell::at(old, address, &mut old_page))
                .transpose()?;
            let after = after.map(|address| Cell::at(new, address, &mut new_page)).transpose()?;
            report(self.decode([before.as_ref(), after.as_ref()])?)?;
        }
        Ok(())
    }

    /// Recognises most unchanged rows without decoding them.
    fn is_identical(&self, old: &Cell, new: &Cell) -> bool {
        self.has_same_layout
            && (old.rowid, old.size, old.overflow) == (new.rowid, new.size, new.overflow)
            && old.local() == new.local()
            && old.overflow.is_none_or(|first| self.states.shared.0.contains(&first))
    }

    fn order(&self, old: &Cell, new: &Cell) -> Result<Ordering> {
        if self.old.has_rowid {
            return Ok(old.rowid.cmp(&new.rowid));
        }
        let key = &self.old.key;
        let old = fields(&self.states.old.image, old, key.len())?;
        let new = fields(&self.states.new.image, new, key.len())?;
        let orders = key
            .iter()
            .zip(old.iter().zip(&new))
            .map(|(part, (old, new))| likely_order(part, old, new));
        Ok(orders.fold(Ordering::Equal, Ordering::then))
    }

    fn decode(&self, [old, new]: [Option<&Cell>; 2]) -> Result<Change> {
        let before = old.map(|cell| self.states.old.row(self.old, cell)).transpose()?;
        Ok(Change {
            before: before.map(|row| self.pair.migrate(row)),
            after: new.map(|cell| self.states.new.row(self.pair.table, cell)).transpose()?,
        })
    }

    /// Returns the change, unless the partner of one of the cells may be elsewhere in the tree.
    fn match_or_defer(&self, cells: [Option<&Cell>; 2], unmatched: &mut Unmatched) -> Result<Option<Change>> {
        let change = self.decode(cells)?;
        if self.is_keyed_by_rowid {
            return Ok(Some(change));
        }
        let identities = [&change.before, &change.after].map(|row| row.as_ref().map(|row| self.identity(row)));
        if identities[0] == identities[1] {
            return Ok(Some(change));
        }
        for (side, (cell, identity)) in cells.iter().zip(identities).enumerate() {
            if let Some(cell) = cell {
                unmatched.add(side, identity, cell.address())?;
            }
        }
        Ok(None)
    }

    /// Returns a row's key, or all its values if it has none.
    fn identity<'r>(&self, row: &'r Row) -> Vec<&'r Value> {
        self.pair
            .table
            .key_of(&row.values)
            .unwrap_or_else(|| row.values.iter().collect())
    }
}

/// Approximates the order of keys. A wrong answer, as for a program's own collation, only defers the rows to `Unmatched`.
fn likely_order(part: &KeyPart, old: &Value, new: &Value) -> Ordering {
    let order = match (old, new) {
        (Value::Integer(old), Value::Integer(new)) => old.cmp(new),
        (Value::Integer(old), Value::Real(new)) => (*old as f64).total_cmp(new),
        (Value::Real(old), Value::Integer(new)) => old.total_cmp(&(*new as f64)),
        (Value::Real(old), Value::Real(new)) => old.total_cmp(new),
        (Value::Text(old), Value::Text(new)) if part.collation == "NOCASE" => {
            old.to_ascii_lowercase().cmp(&new.to_ascii_lowercase())
        }
        _ => old.parts().cmp(&new.parts()),
    };
    if part.is_descending { order.reverse() } else { order }
}
