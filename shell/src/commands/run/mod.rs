//! `dqlitepy run`: runs a node and a program, and replicates the program's SQLite databases (docs/internals/run.md).
//!
//! A module uses only those in the rows below its own.
//!
//! | modules | job |
//! | --- | --- |
//! | `host`, `attach`, `manage` | the commands `run`, `run --attach` and `folder` |
//! | `supervisor` | waits for the program and passes signals on |
//! | `reaper` | the process that ends the program's processes, also if `run` dies |
//! | `program`, `descendants`, `privacy` | check and start the program; find and end its processes; decide whom the node serves |
//! | `reporter`, `starting`, `parts`, `options`, `status` | the messages of the crate `dqlitepy-folder`, and other basics |

mod attach;
mod descendants;
mod host;
mod manage;
mod options;
mod parts;
mod privacy;
mod program;
mod reaper;
mod reporter;
mod starting;
mod status;
mod supervisor;

pub(crate) use manage::FolderCommand;
pub(crate) use options::{Launch, Run};
pub(crate) use reaper::launch;

/// Runs the program to its end, and returns the exit code.
pub(crate) fn run(options: Run) -> i32 {
    let ended = match &options.attach {
        Some(directory) => attach::run(directory, &options.program),
        None => host::run(options),
    };
    ended.unwrap_or_else(status::Exit::report)
}
