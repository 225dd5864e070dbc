//! Reads and writes the files of a data directory.

pub(super) mod access;
pub(super) mod attached;
pub(super) mod busy;
pub(super) mod claims;
pub(super) mod cluster_identity;
mod copies;
pub(super) mod disk_probe;
pub(super) mod doubt;
pub(super) mod extension_settings;
pub(super) mod files;
pub(crate) mod holder;
pub(super) mod inspect;
pub(super) mod lock_watch;
pub(super) mod node_id;
mod original;
pub(crate) mod reading;
pub(super) mod rehearsal;
pub(super) mod storage_settings;
pub(crate) mod target;
pub(super) mod tls_settings;
mod yaml;
