//! Runs a node in this process.
//!
//! The modules are layered, from `handle` down to `config`. tests/architecture.rs has their order.

mod config;
mod directory;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod handle;
mod instance;
mod launch;
mod membership;
mod replica;
pub(crate) mod settings;
mod start;
mod survey;
#[cfg(test)]
pub(crate) mod tests;

pub(crate) use config::{Access, Config, Goal, switch_of_environment};
pub(crate) use directory::attached::{AttachedNode, Wishes};
pub(crate) use directory::claims::STARTS;
pub(crate) use directory::files::{Entry, load_info};
pub(crate) use directory::inspect::{Directory, Extraction, addresses, extract, inspect, verify};
pub(crate) use directory::{holder, target};
pub(crate) use handle::Node;
pub(crate) use handle::health::Probe;
pub(crate) use handle::keeper::open_reads::OpenRead;
pub(crate) use handle::keeper::{Keeper, Place};
pub(crate) use handle::metrics::{figures, metrics_of_all};

pub(crate) use crate::belonging::Bootstrap;
pub(crate) use crate::wire::LeaderPriority;
