//! A folder whose SQLite databases are replicated (docs/internals/run.md).
//!
//! A module uses only those in the rows below its own.
//!
//! | modules | job |
//! | --- | --- |
//! | `served`, `export`, `undelete` | serve a folder; turn it back into files; bring a database back |
//! | `socket`, `first_start` | answer the preloaded library; import the files that exist at a start |
//! | `guard`, `requests`, `agreement` | watch for local databases; open, delete and rename; choose whose files are imported |
//! | `upkeep` | follows the catalog, and purges deleted databases |
//! | `folder` | keeps the placeholders in step with the catalog |
//! | `plain`, `placeholder`, `catalog` | SQLite files; their stand-ins; the list of databases |
//! | `rule`, `readers`, `record`, `users`, `alarms`, `host`, `error` | which paths are replicated, and other basics |

#![forbid(unsafe_code)]

mod agreement;
mod alarms;
mod catalog;
mod error;
mod export;
mod first_start;
mod folder;
mod guard;
mod host;
mod placeholder;
mod plain;
mod readers;
mod record;
mod requests;
mod rule;
mod served;
mod socket;
mod undelete;
mod upkeep;
mod users;

pub use catalog::{CATALOG, Catalog, Deleted, LIVE_PATHS, Opener, all_databases, live_paths};
pub use dqlitepy_run_protocol as protocol;
pub use error::{Error, Result};
pub use export::export;
pub use guard::ADVICE;
pub use host::{Event, Host, Options};
pub use record::{Record, data_directory, utf8};
pub use rule::{Rule, with_suffix};
pub use served::Served;
pub use undelete::undelete;
pub use users::refuse_others;
