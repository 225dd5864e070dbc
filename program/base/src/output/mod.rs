//! Rows as text, in the modes of sqlite3. Knows nothing of where the text goes.

mod columns;
mod format;
mod number;
mod printer;
mod text;

pub use format::{Format, Mode};
pub use printer::{Printer, values_of};
pub use text::{for_terminal, identifier};
