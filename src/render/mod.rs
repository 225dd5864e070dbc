//! Writes rows and metrics as text.

#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod json;
pub(crate) mod metrics;
mod number;
mod pickle;
mod text;
mod time;
mod tree;

pub(crate) use json::{JsonArray, members, quote_integers};
pub(crate) use pickle::Pickle;
pub(crate) use time::sql_time;
pub(crate) use tree::Tree;
