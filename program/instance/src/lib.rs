//! Decides when and where `dqlitepy run` runs its program (docs/internals/one-instance.md).
//!
//! There is no I/O here, so the simulator runs the same code. Each time is a reading of one host's monotonic clock.

#![forbid(unsafe_code)]

mod departure;
mod health;
mod restarts;

pub use departure::{LONGEST_STAY, Outlook, Stage, Step};
pub use dqlitepy_common::lease::{
    Candidate, Claim, Deadlines, Lease, Move, NAMES_OF_RUN, Order, RESTORER, SCHEMA, Tenure, fence_of,
};
pub use health::{Condition, Health};
pub use restarts::{Restart, Restarts};
