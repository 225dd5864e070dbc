//! The commands that show and change the members of a cluster, and its sessions and statements.

#![forbid(unsafe_code)]

mod activate;
pub mod applicant;
mod change;
mod expiry;
mod findings;
pub mod leases;
mod note;
mod refusal;
pub mod sessions;
pub mod statements;
mod status;
mod survey;
mod survival;
mod suspension;
mod verdict;

pub use activate::{Activate, activate};
pub use change::{add, assign, remove, transfer};
pub use expiry::{EXPIRY_REMEDY, expiring};
pub use findings::{Finding, findings};
pub use note::{BackupState, Note, SqlState};
pub use status::{Status, status};
pub use survey::{Database, Member, Survey, leader_of};
pub use survival::hazards;
pub use suspension::without_program;
pub use verdict::{MIXED_MODES_REMEDY, Verdict, member_fault, mixed_modes, only_copy};
