//! Exposes the decisions of the core crate to the C glue. The library and the simulator both link these functions.
//!
//! Functions that need SQLite, a directory or a node's memory budget are in src/engine.

pub mod boundary;
mod consensus;
mod receipts;
mod upkeep;
