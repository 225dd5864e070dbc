//! Replicates the ordinary files of a folder that one host writes (docs/internals/files.md).
//!
//! A module uses only those in the rows below its own.
//!
//! | modules | job |
//! | --- | --- |
//! | `service` | changes between waiting and being active; exports the files |
//! | `first_start`, `active` | unite the hosts' files; decide when the active host stores what |
//! | `round`, `mirror` | store the changes of some paths; make the folder equal to the stored files |
//! | `rescue` | copies the stored files that a changed folder is about to replace |
//! | `placing` | writes, removes or sets aside one file |
//! | `upload`, `cut`, `download` | send one file's content; send only its marked blocks; fetch it |
//! | `tidy`, `retention` | decide when the room of deleted files returns; how long backups need them |
//! | `recorder` | takes the mount's changes |
//! | `hazards` | follows the files that change without a closing event |
//! | `authors` | tells an operator's edits from unsynced writes and from damage |
//! | `replica` | this host's state |
//! | `checkpoint`, `aside` | flush the folder; keep the files that are set aside |
//! | `writer`, `watcher`, `index` | write the database; turn inotify's events into paths; remember what this host has |
//! | `store`, `gate` | the database; where commits wait |
//! | `chunks`, `order` | the rows of a content; where the mount waits |
//! | `outage` | ends waits if the cluster lacks a leader |
//! | `room` | the statements that free contents and pages |
//! | `patch`, `turns` | decide what a cut sends, and when it is made, without I/O |
//! | `batch`, `suspects` | send a transaction as one request; decide which closed files need the mount |
//! | `busy` | notes which files are about to change |
//! | `selection` | chooses paths |
//! | `kinds`, `node_files` | recognize databases' files and process ids; the files of data directories |
//! | `holders`, `volumes` | find a file's writers; file systems in the folder |
//! | `tree` | reaches paths without following links |
//! | `entry`, `hash` | describe a file; hash its content |

#![forbid(unsafe_code)]

mod active;
mod aside;
mod authors;
mod batch;
mod busy;
mod checkpoint;
mod chunks;
mod cut;
mod download;
mod entry;
mod first_start;
mod gate;
mod hash;
mod hazards;
mod holders;
mod index;
mod kinds;
mod mirror;
mod node_files;
mod order;
mod outage;
mod patch;
mod placing;
mod recorder;
mod replica;
mod rescue;
mod retention;
mod room;
mod round;
mod selection;
mod service;
mod store;
mod suspects;
mod tidy;
mod tree;
mod turns;
mod upload;
mod volumes;
mod watcher;
mod writer;

pub use aside::{ASIDE, Aside};
pub use first_start::FirstStart;
pub use hazards::{UNSAFE_REMEDY, unsafe_files};
pub use index::{INDEX_FILE, is_indexed};
pub use patch::Edit;
pub use recorder::{Recorder, Turn};
pub use retention::TermWithoutBackups;
pub use selection::Selection;
pub use service::{Files, OlderMember, export, local_files};
pub use store::{DATABASE, Unrevived, awaits_upgrade, is_in_use, problem, revive, totals};
