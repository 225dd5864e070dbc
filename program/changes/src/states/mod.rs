//! Gets states of a database from files, from a store and from the cluster.

pub(crate) mod file;
pub(crate) mod live;
pub(super) mod mirror;
pub(super) mod past;
