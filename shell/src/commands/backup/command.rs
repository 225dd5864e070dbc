//! `dqlitepy backup`: its options, one backup of all databases, and the process that follows a cluster.

use std::sync::Arc;
use std::time::Duration;

use clap::{ArgGroup, Args};
use serde_json::json;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::clock::Time;
use super::codec::{Identities, Recipients};
use super::format::Step;
use super::founding::CLAIM_DATABASE;
use super::job::{FULL_EVERY, Job};
use super::metrics::Metrics;
use super::source::Source;
use super::task::{RetryLog, Stop, Task, spawn};
use super::time_arguments::parse_duration;
use super::writer::{Target, Writer};
use super::{databases, follow, inspect, retention, store};
use crate::connect::{self, Connect, Connection};
use crate::failure::{Failure, Result};
use crate::output::for_terminal;
use crate::report;
use crate::secret::Secret;
use crate::terminal::{self, Bar, Unit};

#[derive(Args, Debug)]
#[command(
    override_usage = "dqlitepy backup [OPTIONS] <CLUSTER> <STORE>\n       dqlitepy backup [OPTIONS] --list|--verify <STORE>",
    group = ArgGroup::new("inspect")
        .args(["list", "verify"])
        .conflicts_with_all(["store", "follow", "full_every", "keep", "recipients", "metrics_file", "timeout", "cert"])
)]
pub(crate) struct Backup {
    /// Addresses of members, a node's data directory, or a cluster.yaml. With --list or --verify, the store instead
    #[arg(value_name = "CLUSTER")]
    first: String,
    /// A folder, or a bucket such as s3://BUCKET/PREFIX
    #[arg(required_unless_present = "inspect")]
    store: Option<String>,
    /// Only this database; may be repeated [default: all]
    #[arg(long = "database", value_name = "NAME")]
    databases: Vec<String>,
    /// Keep running, and store the changes every second
    #[arg(long, conflicts_with = "json")]
    pub(super) follow: bool,
    /// With --follow, the time between full copies [default: 6h]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, requires = "follow")]
    full_every: Option<Duration>,
    /// Delete backups that are not needed to restore any time within this period, such as 7d [default: delete nothing]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    keep: Option<Duration>,
    /// Encrypt to this public age key; may be repeated
    #[arg(long = "recipient", value_name = "KEY")]
    recipients: Vec<String>,
    /// Write the backup's metrics to this file, in Prometheus' text format
    #[arg(long, value_name = "FILE")]
    metrics_file: Option<String>,
    /// Show the times that can be restored, and the gaps
    #[arg(long)]
    list: bool,
    /// Read all backups and compare their checksums
    #[arg(long)]
    verify: bool,
    /// With --verify, a file with the secret age key of an encrypted backup
    #[arg(long, value_name = "FILE", conflicts_with_all = ["store", "list"])]
    identity: Option<Secret>,
    /// Write JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connect: Connect,
}

pub(super) fn backup(options: &Backup) -> Result<i32> {
    let Some(store) = &options.store else {
        let store = store::open(&options.first, false)?;
        if options.list {
            return inspect::list(&*store, &options.databases, options.json);
        }
        let identities = Identities::read(options.identity.as_ref())?;
        return inspect::verify(&*store, &options.databases, &identities, options.json);
    };
    let connection = connect::connection(&options.first, &options.connect, if options.follow { 30 } else { 600 })?;
    let target = Target {
        recipients: Recipients::parse(&options.recipients)?,
        store: store::open(store, true)?,
        keep: options.keep,
    };
    if options.follow {
        follow_until_signal(options, connection, target)
    } else {
        copy_all(options, &connection, &target)
    }
}

/// One database that fails does not keep the others from being stored.
fn copy_all(options: &Backup, connection: &Connection, target: &Target) -> Result<i32> {
    let (metrics, began) = (Metrics::new(), Time::now());
    let mut names = options.databases.clone();
    if names.is_empty() {
        names.extend(
            databases::existing(connection)?
                .into_iter()
                .map(|database| database.name),
        );
        names.retain(|name| name != CLAIM_DATABASE);
    }
    if names.is_empty() {
        return Err(Failure::new("nothing was stored: the cluster has no databases"));
    }
    let (mut entries, mut code) = (Vec::new(), 0);
    for name in &names {
        let stored = copy(connection, target, name).and_then(|step| {
            let (time, bytes) = (step.time.to_string(), step.database_bytes());
            entries.push(json!({"name": name, "time": time, "bytes": bytes, "stored_bytes": step.file_bytes}));
            if !options.json {
                let (size, stored) = (report::size(bytes), report::size(step.file_bytes));
                // A closed output must not end the backup.
                let _ = report::line(&format!(
                    "{name} was stored as of {time} ({size}, {stored} in the store)."
                ));
            }
            retention::apply(target, name)
        });
        if let Err(failure) = stored {
            eprintln!("Error: {}", for_terminal(&format!("{name}: {failure}")));
            code = failure.exit_code();
        }
    }
    // After a failure the file keeps the time of the last good backup.
    if let Some(path) = options.metrics_file.as_ref().filter(|_| code == 0) {
        metrics.confirm(began);
        metrics.write(path)?;
    }
    if options.json {
        report::json(&json!({"databases": entries}))?;
    }
    Ok(code)
}

fn copy(connection: &Connection, target: &Target, database: &str) -> Result<Step> {
    let source = Source::open(connection, database)?;
    let bar = Bar::new(&format!("back up {}", for_terminal(database)), Unit::Bytes);
    let writer = Writer::begin(&source, target, database, &mut |done, total| bar.update(done, total))?;
    let mut writer = writer.ok_or_else(|| Failure::new("the cluster has no such database"))?;
    writer.mark(target)?;
    Ok(*writer.last())
}

fn follow_until_signal(options: &Backup, connection: Connection, target: Target) -> Result<i32> {
    let stop = listen()?;
    // A wrong address is reported now. A cluster or a store that does not answer is waited for.
    databases::client(&connection)?;
    let metrics = Arc::new(Metrics::new());
    let write_metrics = || options.metrics_file.as_ref().map_or(Ok(()), |path| metrics.write(path));
    write_metrics()?;
    let job = Arc::new(Job {
        connection,
        target,
        databases: options.databases.clone(),
        full_every: options.full_every.unwrap_or(FULL_EVERY),
        metrics: Arc::clone(&metrics),
    });
    let task = Task::start(move |stop| follow::run(&job, &stop))?;
    let mut log = RetryLog::new("writing the metrics".to_owned());
    while !stop.wait(Duration::from_secs(1)) {
        if task.is_finished() {
            return Err(Failure::new("the backup's thread has failed"));
        }
        log.note(&metrics, write_metrics());
    }
    let stopped = Time::now();
    if !task.finish() || metrics.confirmed() < stopped {
        return Err(Failure::new("the last changes could not be stored"));
    }
    Ok(0)
}

/// The first signal requests a stop, and the second one ends the process.
fn listen() -> Result<Stop> {
    let signals = Signals::new([SIGINT, SIGTERM, SIGHUP]);
    let mut signals = signals.map_err(|error| Failure::new(format!("listening for signals: {error}")))?;
    let stop = Stop::default();
    let shared = stop.clone();
    spawn(move || {
        for signal in signals.forever() {
            if shared.is_requested() {
                terminal::exit(128 + signal);
            }
            shared.request();
        }
    })?;
    Ok(stop)
}
