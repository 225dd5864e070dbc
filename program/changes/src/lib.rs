//! The commands that show, undo and follow changed rows. The crate `dqlitepy_rows` finds those rows.
//!
//! | module | job |
//! | --- | --- |
//! | `diff` with `timeline` and `script`, `undo`, `changes` | the commands |
//! | `missing_rows` | copies the rows that a database lacks, for `restore` |
//! | `states` | gets states from files, a store or the cluster |
//! | `render` | writes changes as JSON and SQL |
//! | `triggers` | decides which triggers run while changes are applied |
//! | `references`, `dependents` | check foreign keys, and find the tables whose rows were lost together with others |
//! | `selection` | chooses tables and counts their changes |

#![forbid(unsafe_code)]

mod changes;
mod dependents;
mod diff;
pub mod missing_rows;
mod references;
mod render;
mod script;
mod selection;
mod states;
mod timeline;
mod triggers;
mod undo;

use clap::Subcommand;

pub use states::file::FileState;

use dqlitepy_base::failure::Result;

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Show the rows that differ between two times of a backup, a backup and the cluster, or two SQLite files
    Diff(diff::Diff),
    /// Revert the changes of rows between two times, and keep later writes
    Undo(undo::Undo),
    /// Follow a database, and print its changed rows as JSON or post them to a webhook
    Changes(changes::Changes),
}

impl Command {
    pub fn run(&self) -> Result<i32> {
        match self {
            Self::Diff(options) => diff::diff(options),
            Self::Undo(options) => undo::undo(options),
            Self::Changes(options) => changes::follow(options),
        }
        .map(|()| 0)
    }
}
