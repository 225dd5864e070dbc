//! The commands that show, undo and follow changed rows. The crate `dqlitepy_rows` finds those rows.
//!
//! | module | job |
//! | --- | --- |
//! | `diff` with `timeline`, `undo`, `changes` | the commands |
//! | `states` | gets states from files, a store or the cluster |
//! | `render` | writes changes as JSON and SQL |
//! | `selection` | chooses tables and counts their changes |

mod changes;
mod diff;
pub(super) mod render;
mod selection;
pub(super) mod states;
mod timeline;
mod undo;

use clap::Subcommand;

use crate::failure::{Failure, Result};

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show the rows that differ between two times of a backup, a backup and the cluster, or two SQLite files
    Diff(diff::Diff),
    /// Revert the changes of rows between two times, and keep later writes
    Undo(undo::Undo),
    /// Follow a database, and print its changed rows as JSON or post them to a webhook
    Changes(changes::Changes),
}

impl Command {
    pub(crate) fn run(&self) -> Result<i32> {
        super::backup::wiring::install();
        match self {
            Self::Diff(options) => diff::diff(options),
            Self::Undo(options) => undo::undo(options),
            Self::Changes(options) => changes::follow(options),
        }
        .map(|()| 0)
    }
}

impl From<dqlitepy_rows::Error> for Failure {
    fn from(error: dqlitepy_rows::Error) -> Self {
        Self::new(error.to_string())
    }
}
