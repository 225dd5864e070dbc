//! The members of a cluster: how they are, and changes of them.

mod change;
mod status;
mod verdict;

pub(crate) use change::{add, assign, remove, transfer};
pub(crate) use status::{Status, status};
