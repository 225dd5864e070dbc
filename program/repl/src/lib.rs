//! Runs SQL and dot commands, from a prompt or a script.

#![forbid(unsafe_code)]

mod applied;
pub mod database;
pub mod dot;
mod loading;
pub mod prompt;
pub mod script;
pub mod shell;
mod sql;

pub use sql::Source;
