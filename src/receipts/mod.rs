//! Decides, without I/O, whether a write whose response was lost has been committed (docs/internals/adr/0017).
//!
//! The leader appends a receipt (the write's result) to the log entry of each transaction. Every member remembers the last
//! receipt of each writer (client connection). The simulator compiles this module alone, so it depends on no other module of the
//! library.

mod format;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use format::{Receipt, trailer_size, write_trailer};
pub(crate) use table::{Outcome, Question, Standing, Table};
