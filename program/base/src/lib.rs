//! What all parts of the program share: the error type, the log, the terminal and the forms of output.
//!
//! A module uses only those in the rows below its own.
//!
//! | module | holds |
//! | --- | --- |
//! | `report` | tables and JSON of the subcommands |
//! | `terminal` | signals, progress, questions, the pager, output files, and the receiver of the crate `log` |
//! | `output` | rows as text, in the modes of sqlite3 |
//! | `failure` | errors, their causes and exit codes |
//! | `durations`, `timestamps` | lengths of time and readings of the clock, as text |

#![forbid(unsafe_code)]

pub mod durations;
pub mod failure;
pub mod output;
pub mod report;
pub mod terminal;
pub mod timestamps;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex even if it is poisoned: the program's lists and tables stay valid after a panic.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
