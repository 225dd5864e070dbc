//! Replaces the sockets, threads and files that the page protocol needs, and runs programs on it.

mod availability;
pub(crate) mod client;
mod database;
mod early;
mod instances;
mod local_reads;
pub(crate) mod model;
mod programs;
mod replays;
mod session;
mod shared_state;
mod storage;
mod workers;
pub(crate) mod world;
