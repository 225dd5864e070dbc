//! Holds what all of libdqlitepy needs from its process: fork handling, system calls, the log, limits, memory and metrics.
// These lints are for published interfaces. Here they would ask for functions that nothing calls.
#![allow(clippy::new_without_default, clippy::len_without_is_empty)]

pub mod flock;
pub mod fork;
pub mod limits;
pub mod log;
pub mod memory;
pub mod metrics;
pub mod stderr;
pub mod sys;
pub mod testing;
pub mod time_zone;
pub mod unnamed_file;

use dqlitepy_common::secret;
use dqlitepy_core::error;
