//! `dqlitepy backup`: its options, and the process that follows a cluster until a signal ends it.

use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use clap::{ArgGroup, Args};
use dqlitepy_backup::cluster::source::Remote;
use dqlitepy_backup::continuous::peers;
use dqlitepy_backup::continuous::task::{RetryLog, STOP_WITHIN, Stop, Task, spawn, watch_age};
use dqlitepy_backup::format::codec::{Identities, Recipients};
use dqlitepy_backup::format::paths::{CATALOG, is_generated};
use dqlitepy_backup::moment::Moment;
use dqlitepy_backup::store;
use dqlitepy_backup::time_arguments::parse_duration;
use dqlitepy_backup::writing::job::{Job, Target};
use dqlitepy_backup::writing::single::{self, Copied};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::output::for_terminal;
use dqlitepy_base::report;
use dqlitepy_base::terminal;
use dqlitepy_common::secret::Secret;
use dqlitepy_connect::{self as connect, Connect, Connection};
use serde_json::{Value, json};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::folder;
use super::inspect;
use super::progress::bars;

#[derive(Args, Debug)]
#[command(
    override_usage = "dqlitepy backup [OPTIONS] <CLUSTER> <STORE>\n       dqlitepy backup [OPTIONS] --list|--verify <STORE>",
    group = ArgGroup::new("inspect")
        .args(["list", "verify"])
        .conflicts_with_all(["store", "follow", "full_every", "keep", "recipients", "metrics_file", "take_over", "timeout", "cert"])
)]
pub(crate) struct Backup {
    /// Addresses of members, a node's data directory, or a cluster.yaml. With --list or --verify, the store instead
    #[arg(value_name = "CLUSTER")]
    first: String,
    /// A folder, or a bucket such as s3://BUCKET/PREFIX
    #[arg(required_unless_present = "inspect")]
    store: Option<String>,
    /// Only this database, by its name or its path in the folder of `run`; may be repeated [default: all]
    #[arg(long = "database", value_name = "NAME")]
    databases: Vec<String>,
    /// Keep running, and store the changes every second. Of several processes with the same store, databases and recipients, one does it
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
    /// Make this cluster the store's only owner, although another living cluster has written to it
    #[arg(long, conflicts_with = "follow")]
    take_over: bool,
    /// Show the times that can be restored, and the gaps
    #[arg(long)]
    list: bool,
    /// Read all backups and compare their checksums
    #[arg(long)]
    verify: bool,
    /// With --verify or --list, a file with the secret age key of an encrypted backup
    #[arg(long, value_name = "FILE", conflicts_with = "store")]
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
        let identities = Identities::read(options.identity.as_ref())?;
        if options.list {
            return inspect::list(&*store, &options.databases, &identities, options.json);
        }
        return inspect::verify(&*store, &options.databases, &identities, options.json);
    };
    let seconds = if options.follow { 30 } else { 600 };
    if options.follow {
        await_first_start(&options.first, options.connect.timeout_ms(seconds));
    }
    let connection = connect::connection(&options.first, &options.connect, seconds)?;
    let target = Target {
        recipients: Recipients::parse(&options.recipients)?,
        store: store::open(store, true)?,
        keep: options.keep,
    };
    if let Some(warning) = store::location_warning(&*target.store) {
        terminal::warn(&format!("Warning: {warning}."));
    }
    if options.follow {
        // A wrong address is reported now. A cluster or a store that does not answer is waited for.
        connection.client()?;
    }
    // A path can get another database at any time, so a continuous backup looks it up by itself.
    let name = |given: &String| {
        if options.follow {
            given.clone()
        } else {
            folder::name_of(&connection, given)
        }
    };
    let mut names: Vec<String> = options.databases.iter().map(name).collect();
    // A restore finds a path only through the catalog.
    if names != options.databases && !names.iter().any(|name| name == CATALOG) {
        names.push(CATALOG.to_owned());
    }
    let source = Box::new(Remote::new(connection.clone().into(), &names));
    let job = Job::new(source, target, &names, options.full_every);
    if options.follow {
        follow_until_signal(options, job)
    } else {
        back_up_once(options, &job, &connection)
    }
}

/// Gives a service that starts together with its backup the time to fill its data directory. The path may also be wrong.
fn await_first_start(cluster: &str, timeout_ms: u32) {
    let marked = connect::Marker::read(cluster).and_then(|marker| marker.ok()?.file("dir"));
    let cluster = marked.as_deref().unwrap_or(cluster);
    let path = Path::new(cluster);
    let is_unused = || {
        let is_missing = cluster.contains('/') && !cluster.contains("://") && matches!(path.try_exists(), Ok(false));
        is_missing
            || (path.read_dir().is_ok()
                && dqlitepy::directory_addresses(dqlitepy_folder::data_directory(path)).is_err())
    };
    let (began, limit) = (Moment::now(), Duration::from_millis(timeout_ms.into()));
    // The id comes after the addresses. Without it, this process would back up any cluster that takes the port later.
    let dir = || dqlitepy_folder::data_directory(path);
    let has_id = || dqlitepy::directory_cluster(dir()).is_ok_and(|it| connect::list::directory_id(&it).is_some());
    let is_joining = || dir().join("join").exists() && dqlitepy::directory_cluster(dir()).is_ok();
    if is_unused() {
        terminal::warn(&format!("Waiting up to {limit:?} for a node to start in {cluster}."));
    } else if is_joining() && !has_id() {
        terminal::warn(&format!("Waiting for the node in {cluster} to join its cluster."));
    } else {
        return;
    }
    while (began.elapsed() < limit || is_joining()) && !has_id() {
        thread::sleep(Duration::from_millis(200));
    }
}

fn back_up_once(options: &Backup, job: &Job, connection: &Connection) -> Result<i32> {
    if options.take_over {
        single::take_over(job)?;
    }
    let (mut summary, mut paths) = (Summary::default(), None);
    single::run(job, &bars("back up"), &mut |name, copied| {
        let path = is_generated(name).then(|| paths.get_or_insert_with(|| folder::paths(connection)).get(name));
        summary.add(name, path.flatten(), copied, options.json);
    })?;
    // After a failure the file keeps the time of the last good backup.
    if let Some(path) = options.metrics_file.as_ref().filter(|_| summary.exit_code == 0) {
        job.metrics.write(path)?;
    }
    if options.json {
        report::json(&json!({"databases": summary.stored, "deleted": summary.deleted}))?;
    }
    Ok(summary.exit_code)
}

fn follow_until_signal(options: &Backup, job: Job) -> Result<i32> {
    let (metrics, job) = (Arc::clone(&job.metrics), Arc::new(job));
    let write_metrics = {
        let (metrics, path) = (Arc::clone(&metrics), options.metrics_file.clone());
        move || path.as_ref().map_or(Ok(()), |path| metrics.write(path))
    };
    write_metrics()?;
    let stop = listen()?;
    // A file system that hangs must not keep this thread from the signals.
    let (counted, mut log) = (Arc::clone(&metrics), RetryLog::new("writing the metrics".to_owned()));
    let _writing = Task::start(move |stop| {
        while !stop.wait(Duration::from_secs(1)) {
            log.note(&counted, write_metrics());
        }
    })?;
    let _watch = watch_age(Arc::clone(&metrics))?;
    let shared = Arc::clone(&job);
    let task = Task::start(move |stop| peers::run(&shared, &stop))?;
    while !stop.wait(Duration::from_secs(1)) {
        if task.is_finished() {
            return Err(Failure::new("the backup's thread has failed"));
        }
    }
    let stopped = Moment::now();
    if !task.finish(|| stopped.elapsed() > STOP_WITHIN)
        || (job.covered.get().is_none() && metrics.confirmed().is_none_or(|confirmed| confirmed.is_before(stopped)))
    {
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

/// What a backup has stored, for its output and exit code.
#[derive(Default)]
struct Summary {
    stored: Vec<Value>,
    deleted: Vec<String>,
    exit_code: i32,
}

impl Summary {
    fn add(&mut self, name: &str, path: Option<&String>, copied: Copied, is_quiet: bool) {
        let (mut line, label) = (None, path.map_or(name, String::as_str));
        if let Some(step) = copied.step {
            let (time, bytes) = (step.time.to_string(), step.database_bytes());
            (self.stored).push(
                json!({"name": name, "path": path, "time": time, "bytes": bytes, "stored_bytes": step.file_bytes}),
            );
            let (size, stored) = (report::size(bytes), report::size(step.file_bytes));
            line = Some(format!(
                "{label} was stored as of {time} ({size}, {stored} in the store)."
            ));
        }
        if copied.was_deleted {
            self.deleted.push(name.to_owned());
            line = Some(format!("{name} was deleted; its backups stay."));
        }
        if let Some(line) = line.filter(|_| !is_quiet) {
            // A closed output must not end the backup.
            let _ = report::line(&line);
        }
        if let Some(failure) = copied.failure {
            eprintln!("Error: {}", for_terminal(&format!("{name}: {failure}")));
            self.exit_code = failure.exit_code();
        }
    }
}
