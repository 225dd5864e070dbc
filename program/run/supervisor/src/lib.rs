//! `dqlitepy run`: runs a node and a program, and replicates the program's SQLite databases (docs/internals/run.md).
//!
//! A module uses only those in the rows below its own.
//!
//! | modules | job |
//! | --- | --- |
//! | `host`, `attach`, `manage` | the commands `run`, `run --attach` and `folder` |
//! | `instances` | starts and restarts the program when this host may run it |
//! | `files`, `settings`, `strays` | connect `--files`; publish the settings; find databases outside a mount |
//! | `tenant`, `mode`, `leaving` | keep a lease; agree on `--one-instance`, and report to the cluster; keep the node for the others' last writes |
//! | `supervisor` | waits for the program and passes signals on |
//! | `reaper` | the process that ends the program's processes, also if `run` dies |
//! | `deadlines`, `mount`, `tether` | carry the lease to the reapers; connect `--mount`; end the program if its reaper is killed |
//! | `countdown` | measures the time until an ending program is killed |
//! | `activity`, `member`, `companion` | the program's state; calls to the cluster; hooks around each start |
//! | `grant` | one grant of a lease |
//! | `program`, `descendants`, `privacy` | check and start the program; find and end its processes; decide whom the node serves |
//! | `reporter`, `starting`, `parts`, `options`, `check`, `clock`, `periodic`, `status` | the messages of the crate `dqlitepy-folder`, and other basics |

#![deny(unsafe_code)]

mod activity;
mod attach;
mod check;
mod clock;
mod companion;
mod countdown;
mod deadlines;
mod descendants;
mod files;
mod grant;
mod host;
mod instances;
mod leaving;
mod manage;
mod member;
mod mode;
mod mount;
mod options;
mod parts;
mod periodic;
mod privacy;
mod program;
mod reaper;
mod reporter;
mod settings;
mod starting;
mod status;
mod strays;
mod supervisor;
mod tenant;
mod tether;

pub use files::NEEDS_CHOICE;
pub use manage::FolderCommand;
pub use options::{Launch, Run};
pub use reaper::launch;

/// Runs the program to its end, and returns the exit code.
pub fn run(options: Run) -> i32 {
    dqlitepy_c_library::limit_heaps();
    let ended = match &options.attach {
        Some(directory) => attach::run(directory, &options.program),
        None => host::run(options).inspect(|code| {
            if ![0, 143].contains(code) {
                dqlitepy_base::terminal::notify_status(&format!("the program has ended with the exit code {code}"));
            }
        }),
    };
    ended.unwrap_or_else(status::Exit::report)
}
