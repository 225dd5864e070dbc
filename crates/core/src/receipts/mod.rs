//! Decides, without I/O, whether a write whose response was lost has been committed (docs/internals/adr/0017).
//!
//! A *receipt* is the result of a write, and a *writer* is a client connection. The leader appends a receipt to the log entry of
//! each transaction. Every member remembers the last receipt of each writer.
//!
//! This module depends on no other module of the library, because tests/simulation compiles it separately.

mod format;
mod table;
#[cfg(test)]
mod tests;

pub use format::{Receipt, count_in, trailer_size, write_trailer};
pub use table::{Outcome, Question, Standing, Table};
