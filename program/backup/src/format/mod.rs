//! The names and the content of the files in a store, which docs/internals/backup-format.md specifies.

pub mod codec;
pub mod names;
pub mod notes;
pub mod paths;
