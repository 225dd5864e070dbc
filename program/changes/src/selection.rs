//! Chooses the tables that a command reports, and counts their changes.

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_rows::schema_text::readable;
use dqlitepy_rows::{Change, Comparison, Kind, Matching, Object, Schema, Table, TablePair};
use ring::digest::{SHA256, digest};

#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Selection {
    /// Only this table; may be repeated. A virtual table stands for its inner tables [default: all]
    #[arg(long = "table", value_name = "NAME")]
    pub(super) tables: Vec<String>,
    /// Include the inner tables of virtual tables, and SQLite's own tables such as sqlite_sequence
    #[arg(long, conflicts_with = "tables")]
    pub(super) inner_tables: bool,
}

impl Selection {
    fn names(&self, name: &str) -> bool {
        self.tables
            .iter()
            .any(|table| table.eq_ignore_ascii_case(&readable(name)))
    }

    /// Whether the definition, indexes and triggers of this table, virtual table or view are chosen.
    pub(super) fn covers(&self, name: &str) -> bool {
        self.tables.is_empty() || self.names(name)
    }

    /// Returns a short text that is equal for equal selections.
    pub(super) fn digest(&self) -> String {
        let mut names: Vec<_> = self.tables.iter().map(|name| name.to_ascii_lowercase()).collect();
        names.sort();
        names.dedup();
        names.push(self.inner_tables.to_string());
        BASE64_STANDARD.encode(digest(&SHA256, names.join("\0").as_bytes()))
    }

    pub(super) fn includes(&self, pair: &TablePair<'_>) -> bool {
        let is_named = |table: &Table| self.names(&table.name) || table.owner.iter().any(|owner| self.names(owner));
        match self.tables.is_empty() {
            true => self.inner_tables || !pair.table.is_inner(),
            false => pair.old.into_iter().chain(pair.new).any(is_named),
        }
    }

    pub(super) fn pairs<'a>(&self, states: &'a Comparison<'_>) -> Vec<TablePair<'a>> {
        states.tables().into_iter().filter(|pair| self.includes(pair)).collect()
    }

    /// Returns the changed objects other than tables: the newest version of each, and its old and new version.
    pub(super) fn objects<'a>(&self, states: &'a Comparison<'_>) -> Vec<(&'a Object, [Option<&'a Object>; 2])> {
        let changed = states
            .changed_objects()
            .into_iter()
            .filter_map(|[old, new]| Some((new.or(old)?, [old, new])));
        changed.filter(|(object, _)| self.covers(&object.table)).collect()
    }

    /// Returns the changed PRAGMAs with their old and new values.
    pub(super) fn pragmas(&self, states: &Comparison<'_>) -> Vec<(&'static str, i32, i32)> {
        let both = states.old.pragmas().into_iter().zip(states.new.pragmas());
        let changed = both.filter(|(old, new)| old != new && self.tables.is_empty());
        changed.map(|((name, old), (_, new))| (name, old, new)).collect()
    }

    /// Returns the names that neither state has.
    pub(super) fn unknown(&self, states: &Comparison<'_>) -> Self {
        let lacks = |schema: &Schema, name: &str| {
            let mut tables = schema.all(Kind::Table).chain(schema.all(Kind::VirtualTable));
            !tables.any(|table| readable(&table.name).eq_ignore_ascii_case(name))
        };
        let unknown = self
            .tables
            .iter()
            .filter(|name| lacks(&states.old.schema, name.as_str()) && lacks(&states.new.schema, name.as_str()));
        Self {
            tables: unknown.cloned().collect(),
            ..*self
        }
    }

    /// Fails if this result of `unknown` has a name, because a mistyped table would look unchanged.
    pub(super) fn refuse(&self) -> Result<()> {
        self.tables.first().map_or(Ok(()), |name| {
            Err(Failure::new(format!("the database has no table {name}")))
        })
    }
}

#[derive(Clone, Copy, Default)]
pub(super) struct Counts {
    pub(super) inserted: u64,
    pub(super) updated: u64,
    pub(super) deleted: u64,
}

impl Counts {
    pub(super) fn of(states: &Comparison<'_>, pair: &TablePair<'_>) -> Result<Self> {
        let mut counts = Self::default();
        states.changes(pair, Matching::KeyOrValues, |change| {
            counts.add(&change);
            Ok::<_, Failure>(())
        })?;
        Ok(counts)
    }

    pub(super) fn add(&mut self, change: &Change) {
        match (&change.before, &change.after) {
            (None, _) => self.inserted += 1,
            (_, None) => self.deleted += 1,
            _ => self.updated += 1,
        }
    }

    pub(super) fn total(self) -> u64 {
        self.inserted + self.updated + self.deleted
    }

    pub(super) fn texts(self) -> [String; 3] {
        [self.inserted, self.updated, self.deleted].map(|count| count.to_string())
    }
}

/// Says what has happened to a table's definition; empty if nothing has.
pub(super) fn redefinition(pair: &TablePair<'_>) -> String {
    match (pair.old, pair.new) {
        _ if !pair.is_redefined() => String::new(),
        (Some(old), Some(new)) if old.name != new.name => format!("renamed from {}", readable(&old.name)),
        (old, new) => verb([old, new]).to_owned(),
    }
}

/// Says what has happened to something whose two versions differ.
pub(super) fn verb<T>(versions: [Option<T>; 2]) -> &'static str {
    match versions {
        [None, _] => "created",
        [_, None] => "dropped",
        _ => "altered",
    }
}
