//! Refuses an undo in which a key or a rowid may not stand for the same row throughout.
//!
//! Two states cannot prove that a row has moved, so a sign of it is enough. A collision of hashes only adds a sign.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_common::sql::quoted_identifier;
use dqlitepy_rows::{Change, Row, Table};

use super::list::List;
use super::plan::{Plan, ambiguous};
use crate::states::live::Live;

/// A table whose keys may have changed is reverted wholly or not at all. Half of a move would lose a row or double it.
pub(super) fn refuse_changed_keys(plan: &Plan, wanted: &mut List) -> Result<()> {
    for (index, table) in plan
        .tables
        .iter()
        .enumerate()
        .filter(|(_, table)| !table.key.is_empty())
    {
        let (counts, has_ready) = (wanted.counts[index], plan.ready.counts[index].total() > 0);
        let is_partial = plan.left.counts[index].total() > 0 || (has_ready && plan.done[index] > 0);
        // A later child would get another parent without violating its foreign key.
        let is_parent = has_ready
            && plan
                .references
                .iter()
                .any(|it| it.parent.table.eq_ignore_ascii_case(&table.name));
        if (is_partial && counts.inserted > 0 && counts.deleted > 0)
            || ((is_partial || is_parent) && counts.updated > 0 && has_reused_keys(&plan.tables, index, wanted)?)
        {
            return Err(Failure::new(format!(
                "rows of {} may have got other keys in that period, and {}. What to do: if no primary key was changed, say \
                 --stable-keys; otherwise adapt the output of `dqlitepy diff --sql --reverse --table NAME`",
                table.name,
                if is_partial {
                    "some have changed again"
                } else {
                    "a foreign key refers to them"
                }
            )));
        }
    }
    Ok(())
}

/// Whether a row that seems updated has passed one of its marks to another key, or has got one from there.
fn has_reused_keys(tables: &[Table], index: usize, wanted: &mut List) -> Result<bool> {
    // For each mark: whether a key has lost it, whether a key has gained it, and whether one of them seems updated.
    let (mut seen, hasher) = (HashMap::<u64, [bool; 3]>::new(), RandomState::new());
    each_change(tables, index, wanted, |change| {
        let sides = [&change.before, &change.after].map(|row| {
            row.as_ref()
                .map(|row| marks(&tables[index], row, &hasher))
                .unwrap_or_default()
        });
        for (side, own) in sides.iter().enumerate() {
            for mark in own.iter().filter(|mark| !sides[1 - side].contains(mark)) {
                let flags = seen.entry(*mark).or_default();
                flags[side] = true;
                flags[2] |= change.before.is_some() && change.after.is_some();
            }
        }
    })?;
    Ok(seen.values().any(|flags| *flags == [true; 3]))
}

/// Returns hashes of what a row may keep when its key changes: all other values, the unique ones, and its rowid.
fn marks(table: &Table, row: &Row, hasher: &RandomState) -> Vec<u64> {
    let others = row.values.iter().enumerate().filter(|(column, _)| {
        !table.columns[*column].is_generated && table.key.iter().all(|part| part.column != *column)
    });
    let unique = others
        .clone()
        .filter(|(column, _)| table.columns[*column].affects_uniqueness);
    let lists: [Vec<_>; 2] = [others.collect(), unique.collect()];
    let hashes = lists
        .iter()
        .filter(|list| !list.is_empty())
        .map(|list| hasher.hash_one(list));
    hashes.chain(row.rowid.map(|rowid| hasher.hash_one(rowid))).collect()
}

/// After a possible VACUUM, rowids are trusted only if every row is where the period has left it, and none is back elsewhere.
pub(super) fn refuse_renumbered_rows(live: &Live<'_>, plan: &Plan, wanted: &mut List) -> Result<()> {
    for (index, table) in plan.tables.iter().enumerate().filter(|(_, table)| table.key.is_empty()) {
        let counts = wanted.counts[index];
        if plan.ready.counts[index].total() < counts.total()
            || (counts.inserted > 0 && has_former_rows(live, &plan.tables, index, wanted)?)
        {
            return Err(ambiguous(
                table,
                "it has no primary key, and they may have been renumbered by VACUUM, or already reverted",
            ));
        }
    }
    Ok(())
}

/// Whether the table has a row that equals one that the undo would add.
fn has_former_rows(live: &Live<'_>, tables: &[Table], index: usize, wanted: &mut List) -> Result<bool> {
    let (mut added, hasher) = (HashMap::<u64, i64>::new(), RandomState::new());
    each_change(tables, index, wanted, |change| {
        for (row, count) in [(&change.before, -1), (&change.after, 1)] {
            if let Some(row) = row {
                *added.entry(hasher.hash_one(&row.values)).or_default() += count;
            }
        }
    })?;
    let (table, mut is_found) = (&tables[index], false);
    let columns: Vec<String> = table
        .columns
        .iter()
        .map(|column| quoted_identifier(&column.name))
        .collect();
    live.select(&columns, &quoted_identifier(&table.name), &[], |values| {
        is_found |= added.get(&hasher.hash_one(values)).is_some_and(|count| *count > 0);
    })?;
    Ok(is_found)
}

fn each_change(tables: &[Table], index: usize, list: &mut List, mut take: impl FnMut(&Change)) -> Result<()> {
    list.read(tables, |table, batch| {
        if table == index {
            batch.iter().for_each(&mut take);
        }
        Ok(())
    })
}
