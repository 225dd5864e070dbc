//! Holds the library's decisions: the rules of consensus, receipts, the protocol's messages, the log store and the page store.
//!
//! The crate opens no file or socket and links no C, so the simulator and the property tests can drive all of it.

pub mod belonging;
pub mod commit;
pub mod consensus;
pub mod error;
pub mod frames;
pub mod freshness;
pub mod page_cache;
pub mod pages;
pub mod raft_log;
pub mod receipts;
pub mod store;
pub mod upkeep;
pub mod variation;
pub mod wire;
