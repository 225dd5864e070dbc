//! Derives the rows that differ between two states of a SQLite database from their b-tree pages.
//!
//! The crate needs no SQLite and does no I/O: it reads through [`Source`], and sorts large sets through [`Scratch`].
//! Malformed pages give an error. A module uses only those in the rows below its own.
//!
//! | module | job |
//! | --- | --- |
//! | `compare` | pairs tables and rows of two states; finds the subtrees that two states share |
//! | `database` | one state: its schema and its rows |
//! | `schema` | what the CREATE statements say about records, keys and virtual tables |
//! | `file` | SQLite's file format: header, pages, cells, records and the write-ahead log |
//! | `schema_text` | names and statements that are not UTF-8 |
//! | `value`, `error` | values and errors |

#![forbid(unsafe_code)]

mod compare;
mod database;
mod error;
mod file;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod schema;
pub mod schema_text;
#[cfg(test)]
mod tests;
mod value;

pub use compare::{Change, Comparison, Matching, Scratch, ScratchFile, SharedPages, TablePair, Tracker};
pub use database::{Database, Row};
pub use error::{Error, Result};
pub use file::{Source, WithWal};
pub use schema::{Column, KeyPart, Kind, Object, Schema, Table, Trigger};
pub use value::{Encoding, Value};
