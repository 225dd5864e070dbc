//! The commands `backup`, `restore`, `databases` and `delete`. program/backup does the work.

mod check;
mod command;
mod databases;
mod folder;
mod inspect;
mod node_start;
mod options;
mod progress;
mod restore;
mod signals;
mod summary;

use clap::Subcommand;
use dqlitepy_base::failure::Result;
use dqlitepy_connect::Cluster;

pub(crate) use check::check_store;

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Copy a cluster's databases to a folder or a bucket, once or continuously; list and verify the backups
    Backup(options::Backup),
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
