//! The commands that show and change the members of a cluster, and its sessions.

mod change;
pub(crate) mod sessions;
mod status;
mod verdict;

pub(crate) use change::{add, assign, remove, transfer};
pub(crate) use status::{Status, look, status};
pub(crate) use verdict::{member_fault, only_copy};
