//! Replicates the ordinary files of a folder that one host writes (docs/internals/files.md).
//!
//! A module uses only those in the rows below its own.
//!
//! | modules | job |
//! | --- | --- |
//! | `service` | changes between waiting and being active; exports the files |
//! | `first_start`, `active` | unite the hosts' files; decide when the active host stores what |
//! | `round`, `mirror` | store the changes of some paths; make the folder equal to the stored files |
//! | `placing`, `upload` | write, remove or set aside one file; send one file's content |
//! | `hazards` | follows the files that change without a closing event |
//! | `replica` | this host's state |
//! | `writer`, `watcher`, `index` | write the database; turn inotify's events into paths; remember what this host has |
//! | `store`, `gate` | the database; where commits wait |
//! | `selection` | chooses paths |
//! | `kinds`, `node_files` | recognize databases' files and process ids; the files of data directories |
//! | `holders`, `volumes` | find a file's writers; file systems in the folder |
//! | `tree` | reaches paths without following links |
//! | `entry` | describes a file |

#![forbid(unsafe_code)]

mod active;
mod entry;
mod first_start;
mod gate;
mod hazards;
mod holders;
mod index;
mod kinds;
mod mirror;
mod node_files;
mod placing;
mod replica;
mod round;
mod selection;
mod service;
mod store;
mod tree;
mod upload;
mod volumes;
mod watcher;
mod writer;

pub use first_start::FirstStart;
pub use hazards::{UNSAFE_REMEDY, unsafe_files};
pub use index::{INDEX_FILE, is_indexed};
pub use selection::Selection;
pub use service::{Files, export, local_files};
pub use store::{DATABASE, is_in_use, problem, revive};
