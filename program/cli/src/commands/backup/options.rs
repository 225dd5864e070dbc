//! The options of `dqlitepy backup`.

use std::time::Duration;

use clap::{ArgGroup, Args};
use dqlitepy_backup::time_arguments::parse_duration;
use dqlitepy_common::secret::Secret;
use dqlitepy_connect::Connect;

#[derive(Args, Debug)]
#[command(
    override_usage = "dqlitepy backup [OPTIONS] <CLUSTER> <STORE>\n       dqlitepy backup [OPTIONS] --list|--verify|--create <STORE>",
    group = ArgGroup::new("inspect")
        .args(["list", "verify", "create"])
        .conflicts_with_all(["store", "follow", "full_every", "keep", "recipients", "metrics_file", "take_over", "timeout", "cert"])
)]
pub(crate) struct Backup {
    /// Addresses of members, a node's data directory, or a cluster.yaml. With --list, --verify or --create, the store instead
    #[arg(value_name = "CLUSTER")]
    pub(super) first: String,
    /// A folder, or a bucket such as s3://BUCKET/PREFIX
    #[arg(required_unless_present = "inspect")]
    pub(super) store: Option<String>,
    /// Only this database, by its name or its path in the folder of `run`; may be repeated [default: all]
    #[arg(long = "database", value_name = "NAME")]
    pub(super) databases: Vec<String>,
    /// Keep running, and store the changes every second. Of several processes with the same store, databases and recipients, one does it
    #[arg(long, conflicts_with = "json")]
    pub(super) follow: bool,
    /// With --follow, the time between full copies [default: 6h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "follow")]
    pub(super) full_every: Option<Duration>,
    /// Delete backups that are not needed to restore any time within this period, such as 7d [default: delete nothing]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(super) keep: Option<Duration>,
    /// Encrypt to this public age key; may be repeated
    #[arg(long = "recipient", value_name = "KEY")]
    pub(super) recipients: Vec<String>,
    /// Write the backup's metrics to this file, in Prometheus' text format
    #[arg(long, value_name = "FILE")]
    pub(super) metrics_file: Option<String>,
    /// Make this cluster the store's only owner, although it belongs to another cluster
    #[arg(long, conflicts_with = "follow")]
    pub(super) take_over: bool,
    /// Show the times that can be restored, and the gaps
    #[arg(long)]
    pub(super) list: bool,
    /// Read all backups and compare their checksums
    #[arg(long)]
    pub(super) verify: bool,
    /// Mark the store as new, so that a first deployment with --restore-from may start empty
    #[arg(long, conflicts_with_all = ["databases", "identity", "json"])]
    pub(super) create: bool,
    /// With --verify or --list, a file with the secret age key of an encrypted backup
    #[arg(long, value_name = "FILE", conflicts_with = "store")]
    pub(super) identity: Option<Secret>,
    /// Write JSON
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) connect: Connect,
}
