//! Recognizes a dump: a script that only creates or replaces tables and fills them.
//!
//! Dumps list child rows before their parents, and even before the parent table. Those of Python and D1 do not switch foreign keys
//! off for that. No statement of a dump can start a foreign key's action, so the shell may do it for them.

use std::collections::BTreeSet;

use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::is_interrupted;
use dqlitepy_common::sql::{Token, Tokens, content};

use super::{Source, Splitter};

/// The most bytes of a pipe that wait in memory, and of a dump that the shell puts into one transaction.
const LARGEST_HELD: usize = 64 << 20;

#[derive(Default)]
pub(crate) struct Dump {
    pub(crate) statements: usize,
    /// The tables that it creates, and those among them that have foreign keys, in lower case.
    pub(crate) tables: BTreeSet<String>,
    pub(crate) children: Vec<String>,
    /// The tables that it drops before it creates them.
    pub(crate) dropped: BTreeSet<String>,
    pub(crate) fills_other_tables: bool,
    /// The tables to which its own refer. Only `drops_old_parent` collects them.
    parents: BTreeSet<String>,
    bytes: usize,
    /// It begins with `BEGIN TRANSACTION`, as Python's does.
    is_transaction: bool,
    /// It begins with `PRAGMA defer_foreign_keys`, as D1's does.
    defers_keys: bool,
    has_begun: bool,
    has_committed: bool,
    /// A later INSERT might delete rows, by a trigger or ON CONFLICT REPLACE.
    may_delete: bool,
}

impl Dump {
    /// Reads as far as the script looks like a dump. `source` then starts from its beginning again.
    pub(crate) fn recognize(source: &mut Source) -> Result<Option<Self>> {
        let is_pipe = source.is_pipe();
        source.look_ahead(|read| {
            let (mut dump, mut splitter) = (Self::default(), Splitter::default());
            while let Some(lines) = read()? {
                if is_interrupted() {
                    return Err(Failure::interrupted());
                }
                dump.bytes += lines.len();
                splitter.push(&lines);
                while let Some(statement) = splitter.next_statement() {
                    // The writer of a pipe may be waiting for the effect of its statements.
                    if !dump.accept(&statement.text) || (is_pipe && !dump.is_generated()) {
                        return Ok(None);
                    }
                    if is_pipe && dump.has_committed {
                        return Ok(Some(dump));
                    }
                }
                if is_pipe && dump.bytes > LARGEST_HELD {
                    return Ok(None);
                }
            }
            let is_dump = splitter
                .rest()
                .is_none_or(|it| dump.accept(&it.text) || is_cut_off(&it.text));
            Ok(is_dump.then_some(dump))
        })
    }

    /// Returns true if the dump expects its reader to begin a transaction: its first PRAGMA has no effect outside one.
    pub(crate) fn needs_transaction(&self) -> bool {
        self.defers_keys && !self.has_begun && self.bytes <= LARGEST_HELD
    }

    /// Follows any script. Returns true if the statement drops an older table, to which the script's new rows may refer.
    pub(crate) fn drops_old_parent(&mut self, sql: &[u8]) -> bool {
        let head: Vec<String> = Tokens::new(sql).take(5).map(lower_case).collect();
        match head.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["drop", "table", "if", "exists", table] => self.parents.contains(table) && !self.tables.contains(table),
            ["create", "table", ..] if self.accept(sql) => {
                let pairs = Tokens::new(sql).zip(Tokens::new(sql).skip(1));
                let references = pairs.filter(|(word, _)| word.is("references"));
                self.parents.extend(references.map(|(_, parent)| lower_case(parent)));
                false
            }
            _ => false,
        }
    }

    fn is_generated(&self) -> bool {
        self.is_transaction || self.defers_keys
    }

    /// Records a statement. Returns false if no dump has such a one.
    fn accept(&mut self, sql: &[u8]) -> bool {
        let is_first = self.statements == 0;
        self.statements += 1;
        let head: Vec<String> = Tokens::new(sql).take(7).map(lower_case).collect();
        match head.iter().map(String::as_str).collect::<Vec<_>>()[..] {
            ["insert", "into", table, ..] if table.starts_with("sqlite_") => {}
            ["insert", "into", table, ..] => {
                self.fills_other_tables |= !self.tables.contains(table);
                let fills_old_table = self.fills_other_tables && !self.defers_keys;
                // An upsert can start an action, a migration copies rows, and the writer of a pipe waits for returned ones.
                let is_plain = !Tokens::new(sql).any(|it| it.is("update") || it.is("select") || it.is("returning"));
                return is_plain && !fills_old_table && !self.may_delete;
            }
            ["create", "table", "if", "not", "exists", table, next]
            | ["create", "table", table, next, ..]
            | ["create", "virtual", "table", table, next, ..] => {
                self.tables.insert(table.to_owned());
                self.children
                    .extend(has_keyword(sql, "references").then(|| table.to_owned()));
                // The rows of a generated dump do not conflict with each other.
                self.may_delete |= !self.is_generated() && has_keyword(sql, "replace");
                return next != ".";
            }
            ["drop", "table", "if", "exists", table, ";"] | ["drop", "table", table, ";"] => {
                self.dropped.insert(table.to_owned());
                return !self.tables.contains(table);
            }
            ["create", "trigger", ..] => self.may_delete = true,
            ["begin", ref rest @ ..] => {
                self.is_transaction |= is_first && rest == ["transaction", ";"];
                self.has_begun = true;
            }
            ["commit" | "end", ..] => self.has_committed = true,
            ["pragma", "defer_foreign_keys", "=", "true" | "on" | "1", ..] => self.defers_keys |= is_first,
            ["create", "index" | "unique" | "view", ..]
            | ["pragma", "writable_schema" | "user_version" | "application_id", "=", ..]
            | ["delete", "from", "sqlite_sequence", ..]
            | ["drop", "index" | "view" | "trigger", ..]
            | ["analyze", ..] => {}
            _ => return false,
        }
        true
    }
}

/// Returns a token without its quotes.
fn lower_case(token: Token<&[u8]>) -> String {
    let bytes: Vec<u8> = content(token.text).collect();
    String::from_utf8_lossy(&bytes).to_ascii_lowercase()
}

pub(crate) fn has_keyword(sql: &[u8], keyword: &str) -> bool {
    Tokens::new(sql).any(|token| token.is(keyword))
}

/// Returns true if a truncated dump may end with these bytes.
fn is_cut_off(sql: &[u8]) -> bool {
    sql.starts_with(b"CREATE ") || b"CREATE".starts_with(sql) || b"INSERT INTO".starts_with(sql)
}
