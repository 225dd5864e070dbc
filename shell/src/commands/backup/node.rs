//! The options of `dqlitepy serve` for backups, and what they do before, at and after the node's start.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use dqlitepy::Node;
use dqlitepy_backup::clock::Time;
use dqlitepy_backup::cluster::connection::Connection;
use dqlitepy_backup::cluster::source::Remote;
use dqlitepy_backup::continuous::election;
use dqlitepy_backup::continuous::overview::Overview;
use dqlitepy_backup::continuous::task::Task;
use dqlitepy_backup::format::codec::Recipients;
use dqlitepy_backup::format::names::ClusterId;
use dqlitepy_backup::restore::founding::{FirstStart, Member};
use dqlitepy_backup::store;
use dqlitepy_backup::temporary;
use dqlitepy_backup::writing::job::{Job, Target};

use super::time_arguments::{parse_date, parse_duration};
use crate::connect::{self, Connect};
use crate::failure::Result;
use crate::secret::Secret;
use crate::terminal::{notify, say};

const BACKUP_TIMEOUT_MS: u32 = 30_000;
const RESTORE_TIMEOUT_MS: u32 = 600_000;

#[derive(Args, Debug)]
pub(crate) struct NodeOptions {
    /// Back up all databases continuously to a folder, or to a bucket such as s3://BUCKET/PREFIX. One of the members with this option does it
    #[arg(long, value_name = "STORE", env = "DQLITEPY_BACKUP", help_heading = "Backup")]
    backup: Option<String>,
    /// The time between full copies [default: 6h]
    #[arg(
        long,
        value_name = "DURATION",
        env = "DQLITEPY_BACKUP_FULL_EVERY",
        help_heading = "Backup"
    )]
    #[arg(value_parser = parse_duration, requires = "backup")]
    backup_full_every: Option<Duration>,
    /// Delete backups that are not needed to restore any time within this period, such as 7d [default: delete nothing]
    #[arg(long, value_name = "DURATION", env = "DQLITEPY_BACKUP_KEEP", help_heading = "Backup")]
    #[arg(value_parser = parse_duration, requires = "backup")]
    backup_keep: Option<Duration>,
    /// Encrypt backups to these public age keys, separated by commas
    #[arg(long, value_name = "KEY", env = "DQLITEPY_BACKUP_RECIPIENT", help_heading = "Backup")]
    #[arg(value_delimiter = ',', requires = "backup")]
    backup_recipient: Vec<String>,
    /// If this start founds the cluster, fill it with the newest backups in this store
    #[arg(long, value_name = "STORE", env = "DQLITEPY_RESTORE_FROM", help_heading = "Backup")]
    restore_from: Option<String>,
    /// With --restore-from, restore the last state at or before this time, such as 2026-01-31T12:00:00Z [default: the newest]
    #[arg(long, value_name = "TIME", env = "DQLITEPY_RESTORE_TIME", help_heading = "Backup")]
    #[arg(value_parser = parse_date, requires = "restore_from")]
    restore_time: Option<Time>,
    /// A file with the secret age key for --restore-from
    #[arg(
        long,
        value_name = "FILE",
        env = "DQLITEPY_RESTORE_IDENTITY",
        help_heading = "Backup"
    )]
    #[arg(requires = "restore_from")]
    restore_identity: Option<Secret>,
    /// With --restore-from, the id of the cluster whose backups are restored, if several have written to the store
    #[arg(
        long,
        value_name = "ID",
        env = "DQLITEPY_RESTORE_FROM_CLUSTER",
        help_heading = "Backup"
    )]
    #[arg(value_parser = ClusterId::parse, requires = "restore_from")]
    restore_from_cluster: Option<ClusterId>,
}

/// The backup work of one node.
pub(crate) struct NodeBackup {
    directory: String,
    address: String,
    first_start: Option<FirstStart>,
    /// `--backup` and `--restore-from` name the same store.
    continues_store: bool,
    job: Option<Arc<Job>>,
    task: Option<Task>,
}

impl NodeBackup {
    /// Checks the options. Must be called before the node is created.
    pub(crate) fn prepare(options: &NodeOptions, directory: &str, address: &str) -> Result<Self> {
        super::wiring::install();
        temporary::use_data_directory(directory);
        let job = options.backup.as_ref().map(|store| -> Result<_> {
            let target = Target {
                recipients: Recipients::parse(&options.backup_recipient)?,
                // A missing folder to restore from is an error, and creating it would hide that.
                store: store::open(store, options.backup != options.restore_from)?,
                keep: options.backup_keep,
            };
            let source = Box::new(Remote::new(connection(address, BACKUP_TIMEOUT_MS), &[]));
            Ok(Arc::new(Job::new(source, target, &[], options.backup_full_every)))
        });
        let [backup, origin] = [&options.backup, &options.restore_from].map(|name| name.as_deref().map(Path::new));
        Ok(Self {
            continues_store: backup == origin,
            directory: directory.to_owned(),
            address: address.to_owned(),
            job: job.transpose()?,
            first_start: FirstStart::detect(
                directory,
                options.restore_from.as_deref(),
                options.restore_identity.as_ref(),
                options.restore_time,
                options.restore_from_cluster,
            )?,
            task: None,
        })
    }

    /// Makes clients wait if the cluster may have to be restored. Must be called before the node starts.
    pub(crate) fn hold_clients(&self, node: &Node) -> Result<()> {
        self.first_start
            .as_ref()
            .map_or(Ok(()), |first_start| Ok(first_start.hold_clients(node)?))
    }

    /// Returns a function that writes the backup's metrics, if the node has `--backup`.
    pub(crate) fn metrics(&self) -> impl Fn() -> String + Send + Sync + use<> {
        let metrics = self.job.as_ref().map(|job| Arc::clone(&job.metrics));
        move || metrics.as_ref().map(|metrics| metrics.text()).unwrap_or_default()
    }

    /// Returns what the status page needs, if the node has `--backup`.
    pub(crate) fn overview(&self) -> Option<Overview> {
        self.job.clone().map(Overview)
    }

    /// Restores a new cluster, then starts the backup. The node must be running. Returns false if `is_stopping` has
    /// cancelled the restore.
    pub(crate) fn start(&mut self, node: &Node, is_stopping: &dyn Fn() -> bool) -> Result<bool> {
        if self.first_start.is_some() || self.job.is_some() {
            // The backup is a client of the cluster, and needs the node's certificate if there is one.
            connect::prepare(&self.directory, &Connect::default())?;
        }
        if let Some(first_start) = self.first_start.take() {
            let extended = Cell::new(Instant::now());
            let proceed = || {
                if extended.get().elapsed() > Duration::from_secs(1) {
                    extended.set(Instant::now());
                    notify(&format!("EXTEND_TIMEOUT_USEC={}", RESTORE_TIMEOUT_MS * 1000));
                }
                !is_stopping()
            };
            let completed = first_start.complete(&Member {
                connection: &connection(&self.address, RESTORE_TIMEOUT_MS),
                node,
                has_founded: node.status()?.founded,
                continues_store: self.continues_store,
                proceed: &proceed,
            });
            if is_stopping() {
                return Ok(false);
            }
            completed?;
        }
        if let Some(job) = self.job.clone() {
            if let Some(warning) = store::location_warning(&*job.target.store) {
                say("warning", &warning);
            }
            let address = self.address.clone();
            self.task = Some(Task::start(move |stop| election::run(&job, address, &stop))?);
        }
        Ok(true)
    }

    /// Stores the last changes. The node must still be running.
    pub(crate) fn stop(self) {
        if self.task.is_some_and(|task| !task.finish()) {
            say("warning", "the last changes could not be stored in the backup in time");
        }
    }
}

fn connection(address: &str, timeout_ms: u32) -> Connection {
    Connection {
        addresses: address.to_owned(),
        timeout: connect::milliseconds(timeout_ms),
        leader_timeout: connect::milliseconds(timeout_ms.min(connect::Connection::LEADER_SECONDS * 1000)),
    }
}
