//! Exposes dqlite (SQLite replicated with Raft) through a C ABI. docs/internals/architecture.md describes the modules, and
//! tests/architecture.rs checks the dependencies between them.

mod db;
mod engine;
mod extension;
mod ffi;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod handle;
mod listener;
#[cfg(test)]
#[path = "../benches/micro.rs"]
mod micro;
mod monitoring;
mod node;
mod open;
mod queue;
mod render;
mod settings;
mod statements;

#[cfg(test)]
use dqlitepy_client::fake_replies;
use dqlitepy_client::{client, net, tls};
use dqlitepy_common::secret;
use dqlitepy_core::{belonging, consensus, error, freshness, page_cache, pages, raft_log, receipts, store, wire};
#[cfg(any(test, fuzzing))]
use dqlitepy_os::testing;
use dqlitepy_os::{fork, limits, log, memory, metrics, sys};
