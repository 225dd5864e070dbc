//! The commands that show and change the members of a cluster, and its sessions.

mod activate;
mod change;
pub(crate) mod leases;
pub(crate) mod sessions;
mod status;
mod survey;
mod suspension;
mod verdict;

pub(crate) use activate::{Activate, activate};
pub(crate) use change::{add, assign, remove, transfer};
pub(crate) use status::{Status, status};
pub(crate) use survey::{Database, Member, Survey, leader_of};
pub(crate) use suspension::without_program;
pub(crate) use verdict::{MIXED_MODES_REMEDY, Verdict, member_fault, mixed_modes, only_copy};
