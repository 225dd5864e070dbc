//! The command line: its definition, its parsing and the manual page.

mod as_service;
mod attached;
mod configured;
mod environment;
mod help;
pub(crate) mod invocation;
pub(crate) mod manual;
pub(crate) mod options;
mod settings;
mod values;
