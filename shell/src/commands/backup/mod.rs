//! Backups in a store, restores from it, and the commands that list and delete databases.
//!
//! A *history* is one full copy of a database and the changes after it. Each of its files is a *step*, which stores one
//! *state* of the database. A state is *confirmed* whenever the backup sees that the database still has it, and a *mark*
//! records that in the store. docs/reference/backup-format.md specifies these files.
//!
//! | direction | modules |
//! | --- | --- |
//! | commands | `command` (backup), `inspect`, `restore`, `databases`, `node` and `overview` (serve) |
//! | cluster to store, once | `single` |
//! | cluster to store, continuously | `election`, `follow`, `follower`, `upkeep`, `pool` |
//! | cluster to store, in both ways | `job`, `claim`, `source`, `writer`, `retention`, `ages`, `metrics` |
//! | store to cluster | `catalog`, `history`, `roster`, `plan`, `rebuild`, `founding`, `missing_rows` |
//! | both | `format`, `owners`, `descent`, `codec`, `store`, `clock`, `moment` |

mod ages;
mod catalog;
mod claim;
mod clock;
mod codec;
mod command;
mod databases;
mod descent;
mod election;
mod follow;
mod follower;
mod format;
mod founding;
mod history;
mod inspect;
mod job;
mod metrics;
mod missing_rows;
mod moment;
mod node;
mod overview;
mod owners;
mod plan;
mod pool;
mod rebuild;
mod restore;
mod retention;
mod roster;
mod single;
mod source;
mod store;
mod task;
mod temporary;
#[cfg(test)]
mod tests;
mod time_arguments;
mod upkeep;
mod writer;

use clap::Subcommand;

use crate::connect::Cluster;
use crate::failure::Result;
pub(crate) use node::{NodeBackup, NodeOptions};
pub(crate) use overview::Overview;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Copy a cluster's databases to a folder or a bucket, once or continuously; list and verify the backups
    Backup(command::Backup),
    /// Bring databases back from a backup: the newest state, or that of any earlier time
    Restore(restore::Restore),
    /// List the databases of a cluster
    Databases(Cluster),
    /// Delete a database from a cluster
    Delete(databases::Delete),
}

impl Command {
    /// Whether the command handles signals itself, to stop in order.
    pub(crate) fn is_service(&self) -> bool {
        matches!(self, Self::Backup(options) if options.follow)
    }

    pub(crate) fn run(&self) -> Result<i32> {
        match self {
            Self::Backup(options) => command::backup(options),
            Self::Restore(options) => restore::restore(options),
            Self::Databases(cluster) => databases::list(cluster),
            Self::Delete(options) => databases::delete(options),
        }
    }
}
