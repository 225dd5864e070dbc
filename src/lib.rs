//! Exposes dqlite (SQLite replicated with Raft) through a C ABI. docs/internals/architecture.md describes the modules, and
//! tests/architecture.rs checks the dependencies between them.

mod client;
mod consensus;
mod db;
mod engine;
mod error;
mod extension;
mod ffi;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod handle;
mod limits;
mod listener;
mod log;
mod memory;
mod metrics;
#[cfg(test)]
#[path = "../benches/micro.rs"]
mod micro;
mod net;
mod node;
mod pages;
mod queue;
mod receipts;
mod render;
mod secret;
mod sessions;
mod statements;
mod store;
#[cfg(any(test, fuzzing))]
mod testing;
mod tls;
mod wire;
