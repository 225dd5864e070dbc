//! The database that holds the cluster's files.

pub(crate) mod batch;
pub(crate) mod chunks;
pub(crate) mod room;
pub(crate) mod store;
