//! The rows of sqlite_schema, and what virtual tables and triggers have to do with other tables.

use dqlitepy_common::sql::missing_end;

use super::syntax::{Term, after, flat, grouped, list, mentions, name_after, span};
use crate::schema_text;
use crate::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    Table,
    VirtualTable,
    Index,
    View,
    Trigger,
}

impl Kind {
    /// Returns the word that follows CREATE, in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Table => "table",
            Self::VirtualTable => "virtual table",
            Self::Index => "index",
            Self::View => "view",
            Self::Trigger => "trigger",
        }
    }
}

#[derive(Clone, Debug)]
pub struct Object {
    pub kind: Kind,
    pub name: String,
    /// The table or view that an index or a trigger belongs to.
    pub table: String,
    /// One CREATE statement, without a final semicolon or comment.
    pub sql: String,
    pub(super) root: u32,
}

/// When a trigger fires, and what it changes.
pub struct Trigger {
    /// "INSERT", "UPDATE" or "DELETE".
    pub event: String,
    pub written_tables: Vec<String>,
    /// Those of them that an UPDATE statement names.
    pub updated_tables: Vec<String>,
    /// The names in its FROM clauses, which include the tables that it reads.
    pub read_names: Vec<String>,
}

impl Object {
    /// Returns None if the row is malformed.
    pub(super) fn from_row(row: &[Value]) -> Option<Self> {
        let [kind, name, table, root, sql] = row else {
            return None;
        };
        let text = schema_text::from_value;
        let root = match root {
            Value::Integer(root) => u32::try_from(*root).ok()?,
            _ => 0,
        };
        let sql = text(sql)?;
        let terms = flat(&sql);
        let second = terms.get(1).filter(|_| terms[0].is("CREATE"))?;
        let kind = match kind.as_str()? {
            "table" if second.is("VIRTUAL") => Kind::VirtualTable,
            "table" => Kind::Table,
            "index" => Kind::Index,
            "view" => Kind::View,
            "trigger" if second.is("TRIGGER") => Kind::Trigger,
            _ => return None,
        };
        // SQLite ignores what follows the statement, so that text must not get into a script.
        let end = match kind {
            Kind::Trigger => terms.windows(2).position(|pair| pair[0].is(";") && pair[1].is("END"))? + 2,
            _ => terms.iter().position(|term| term.is(";")).unwrap_or(terms.len()),
        };
        let has_open_quote = missing_end(terms[end - 1].text.as_bytes()).is_some();
        let sql = span(&sql, &terms[..end]).to_owned();
        (!has_open_quote && !sql.contains('\0')).then_some(Self {
            kind,
            name: text(name)?,
            table: text(table)?,
            sql,
            root,
        })
    }

    /// Whether the statement contains a name, in any role.
    pub fn mentions(&self, name: &str) -> bool {
        mentions(&self.sql, name)
    }

    pub(super) fn is_unique_index(&self) -> bool {
        self.kind == Kind::Index && flat(&self.sql).get(1).is_some_and(|term| term.is("UNIQUE"))
    }

    /// Returns the option `content` of a search index: the table or view that it indexes, or an empty text for none.
    pub fn content(&self) -> Option<String> {
        let terms = grouped(&self.sql);
        let arguments = list(after(&terms, "USING")?.get(1)?.inside()?);
        arguments.into_iter().find_map(|argument| match &flat(argument)[..] {
            [option, sign, value @ ..] if option.is("content") && sign.is("=") => {
                Some(value.first().and_then(Term::name).unwrap_or_default())
            }
            _ => None,
        })
    }

    /// Whether this virtual table keeps its data in `table`. Returns None if the name suggests it, but the module is unknown.
    pub fn owns(&self, table: &str) -> Option<bool> {
        let table = table.to_ascii_lowercase();
        let Some(suffix) = table.strip_prefix(&format!("{}_", self.name.to_ascii_lowercase())) else {
            return Some(false);
        };
        let suffixes: &[&str] = match &*name_after(&grouped(&self.sql), "USING")?.to_ascii_lowercase() {
            "fts3" | "fts4" => &["content", "segments", "segdir", "docsize", "stat"],
            "fts5" => &["content", "data", "idx", "docsize", "config"],
            "rtree" | "rtree_i32" | "geopoly" => &["node", "rowid", "parent"],
            _ => return None,
        };
        Some(
            suffixes.contains(&suffix)
                && !self
                    .content()
                    .is_some_and(|content| content.eq_ignore_ascii_case(&table)),
        )
    }

    /// Returns None for other objects than triggers.
    pub fn trigger(&self) -> Option<Trigger> {
        let terms = (self.kind == Kind::Trigger).then(|| flat(&self.sql))?;
        let event = terms
            .iter()
            .position(|term| term.is_any(&["INSERT", "UPDATE", "DELETE"]))?;
        let updated = |at: usize| match &terms[at..] {
            [word, or, _, table, ..] if word.is("UPDATE") && or.is("OR") => table.name(),
            [word, table, ..] if word.is("UPDATE") && !table.is("SET") => table.name(),
            _ => None,
        };
        let written = (event + 1..terms.len()).filter_map(|at| match &terms[at..] {
            [word, _, table, ..] if word.is("DELETE") => table.name(),
            [word, table, ..] if word.is("INTO") => table.name(),
            _ => updated(at),
        });
        let clauses = terms.split(|term| term.is("FROM")).skip(1);
        let read = clauses.flat_map(|clause| clause.iter().take_while(|term| !term.is_any(&["WHERE", ";"])));
        Some(Trigger {
            event: terms[event].text.to_ascii_uppercase(),
            written_tables: written.collect(),
            updated_tables: (event + 1..terms.len()).filter_map(updated).collect(),
            read_names: read.filter_map(Term::name).collect(),
        })
    }
}
