//! A *view* shows a replicated database to one SQLite connection as a file with a private WAL, and infers the connection's
//! transactions from its system calls (docs/internals/mount.md). This crate has no I/O and no clock.
//!
//! | module | job |
//! | --- | --- |
//! | `view` | the state machine: locks, snapshots and commits |
//! | `wal` | finds the write that completes a commit, and refuses writes that it does not understand |
//! | `index` | the content of the `-shm` file |
//! | `patience` | when a refused writer waits in the leader's queue |
//! | `guesses` | which transactions take the write lock before they read |
//! | `prelude` | the first transaction of a read-only connection |
//! | `types` | what a view needs and returns |

#![forbid(unsafe_code)]

mod guesses;
mod index;
#[cfg(test)]
mod model;
mod patience;
mod prelude;
mod types;
mod view;
mod wal;

pub use guesses::Guesses;
pub use index::INDEX_SIZE;
pub use prelude::PROBED_PAGE_SIZE;
pub use types::{Database, Failure, Lock, Notice, PAGE_SIZE, Result, Snapshot, Spool};
pub use view::{LOCK_BYTES, TICK, View};
pub use wal::WAL_HEADER;
