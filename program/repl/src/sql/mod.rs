//! SQL as text: where a statement ends, and files that hold statements.

mod dump;
mod raw_bytes;
mod source;
mod splitter;

use dqlitepy_common::sql::{Class, pieces, unquoted};

pub(crate) use dump::{Dump, has_keyword};
pub(crate) use raw_bytes::to_utf8;
pub use source::Source;
pub(crate) use source::{open, protect_line_ends};
pub(crate) use splitter::{Splitter, Statement, may_have_rows, only_changes_rows};

/// Returns the keywords, names and literals of a statement, in upper case and without quotes.
pub(crate) fn words(sql: &str) -> impl Iterator<Item = String> {
    pieces(sql.as_bytes())
        .filter(|(class, _)| matches!(class, Class::Word | Class::Quoted | Class::String | Class::Number))
        .filter_map(|(_, bytes)| Some(String::from_utf8_lossy(&unquoted(bytes)?).to_ascii_uppercase()))
}
