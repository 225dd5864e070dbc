//! Refuses the commit of a transaction that has run without foreign keys, if it would leave new orphans.
//!
//! An *orphan* is a row whose foreign key refers to nothing. Most databases have none, so the commit first looks inside its own
//! transaction. Only if it finds some, a second session reads the committed state, which lasts while the transaction has the write
//! lock. So the transaction needs no read before its first write, and savepoints and replays need no care.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Instant;

use dqlitepy_common::sql::{quoted_identifier, quoted_text};

use super::{CONSTRAINT_FOREIGNKEY, Check, ForeignKeyMode, is_mismatch};
use crate::db::session::call::Call;
use crate::db::session::connection::Connection;
use crate::db::session::failure::Failed;
use crate::db::session::{Attempt, Session};
use crate::db::sql::Statement;
use crate::error::{Error, Kind, Result};
use crate::memory;

/// Gives each table, the number of columns in its foreign keys, and how many of those refer to a missing table.
const TABLES: &str = "SELECT t.name, count(k.id), \
    count(CASE WHEN k.[table] COLLATE NOCASE NOT IN (SELECT name FROM main.sqlite_master) THEN 1 END) \
    FROM main.sqlite_master AS t LEFT JOIN pragma_foreign_key_list(t.name, 'main') AS k WHERE t.type = 'table' GROUP BY 1";

const CHECKING: &str = "checking the foreign keys before the commit";

/// The broken foreign keys in one state of the main database. Tables are named in small letters, because SQLite ignores their case.
#[derive(Default)]
struct Faults {
    tables: BTreeMap<String, Table>,
    /// The child and the parent table of each key that `orphans` names.
    keys: Vec<(String, String)>,
    /// Sorted by value.
    orphans: Vec<Orphans>,
}

struct Table {
    /// The name as the schema has it.
    name: String,
    is_child: bool,
    missing_parents: i64,
    /// Whether a foreign key refers to columns that are missing or not unique.
    has_mismatch: bool,
}

/// The rows in which one foreign key has the same value.
struct Orphans {
    /// The value's hash. The value itself is not kept, because a mistake can leave millions of orphans.
    value: u64,
    key: usize,
    count: u64,
}

impl Session {
    /// Call it before the request that commits. A refusal leaves the transaction open, as a deferred foreign key does.
    #[cold]
    pub(in crate::db::session) fn check_orphans(&mut self, check: Check, deadline: Instant) -> Attempt<()> {
        // A successor that lacks the referenced columns has lost all parents. A migration may still be about to add them.
        let counts_unchecked = self.settings.foreign_keys.mode == ForeignKeyMode::Pooled && check < Check::Migration;
        let after = Faults::find(&mut self.leader, counts_unchecked, deadline).map_err(|failed| match failed {
            // A retry would be safe for the query, but the commit cannot run without its connection.
            Failed::Ended(error) if error.kind() == Kind::Retry => Failed::NotRun(error),
            Failed::Refused(error) => Failed::Refused(error.at(CHECKING)),
            failed => failed,
        })?;
        let is_strict = check == Check::StrictMigration;
        let is_broken = |table: &Table| table.has_mismatch || table.missing_parents > 0;
        if after.orphans.is_empty() && !(is_strict && after.tables.values().any(is_broken)) {
            return Ok(());
        }
        let before = self.committed_faults(deadline).map_err(|error| match error.kind() {
            _ if self.wake().check().is_err() => Failed::Woken { unknown: false },
            Kind::Sql | Kind::NoMemory => Failed::Refused(error.at(CHECKING)),
            _ => Failed::NotRun(error),
        })?;
        let refusal = is_strict.then(|| worse_schema(&before, &after)).flatten();
        match refusal.or_else(|| new_orphans(before, after, check)) {
            Some(text) => Err(Failed::Refused(Error::sql(CONSTRAINT_FOREIGNKEY, text))),
            None => Ok(()),
        }
    }

    fn committed_faults(&self, deadline: Instant) -> Result<Faults> {
        let (mut outsider, mut found) = (self.sibling(), Faults::default());
        outsider.settings.fence = None;
        let mut find = |session: &mut Self| Faults::find(&mut session.leader, true, deadline).map(|it| found = it);
        outsider.run(
            &Statement::READ,
            &mut Call::Requests(&mut find),
            Instant::now(),
            deadline,
        )?;
        Ok(found)
    }
}

impl Faults {
    /// Finds the faults in the state that `on` sees. A key to a missing column cannot be checked. With `counts_unchecked` all
    /// its values count as orphans. They always do in the old state, so that a migration may correct that key.
    fn find(on: &mut Connection, counts_unchecked: bool, deadline: Instant) -> Attempt<Self> {
        let mut faults = Self::default();
        on.each_row(TABLES, deadline, |[name, keys, missing]| {
            let table = Table {
                name,
                is_child: keys != "0",
                missing_parents: missing.parse().unwrap_or(0),
                has_mismatch: false,
            };
            faults.tables.insert(table.name.to_ascii_lowercase(), table);
            Ok(())
        })?;
        for child in faults.find_suspects(on, deadline)? {
            faults.add_orphans(on, &child, counts_unchecked, deadline)?;
        }
        faults.orphans.sort_unstable_by_key(|it| (it.value, it.key));
        Ok(faults)
    }

    /// Returns the tables that fail SQLite's own check, and records their mismatches.
    fn find_suspects(&mut self, on: &mut Connection, deadline: Instant) -> Attempt<Vec<String>> {
        let mut suspects = Vec::new();
        if !self.tables.values().any(|it| it.is_child) || add_suspects(on, "", &mut suspects, deadline)? {
            return Ok(suspects);
        }
        // Check each table on its own, because one mismatch fails the check of all tables.
        suspects.clear();
        for table in self.tables.values_mut().filter(|it| it.is_child) {
            let arguments = format!("({}, 'main')", quoted_text(&table.name));
            table.has_mismatch = !add_suspects(on, &arguments, &mut suspects, deadline)?;
            suspects.extend(table.has_mismatch.then(|| table.name.clone()));
        }
        Ok(suspects)
    }

    fn add_orphans(
        &mut self,
        on: &mut Connection,
        child: &str,
        counts_unchecked: bool,
        deadline: Instant,
    ) -> Attempt<()> {
        let sql = format!(
            "SELECT k.id, k.[table], k.[from], p.name, p.name NOT NULL FROM pragma_foreign_key_list({}, 'main') AS k \
             LEFT JOIN pragma_table_xinfo(k.[table], 'main') AS p \
             ON CASE WHEN k.[to] IS NULL THEN p.pk = k.seq + 1 ELSE p.name = k.[to] COLLATE NOCASE END ORDER BY k.id, k.seq",
            quoted_text(child)
        );
        let mut keys: BTreeMap<_, Vec<_>> = BTreeMap::new();
        on.each_row(&sql, deadline, |[id, parent, ours, theirs, exists]| {
            let columns = keys.entry((id, parent)).or_default();
            columns.push((ours, (exists == "1").then_some(theirs)));
            Ok(())
        })?;
        for ((_, parent), columns) in keys {
            let (ours, theirs): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
            let theirs: Option<Vec<_>> = theirs.into_iter().collect();
            if !counts_unchecked && theirs.is_none() && self.has(&parent.to_ascii_lowercase()) {
                continue;
            }
            let (key, sql) = (self.keys.len(), orphans_query(child, &ours, &parent, theirs.as_deref()));
            self.keys
                .push((child.to_ascii_lowercase(), parent.to_ascii_lowercase()));
            on.each_row(&sql, deadline, |[value, count]| {
                memory::reserve(&mut self.orphans, 1, "orphans")?;
                let value = BuildHasherDefault::<DefaultHasher>::new().hash_one(value);
                let count = count.parse().unwrap_or(1);
                self.orphans.push(Orphans { value, key, count });
                Ok(())
            })?;
        }
        Ok(())
    }

    fn has(&self, table: &str) -> bool {
        self.tables.contains_key(table)
    }

    fn list<'a>(&self, tables: impl IntoIterator<Item = &'a String>) -> String {
        let names = tables.into_iter().filter_map(|it| Some(&*self.tables.get(it)?.name));
        names.collect::<Vec<_>>().join(", ")
    }
}

/// Returns false if SQLite cannot check the tables because of a mismatch.
fn add_suspects(on: &mut Connection, arguments: &str, suspects: &mut Vec<String>, deadline: Instant) -> Attempt<bool> {
    let sql = format!("SELECT DISTINCT [table] FROM pragma_foreign_key_check{arguments}");
    let done = on.each_row(&sql, deadline, |[table]| {
        suspects.push(table);
        Ok(())
    });
    match done {
        Err(Failed::Refused(error)) if is_mismatch(&error) => Ok(false),
        done => done.map(|()| true),
    }
}

/// Returns a query for the rows that foreign_key_check would report. Unlike that PRAGMA, it needs no unique parent columns. The
/// parent's affinity and collation decide.
fn orphans_query(child: &str, ours: &[String], parent: &str, theirs: Option<&[String]>) -> String {
    let each = |columns: &[String], table: &str, between: &str, form: fn(String) -> String| {
        let all = columns.iter().map(|it| format!("{table}.{}", quoted_identifier(it)));
        all.map(form).collect::<Vec<_>>().join(between)
    };
    // A rebuild may change a column's type, so 7, 7.0 and '7' give the same text.
    let value = each(ours, "child", " || ' ' || ", |it| {
        format!("hex(iif(typeof({it}) = 'real' AND {it} = CAST({it} AS INTEGER), CAST({it} AS INTEGER), {it}))")
    });
    let mut conditions = vec![each(ours, "child", " AND ", |it| format!("{it} NOT NULL"))];
    if let Some(theirs) = theirs {
        // IN always uses an index. A join reads the parent once per row if ANALYZE saw that table when it was small.
        // coalesce hides the child's affinity and collation. Unlike NOT IN, CASE does not search the parent for NULLs.
        conditions.push(format!(
            "CASE WHEN ({}) IN (SELECT {} FROM main.{} AS parent) THEN 0 ELSE 1 END",
            each(ours, "child", ", ", |it| format!("coalesce({it}, NULL)")),
            each(theirs, "parent", ", ", |it| it),
            quoted_identifier(parent)
        ));
    }
    format!(
        "SELECT {value}, count(*) FROM main.{} AS child WHERE {} GROUP BY 1",
        quoted_identifier(child),
        conditions.join(" AND ")
    )
}

/// Pairs each orphan with an old one of the same value, and describes the rest. A new name may be that of any renamed table.
fn new_orphans(mut before: Faults, mut after: Faults, check: Check) -> Option<String> {
    let (mut old, mut present) = (std::mem::take(&mut before.orphans), std::mem::take(&mut after.orphans));
    let is_equal = |old: usize, now: usize| before.keys[old] == after.keys[now];
    let may_be_renamed = |old: usize, now: usize| {
        let ((old_child, old_parent), (child, parent)) = (&before.keys[old], &after.keys[now]);
        let (is_same, is_new_parent) = (old_child == child, after.has(parent) && !before.has(parent));
        let fits_parent = old_parent == parent || is_new_parent || (is_same && !after.has(old_parent));
        fits_parent && (is_same || !before.has(child))
    };
    for fits in [&is_equal as &dyn Fn(usize, usize) -> bool, &may_be_renamed] {
        for now in &mut present {
            let (value, first) = (now.value, old.partition_point(|it| it.value < now.value));
            for old in old[first..].iter_mut().take_while(|it| it.value == value) {
                let paired = if fits(old.key, now.key) {
                    old.count.min(now.count)
                } else {
                    0
                };
                (old.count, now.count) = (old.count - paired, now.count - paired);
            }
        }
    }
    present.retain(|it| it.count > 0);
    let children: BTreeSet<_> = present.iter().map(|it| &after.keys[it.key].0).collect();
    let advice = match check {
        Check::DroppedTable => {
            "for DROP TABLE in a pool, even with PRAGMA foreign_keys = ON. So DELETE the table's rows first, or copy them all \
             to its successor"
        }
        Check::Pragma => {
            "after PRAGMA foreign_keys = OFF. So delete the children too, or correct their keys. To keep such rows, run that \
             PRAGMA before the transaction"
        }
        Check::Migration | Check::StrictMigration => {
            "in a migration, even with PRAGMA foreign_keys = ON. So the migration must delete the children first, or correct \
             their keys"
        }
    };
    (!present.is_empty()).then(|| {
        format!(
            "after the transaction more foreign keys would refer to nothing ({}), in {}. Actions such as ON DELETE CASCADE do \
             not run {advice}. PRAGMA foreign_key_check lists the rows before the commit",
            present.iter().map(|it| it.count).sum::<u64>(),
            after.list(children)
        )
    })
}

/// Describes the foreign keys that would make later writes fail.
fn worse_schema(before: &Faults, after: &Faults) -> Option<String> {
    let refuse = |count: fn(&Table) -> i64, fault: &str| {
        let total = |state: &Faults| state.tables.values().map(count).sum::<i64>();
        let has_grown = |(name, table): &(&String, &Table)| count(table) > before.tables.get(*name).map_or(0, count);
        let worse: Vec<_> = after.tables.iter().filter(has_grown).map(|(name, _)| name).collect();
        // A new name may be that of a renamed table, so it may have the faults that other names have lost.
        (total(after) > total(before) || worse.iter().any(|name| before.has(name)))
            .then(|| format!("after the transaction a foreign key in {} {fault}", after.list(worse)))
    };
    let missing = "would refer to a missing table. If the migration renames the old table first, begin it with PRAGMA \
        legacy_alter_table = ON";
    let mismatch = "would refer to columns that are missing or not unique, so that writes would fail. Give the parent's \
        columns a UNIQUE index, or rebuild the child without that foreign key";
    refuse(|it| it.missing_parents, missing).or_else(|| refuse(|it| it.has_mismatch.into(), mismatch))
}
