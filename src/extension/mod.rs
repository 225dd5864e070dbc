//! Presents a replicated database as a file of pages to the host, which is the application's own SQLite
//! (docs/using/extension.md). `ffi::extension` builds the VFS on this module.

mod access;
mod auto_vacuum;
mod database;
mod file;
mod guessed_locks;
mod handover;
mod host;
mod journal;
mod locking;
mod openers;
mod page_map;
mod pager;
mod pragmas;
mod rehearsal;
mod schema;
mod write_behind;

use dqlitepy_common::directory;
use dqlitepy_session_rules::snapshot;
pub(crate) use file::{File, Level};
pub(crate) use host::{Host, Place, Running};
pub(crate) use journal::Journal;
pub(crate) use pager::Pager;
pub(crate) use pragmas::{Answer, Pragmas};
pub(crate) use snapshot::RUN_AGAIN;
