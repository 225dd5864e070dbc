//! Presents a replicated database as a file of pages to the host, which is the application's own SQLite
//! (docs/using/extension.md). `ffi::extension` builds the VFS on this module.

mod access;
mod database;
mod file;
mod guessed_locks;
mod handover;
mod host;
mod journal;
mod locking;
mod lookup;
mod openers;
mod page_map;
mod pager;
mod pragmas;
mod rehearsal;
mod role;
mod schema;
mod settings;
mod write_behind;

use dqlitepy_common::{aliases, directory, marker};
use dqlitepy_session_rules::snapshot;
pub(crate) use file::{File, Level};
pub(crate) use host::{Host, Place, Running};
pub(crate) use journal::Journal;
pub(crate) use lookup::{Opener, look_up, warning_about, was_marker};
pub(crate) use pager::Pager;
pub(crate) use pragmas::{Answer, Pragmas};
pub(crate) use role::Role;
pub(crate) use settings::{Cluster, Settings};
pub(crate) use snapshot::RUN_AGAIN;
