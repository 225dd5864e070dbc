//! A folder whose SQLite databases are replicated (docs/internals/run.md).
//!
//! A module uses only those in the rows below its own.
//!
//! | modules | job |
//! | --- | --- |
//! | `served`, `export`, `undelete` | serve a folder; turn it back into files; bring a database back |
//! | `socket`, `first_start` | listen for the preloaded library; import the files that exist at a start |
//! | `ordinary` | connects the replication of ordinary files |
//! | `answers`, `direct`, `agreement` | answer the library's messages; and the mount's calls; choose whose files are imported |
//! | `guard`, `client`, `listing` | watch for local databases; talk to one process; list the databases |
//! | `snapshots`, `replacements`, `directories`, `upkeep` | read and write databases as files; rename directories; background work |
//! | `requests` | takes a request to its end, with its import or export |
//! | `follow` | applies the other hosts' changes |
//! | `steps`, `observe`, `outside` | carry out the machine's plans; describe a path for it; databases beyond the folder |
//! | `folder`, `permissions` | this host's state and placeholders; their modes and owners |
//! | `flocks`, `tail` | keep programs' locks when a file is replaced; the bytes after a database's last page |
//! | `plain`, `journal`, `placeholder`, `lent`, `catalog`, `refusal` | SQLite files; their stand-ins; the list of databases; programs' errors |
//! | `machine`, `writers` | all decisions about paths; who writes a file. Neither has I/O |
//! | `rule`, `readers`, `record`, `users`, `alarms`, `fence`, `host`, `pruned`, `untouched`, `waits` | which paths are replicated, and other basics |

#![forbid(unsafe_code)]

mod agreement;
mod alarms;
mod answers;
mod catalog;
mod client;
mod direct;
mod directories;
mod export;
pub mod fence;
mod first_start;
mod flocks;
mod folder;
mod follow;
mod guard;
mod host;
mod journal;
mod lent;
mod listing;
mod machine;
mod observe;
mod ordinary;
mod outside;
mod permissions;
mod placeholder;
mod plain;
mod pruned;
mod readers;
mod record;
mod refusal;
mod replacements;
mod requests;
mod rule;
mod served;
mod snapshots;
mod socket;
mod steps;
mod tail;
mod undelete;
pub mod untouched;
mod upkeep;
mod users;
mod waits;
mod writers;

pub use catalog::{CATALOG, Catalog, Deleted, LIVE_PATHS, Opener, all_databases, live_paths};
pub use direct::{Direct, Mover, Overwrite};
pub use dqlitepy_run_protocol as protocol;
pub use export::export;
pub use first_start::Waiting;
pub use guard::ADVICE;
pub use host::{Event, Host, Options, lock};
pub use listing::{Listed, list, list_served};
pub use ordinary::{Barrier, Databases};
pub use outside::Outside;
pub use record::{Record, data_directory, utf8};
pub use rule::{Patterns, Rule, with_suffix};
pub use served::Served;
pub use undelete::undelete;
pub use users::refuse_others;
pub use waits::Waits;
