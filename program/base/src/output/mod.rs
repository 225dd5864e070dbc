//! Rows as text, in the modes of sqlite3. Knows nothing of where the text goes.

mod columns;
mod format;
mod number;
mod printer;
mod text;

pub(crate) use format::{Format, Mode};
pub(crate) use printer::{Printer, values_of};
pub(crate) use text::{for_terminal, identifier, quoted_identifier};
