//! Decides, without I/O, whether a write whose answer was lost has been committed (docs/internals/adr/0017).
//!
//! The leader appends a receipt to the log entry of each transaction, and every member remembers the last receipt of each
//! writer. The simulator compiles this module alone, so it uses nothing else of the library.

mod format;
mod table;
#[cfg(test)]
mod tests;

pub(crate) use format::{Receipt, trailer_size, write_trailer};
pub(crate) use table::{Outcome, Question, Standing, Table};
