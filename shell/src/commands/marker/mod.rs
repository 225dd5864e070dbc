//! The commands `marker` and `convert`, which put a marker where a program expects its SQLite file.

mod convert;
mod create;
// Shared with the extension, so that both give a new directory the same owner.
#[path = "../../../../src/extension/directory.rs"]
mod directory;
mod options;
pub(crate) mod paths;
pub(crate) mod users;

pub(crate) use convert::convert;
pub(crate) use create::create;
pub(crate) use options::MarkerOptions;
