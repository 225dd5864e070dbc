//! Backups in a store, restores from it, and the commands that list and delete databases.
//!
//! | direction | modules |
//! | --- | --- |
//! | commands | `command` (backup), `inspect`, `restore`, `databases`, `node` (serve) |
//! | cluster to store | `election`, `follow`, `follower`, `source`, `writer`, `retention` |
//! | store to cluster | `catalog`, `plan`, `rebuild`, `founding` |
//! | both | `format`, `codec`, `store` |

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
mod metrics;
mod node;
mod plan;
mod rebuild;
mod restore;
mod retention;
mod source;
mod store;
mod task;
mod temporary;
mod writer;

use std::time::Duration;

use clap::Subcommand;

use crate::failure::Result;
use crate::options::{Cluster, Connect};
use crate::output::for_terminal;
use crate::shell::Connection;
use crate::{connect, report};
pub(crate) use node::{NodeBackup, NodeOptions};

/// The default time between full copies.
const FULL_EVERY: Duration = Duration::from_secs(6 * 3600);

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Copy a cluster's databases to a folder or an S3 store, once or continuously; list and verify the backups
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

fn connection(cluster: &str, options: &Connect, default_seconds: u32) -> Result<Connection> {
    Ok(Connection {
        addresses: connect::prepare(cluster, options)?,
        timeout_ms: options.timeout_ms(default_seconds),
    })
}

/// Writes a line that may contain names from a cluster or a store.
fn print(line: &str) -> Result<()> {
    report::text(&format!("{}\n", for_terminal(line)))
}
