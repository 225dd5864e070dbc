//! Backups in a store, restores from it, and the commands that list and delete databases.
//!
//! | direction | modules |
//! | --- | --- |
//! | commands | `command` (backup), `inspect`, `restore`, `databases`, `node` (serve) |
//! | cluster to store | `election`, `follow`, `follower`, `source`, `writer`, `retention` |
//! | store to cluster | `catalog`, `plan`, `rebuild`, `founding`, `missing_rows` |
//! | both | `format`, `codec`, `store` |

mod ages;
mod catalog;
mod clock;
mod codec;
mod command;
mod databases;
mod election;
mod follow;
mod follower;
mod format;
mod founding;
mod inspect;
mod job;
mod metrics;
mod missing_rows;
mod node;
mod plan;
mod rebuild;
mod restore;
mod retention;
mod source;
mod store;
mod task;
mod temporary;
mod time_arguments;
mod writer;

use clap::Subcommand;

use crate::connect::Cluster;
use crate::failure::Result;
pub(crate) use node::{NodeBackup, NodeOptions};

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
