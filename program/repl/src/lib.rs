//! Runs SQL and dot commands, from a prompt or a script.

mod applied;
pub(crate) mod database;
pub(crate) mod dot;
pub(crate) mod prompt;
pub(crate) mod script;
pub(crate) mod shell;
