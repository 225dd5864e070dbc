//! What this host knows about its folder.

pub(crate) mod checkpoint;
pub(crate) mod index;
pub(crate) mod replica;
pub(crate) mod watcher;
