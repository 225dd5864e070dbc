//! Keeps a running node in its cluster: it joins, checks the other members and assigns roles.

pub(super) mod join;
mod leadership;
pub(super) mod maintenance;
pub(super) mod member_checks;
pub(super) mod standing;
mod taken_address;
mod verdict;
