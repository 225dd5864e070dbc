//! Writes histories and deletes old ones. A single backup needs no more than this.

pub mod absences;
pub mod ages;
pub mod files_first;
pub mod job;
pub mod metrics;
pub mod retention;
pub mod setback;
pub mod single;
pub mod snapshot;
pub mod writer;
