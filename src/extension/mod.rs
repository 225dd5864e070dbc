//! Shows a replicated database to the host's own SQLite as a file of pages (docs/using/extension.md). `ffi::extension` is the VFS on top.

mod cache;
mod database;
mod file;
mod keeper;
mod marker;
mod settings;
mod snapshot;

pub(crate) use file::{File, Host, Level};
pub(crate) use settings::Settings;
