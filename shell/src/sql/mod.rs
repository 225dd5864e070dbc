//! SQL as text: where a statement ends, and files that hold statements.

mod raw_bytes;
mod source;
mod splitter;
mod tokens;

pub(crate) use raw_bytes::to_utf8;
pub(crate) use source::{Source, open, protect_line_ends};
pub(crate) use splitter::{Splitter, Statement};
pub(crate) use tokens::words;
