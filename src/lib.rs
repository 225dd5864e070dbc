//! dqlite behind a C ABI. docs/internals/architecture.md describes the modules; calls go in one direction, from `ffi`:
//! ffi -> handle -> queue -> node -> db -> client -> wire -> net, with the door beside and the engine at the bottom.

mod client;
mod consensus;
mod db;
mod door;
mod engine;
mod error;
mod extension;
mod ffi;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod handle;
mod limits;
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
#[cfg(any(test, fuzzing))]
mod testing;
mod tls;
mod wire;
