//! Replicates the ordinary files of a folder that one host writes (docs/internals/files.md).
//!
//! A module uses only those in the rows below its own.
//!
//! | modules | job |
//! | --- | --- |
//! | `service`, `first_start` | change between waiting and being active; unite the hosts' files |
//! | `follow`, `publish` | bring the stored files into the folder; store the folder's changes |
//! | `fate` | chooses between a local and a stored file, without I/O |
//! | `local` | this host's index, watcher and flushes |
//! | `ordering` | where the program's changes are noted, and its commits and syncs wait |
//! | `stored` | the database |
//! | `file` | describes, reaches and chooses single files |

#![forbid(unsafe_code)]

mod fate;
mod file;
mod first_start;
mod follow;
mod local;
mod ordering;
mod publish;
mod service;
mod stored;

pub use file::patch::Edit;
pub use file::selection::Selection;
pub use first_start::FirstStart;
pub use follow::aside::{ASIDE, Aside};
pub use local::index::{INDEX_FILE, is_indexed};
pub use ordering::recorder::{Recorder, Turn};
pub use publish::hazards::{UNSAFE_REMEDY, unsafe_files};
pub use publish::retention::TermWithoutBackups;
pub use service::{Files, export, local_files};
pub use stored::store::{DATABASE, Unrevived, is_in_use, problem, revive, totals};
