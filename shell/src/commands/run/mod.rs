//! `dqlitepy run`: runs a node and a program, and replicates the program's SQLite databases (docs/internals/run.md).
//!
//! A module uses only those in the rows below its own.
//!
//! | modules | job |
//! | --- | --- |
//! | `host`, `attach`, `manage`, `export` | the commands `run`, `run --attach` and `folder` |
//! | `socket`, `first_start` | answer the preloaded library; import the files that exist at a start |
//! | `guard`, `requests`, `agreement` | watch for local databases; open, delete and rename; choose whose files are imported |
//! | `upkeep` | follows the catalog, and purges deleted databases |
//! | `folder`, `supervisor` | keep the placeholders in step with the catalog; wait for the program and pass signals on |
//! | `plain`, `placeholder`, `catalog`, `program` | SQLite files; their stand-ins; the list of databases; the program's start |
//! | `rule`, `readers`, `record`, `starting`, `parts`, `alarms`, `options`, `status`, `protocol` | which paths are replicated, and other basics |

mod agreement;
mod alarms;
mod attach;
mod catalog;
mod export;
mod first_start;
mod folder;
mod guard;
mod host;
mod manage;
mod options;
mod parts;
mod placeholder;
mod plain;
mod program;
#[path = "../../../../preload/src/protocol.rs"]
mod protocol;
mod readers;
mod record;
mod requests;
mod rule;
mod socket;
mod starting;
mod status;
mod supervisor;
mod upkeep;

pub(crate) use manage::FolderCommand;
pub(crate) use options::{Launch, Run};
pub(crate) use program::launch;

/// Runs the program to its end, and returns the exit code.
pub(crate) fn run(options: Run) -> i32 {
    let ended = match &options.attach {
        Some(directory) => attach::run(directory, &options.program),
        None => host::run(options),
    };
    ended.unwrap_or_else(status::Exit::report)
}
