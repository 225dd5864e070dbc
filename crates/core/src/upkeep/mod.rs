//! Decides what a node frees, and when: log, snapshots and memory (`growth`, `schedule`), the pages that old readers keep, and the
//! write locks of vanished clients and of readers.
//!
//! The glue measures, runs the timers and acts. It holds the structs, which begin zeroed.

pub mod growth;
pub mod guessed_locks;
pub mod old_readers;
mod schedule;
pub mod silent_clients;
