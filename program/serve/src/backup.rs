//! The options of `dqlitepy serve` for backups, and what they do before, at and after the node's start.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use clap::Args;
use dqlitepy::Node;
use dqlitepy_backup::clock::Time;
use dqlitepy_backup::cluster::connection::Connection;
use dqlitepy_backup::cluster::source::{CLAIM_DATABASE, Remote};
use dqlitepy_backup::continuous::overview::Overview;
use dqlitepy_backup::continuous::task::{STOP_WITHIN, Task, watch_age};
use dqlitepy_backup::continuous::{election, lag};
use dqlitepy_backup::format::codec::Recipients;
use dqlitepy_backup::format::names::ClusterId;
use dqlitepy_backup::moment::Moment;
use dqlitepy_backup::restore::behind;
use dqlitepy_backup::restore::founding::{FirstStart, Member};
use dqlitepy_backup::restore::successor::{self, Waiting};
use dqlitepy_backup::store;
use dqlitepy_backup::temporary;
use dqlitepy_backup::time_arguments::{parse_date, parse_duration};
use dqlitepy_backup::writing::job::{Job, Target};
use dqlitepy_base::failure::{Failure, Result};
use dqlitepy_base::terminal::notify;
use dqlitepy_cluster::{BackupState, Note};
use dqlitepy_common::secret::Secret;
use dqlitepy_connect::{self as connect, Connect};
use signal_hook::consts::{SIGINT, SIGTERM};

const BACKUP_TIMEOUT_MS: u32 = 30_000;
const RESTORE_TIMEOUT_MS: u32 = 600_000;
/// How long `run` waits for the last upload after its program has ended, and after a signal if its node is alone.
const LAST_UPLOAD: Duration = Duration::from_secs(3600);
const LONE_STOP_WITHIN: Duration = Duration::from_secs(25);
const ASK_OTHERS_WITHIN: Duration = Duration::from_secs(5);

#[derive(Args, Debug)]
pub struct NodeOptions {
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
    /// A lone node on tmpfs or a container's own file system refuses writes once its store has failed to take one for so long; off for never [default: 5m]
    #[arg(
        long,
        value_name = "DURATION",
        env = "DQLITEPY_BACKUP_MAX_LAG",
        help_heading = "Backup"
    )]
    #[arg(value_parser = parse_lag, requires = "backup")]
    backup_max_lag: Option<Duration>,
    /// If this start founds the cluster, fill it with the newest backups in this store. A new store needs `backup --create`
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
    /// Wait so long for the node that this one replaces: until it has left the data directory, or made its last upload to the store of --restore-from and --backup
    #[arg(
        long,
        value_name = "DURATION",
        env = "DQLITEPY_WAIT_FOR_PREDECESSOR",
        help_heading = "Backup"
    )]
    #[arg(value_parser = parse_duration)]
    wait_for_predecessor: Option<Duration>,
    /// The node's program has `--files`, so a restore should bring them.
    #[arg(skip)]
    pub needs_files: bool,
}

impl NodeOptions {
    pub fn restores(&self) -> bool {
        self.restore_from.is_some()
    }

    /// Adds the settings that members compare. A store's name may reveal an account.
    pub(crate) fn describe(&self, note: &mut Note) {
        let Some(store) = &self.backup else {
            return note.set("backup", "none");
        };
        note.set_hidden("backup", store.trim_end_matches('/'));
        note.set(
            "backup-keep",
            self.backup_keep.map_or("none".to_owned(), |it| format!("{it:?}")),
        );
        let recipients = BTreeSet::from_iter(self.backup_recipient.iter().map(|it| it.trim()));
        match recipients.is_empty() {
            true => note.set("backup-recipient", "none"),
            false => note.set_hidden("backup-recipient", &Vec::from_iter(recipients).join(",")),
        }
    }

    /// Returns the stores that are folders, and the file with the secret key.
    pub fn local_paths(&self) -> Vec<std::path::PathBuf> {
        let identity = self.restore_identity.as_ref().map(Secret::expose);
        let names = [self.backup.as_deref(), self.restore_from.as_deref(), identity];
        names
            .into_iter()
            .flatten()
            .filter(|name| !name.contains("://"))
            .map(Into::into)
            .collect()
    }

    /// Returns the files from which the buckets get their keys.
    pub fn key_files(&self) -> Vec<std::path::PathBuf> {
        let stores = self.backup.iter().chain(&self.restore_from);
        stores.flat_map(|name| store::key_files(name)).collect()
    }

    /// Replaces those of `local_paths` for which `other` returns a path.
    pub fn replace_local_paths(&mut self, other: impl Fn(&Path) -> Option<String>) {
        let other = |name: &str| other(name.as_ref()).filter(|_| !name.contains("://"));
        for store in [&mut self.backup, &mut self.restore_from] {
            *store = store.as_deref().and_then(other).or(store.take());
        }
        let identity = self.restore_identity.as_ref().map(Secret::expose);
        // The option may hold the key itself instead of a path.
        if let Some(path) = identity.filter(|it| Path::new(it).exists()).and_then(other) {
            self.restore_identity = Some(path.into());
        }
    }
}

/// The backup work of one node.
pub(crate) struct NodeBackup {
    directory: String,
    address: String,
    first_start: Option<FirstStart>,
    /// `--backup` and `--restore-from` name the same store.
    continues_store: bool,
    job: Option<Arc<Job>>,
    needs_files: bool,
    /// `--cluster` names no other member.
    lists_only_itself: bool,
    /// The directory has data, and its cluster has no other member, whatever `--cluster` says.
    resumes_alone: bool,
    wait_for_predecessor: Option<Duration>,
    max_lag: Option<Duration>,
    has_signal: Arc<AtomicBool>,
    /// The backup, and the threads that watch its age.
    tasks: Option<(Task, Vec<Task>)>,
}

impl NodeBackup {
    /// Checks the options. Must be called before the node is created.
    pub(crate) fn prepare(options: &NodeOptions, directory: &str, address: &str, cluster: &str) -> Result<Self> {
        temporary::use_data_directory(directory);
        let job = options.backup.as_ref().map(|store| -> Result<_> {
            let target = Target {
                recipients: Recipients::parse(&options.backup_recipient)?,
                // A missing folder to restore from is an error, and creating it would hide that.
                store: store::open(store, options.backup != options.restore_from)?,
                keep: options.backup_keep,
            };
            let source = Box::new(Remote::new(connection(address, BACKUP_TIMEOUT_MS)));
            Ok(Job::new(source, target, &[], options.backup_full_every))
        });
        let resolve = |name: &str| Path::new(name).canonicalize().unwrap_or_else(|_| name.into());
        let [backup, origin] = [&options.backup, &options.restore_from].map(|name| name.as_deref().map(resolve));
        let mut job = job.transpose()?;
        let first_start = FirstStart::detect(
            directory,
            options.restore_from.as_deref(),
            options.restore_identity.as_ref(),
            options.restore_time,
            options.restore_from_cluster,
        )?;
        if let Some(job) = &mut job {
            job.expects_successor = backup == origin && first_start.is_some();
        }
        Ok(Self {
            continues_store: backup == origin,
            directory: directory.to_owned(),
            address: address.to_owned(),
            job: job.map(Arc::new),
            first_start,
            needs_files: options.needs_files,
            lists_only_itself: cluster.split(',').all(|member| ["", address].contains(&member.trim())),
            resumes_alone: false,
            wait_for_predecessor: options.wait_for_predecessor,
            max_lag: options.backup_max_lag,
            has_signal: Arc::default(),
            tasks: None,
        })
    }

    /// Returns a function that writes the backup's metrics, if the node has `--backup`.
    pub(crate) fn metrics(&self) -> impl Fn() -> String + Send + Sync + use<> {
        let metrics = self.job.as_ref().map(|job| Arc::clone(&job.metrics));
        move || metrics.as_ref().map(|metrics| metrics.text()).unwrap_or_default()
    }

    /// Returns a function that adds the backup's state to the note. The wait for the other members before this call is no delay.
    pub(crate) fn note_source(&self) -> impl Fn(&mut Note) + Send + Sync + use<> {
        let (metrics, began) = (self.job.as_ref().map(|job| Arc::clone(&job.metrics)), Instant::now());
        let has_volatile_store = self
            .job
            .as_ref()
            .is_some_and(|job| store::is_volatile(&*job.target.store));
        move |note| {
            note.backup = metrics.as_ref().map(|it| BackupState {
                age_seconds: it.confirmed().map_or(began.elapsed(), |at| at.elapsed()).as_secs(),
                has_succeeded: it.confirmed().is_some(),
                has_failed: it.has_failed(),
                has_conflict: it.has_conflict(),
                has_left_data: it.has_left_data(),
                has_volatile_store,
            });
        }
    }

    /// Returns what the status page needs, if the node has `--backup`.
    pub(crate) fn overview(&self) -> Option<Overview> {
        self.job.clone().map(Overview)
    }

    /// Reads the data directory, which may be slow. So it must not run before the probes answer.
    fn is_alone(&self) -> bool {
        self.lists_only_itself && !self.has_other_members()
    }

    fn has_other_members(&self) -> bool {
        dqlitepy::directory_addresses(&self.directory).is_ok_and(|members| members.len() > 1)
    }

    /// The backup, if it goes to the store from which the node restores.
    fn continuation(&self) -> Option<&Job> {
        self.job.as_deref().filter(|_| self.continues_store)
    }

    /// Waits for the node that this one replaces, and notes the length of the log. Makes clients wait if the cluster may have to
    /// be restored, or if their writes may reach no backup. Returns true if they wait. The node must not have started.
    pub(crate) fn before_start(&mut self, node: &Node, waiting: Waiting<'_>) -> Result<bool> {
        if let Some(limit) = self.wait_for_predecessor {
            // A node that joins others would wait for its own cluster's backup.
            let job = self
                .continuation()
                .filter(|_| self.is_alone() && self.first_start.is_some());
            successor::await_predecessor(&self.directory, job, limit, waiting)?;
        }
        // The members are read last, because a slow disk would delay every start before its first line of the log.
        if self.job.is_none()
            && let Err(refusal) = behind::refuse_without_store(&self.directory)
            && !self.has_other_members()
        {
            return Err(refusal);
        }
        if let Some(job) = &self.job
            && !self.has_other_members()
            && let Ok(found) = dqlitepy::inspect_directory(&self.directory)
            && found["members"].as_array().is_some_and(|members| members.len() == 1)
            && let Some(index) = found["last_index"].as_u64()
        {
            // A recovered node often keeps the list of its lost cluster.
            self.resumes_alone = self.first_start.is_none() && found["cluster_id"].is_string();
            if self.lists_only_itself || self.resumes_alone {
                job.lone_start.get_or_init(|| (Moment::now(), index));
            }
        }
        let holds_clients =
            self.first_start.is_some() || self.resumes_alone || (self.continuation().is_some() && self.is_alone());
        if holds_clients {
            node.hold_clients(if self.first_start.is_some() { CLAIM_DATABASE } else { "" })?;
        }
        Ok(holds_clients)
    }

    /// Restores a new cluster, then starts the backup. The node must be running. Returns false if `is_stopping` has
    /// cancelled that. A new lone node that is refused its store fails after `patience`.
    pub(crate) fn start(
        &mut self,
        node: &Arc<Node>,
        is_stopping: &dyn Fn() -> bool,
        patience: Duration,
        waiting: Waiting<'_>,
    ) -> Result<bool> {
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
                directory: Path::new(&self.directory),
                continuation: self.continuation(),
                needs_files: self.needs_files,
                proceed: &proceed,
            });
            if is_stopping() {
                return Ok(false);
            }
            completed?;
        }
        if let Some(job) = self.job.as_ref().filter(|_| self.resumes_alone) {
            let held = behind::hold(job, &self.directory, patience, waiting);
            if is_stopping() {
                return Ok(false);
            }
            held?;
        }
        // Only a lone node waits for its store.
        if !self.is_alone() {
            node.release_clients()?;
        }
        if let Some(job) = self.job.as_ref().filter(|_| self.continues_store) {
            let claimed = successor::claim(&self.directory, job, self.is_alone(), patience, waiting);
            if is_stopping() {
                return Ok(false);
            }
            claimed?;
        }
        node.release_clients()?;
        if let Some(job) = self.job.clone() {
            for signal in [SIGINT, SIGTERM] {
                let registered = signal_hook::flag::register(signal, Arc::clone(&self.has_signal));
                registered.map_err(|error| Failure::new(format!("listening for signals: {error}")))?;
            }
            if let Some(warning) = store::location_warning(&*job.target.store) {
                log::warn!("{warning}");
            }
            let address = self.address.clone();
            let mut watch = vec![watch_age(Arc::clone(&job.metrics))?];
            watch.extend(lag::limit(&job, node, &self.directory, self.max_lag)?);
            self.tasks = Some((Task::start(move |stop| election::run(&job, address, &stop))?, watch));
        }
        Ok(true)
    }

    /// Limits the wait of `finish` as a signal does.
    pub(crate) fn hurry(&self) {
        self.has_signal.store(true, Ordering::Relaxed);
    }

    /// Stores the last changes, and fails unless they are in the store or another member continues the backup.
    pub(crate) fn finish(&mut self) -> Result<()> {
        let (Some((task, _watch)), Some(job)) = (self.tasks.take(), self.job.clone()) else {
            return Ok(());
        };
        let (stopped, mut signalled) = (Moment::now(), None);
        let grace = if self.is_alone() { LONE_STOP_WITHIN } else { STOP_WITHIN };
        task.finish(|| {
            let has_signal = self.has_signal.load(Ordering::Relaxed);
            stopped.elapsed() > LAST_UPLOAD
                || (has_signal && signalled.get_or_insert_with(Instant::now).elapsed() > grace)
        });
        if self.is_alone() && self.continues_store && job.metrics.has_conflict() {
            return Err(Failure::new(format!(
                "another cluster has written to {} too, so --restore-from will not bring this node's commits. What to do: \
                 keep {}, compare the clusters with `dqlitepy backup --list`, and choose one with --take-over",
                job.target.store.name(),
                self.directory
            )));
        }
        if job.metrics.confirmed().is_some_and(|at| !at.is_before(stopped)) {
            return Ok(());
        }
        let failure = Failure::new(format!(
            "the last commits may be missing in {}, and no other member continues the backup. What to do: keep {}, and \
             start again when the store works and a majority of the members runs",
            job.target.store.name(),
            self.directory
        ));
        let ((send, answer), address) = (mpsc::channel(), self.address.clone());
        Task::start(move |_| drop(send.send(election::is_covered(&job, &address))))?;
        match answer.recv_timeout(ASK_OTHERS_WITHIN) {
            Ok(Ok(true)) => Ok(()),
            _ => Err(failure),
        }
    }

    /// Tries to store the last changes, unless `finish` has. The node must still be running.
    pub(crate) fn stop(self) {
        let began = Instant::now();
        if self
            .tasks
            .is_some_and(|(task, _)| !task.finish(|| began.elapsed() > STOP_WITHIN))
        {
            log::warn!("the last changes could not be stored in the backup in time");
        }
    }
}

fn parse_lag(text: &str) -> std::result::Result<Duration, String> {
    match text {
        "off" => Ok(Duration::MAX),
        _ => parse_duration(text).map_err(|error| format!("{error}, or off")),
    }
}

fn connection(address: &str, timeout_ms: u32) -> Connection {
    Connection {
        addresses: address.to_owned(),
        timeout: connect::milliseconds(timeout_ms),
        leader_timeout: connect::milliseconds(timeout_ms.min(connect::Connection::LEADER_SECONDS * 1000)),
    }
}
