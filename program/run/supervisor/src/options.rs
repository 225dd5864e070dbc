//! The options of `dqlitepy run`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, ValueEnum};
use dqlitepy_base::durations;
use dqlitepy_serve::ServerOptions;

use super::check::Check;

#[derive(Args, Debug)]
#[command(mut_arg("address", |it| it.help(
    "Address at which other nodes and clients reach this node (\"10.0.0.1:9001\") [default: the one that the directory knows, or \
     one on loopback]"
)))]
#[command(mut_arg("http", |it| it.help(
    "Serve a status page, /metrics, /livez, /healthz, /readyz and /active by HTTP: an address, or a port on loopback. With \
     --one-instance, --restart or --check, that port also has /active at the host of --address"
)))]
#[command(mut_arg("slow_statement_ms", |it| it.help(
    "Log commits, waits for the write lock and sessions' statements that take at least this time. The program's own SELECTs \
     do not reach the node [default: none]"
)))]
#[command(mut_arg("idle_transaction_timeout_ms", |it| it.help(
    "End write transactions that send nothing for this time, even if the program is busy with them; the same for each member \
     [default: never]"
)))]
#[command(mut_arg("storage", |it| it.help(
    "Where the node keeps its databases [default: as the directory does; file for a new one with --databases]"
)))]
pub struct Run {
    /// Replicate every SQLite database below this folder, which is created if it is missing. A new node without --cluster or --restore-from needs its parent
    #[arg(long, value_name = "FOLDER", required_unless_present = "attach")]
    pub(super) databases: Option<PathBuf>,
    /// Keep matching files local: a name such as '*.bak', or a path in the folder such as cache/thumbnails. May be repeated
    #[arg(long, value_name = "GLOB")]
    pub(super) except: Vec<String>,
    /// Also replicate matching ordinary files: '*' for all, or patterns as for --except. May be repeated; run then needs --mount or --no-mount
    #[arg(long, value_name = "GLOB", requires = "one_instance")]
    pub(super) files: Vec<String>,
    /// Mount the folder with FUSE instead of preloading a library. That also reaches Go, Rust, static and Alpine programs
    #[arg(long)]
    pub(super) mount: bool,
    /// Preload a library, also with --files. That is safe only for files that are written once; a takeover can damage others
    #[arg(long, conflicts_with = "mount")]
    pub(super) no_mount: bool,
    /// The node's data directory, created if it is missing [default: FOLDER/.dqlitepy]
    #[arg(long, value_name = "DIR", env = "DQLITEPY_DIR")]
    pub(super) dir: Option<PathBuf>,
    /// Start no node, and use the `dqlitepy run` that has this data directory, or without DIR the configured one. For cron jobs and shells; takes no other option
    #[arg(long, value_name = "DIR")]
    pub(super) attach: Option<PathBuf>,
    /// How long a deleted database can be brought back
    #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = duration)]
    pub(super) keep_deleted: Duration,
    /// At the first start, import the files of the host with this address where the hosts' files differ
    #[arg(long, value_name = "ADDRESS")]
    pub(super) import_from: Option<String>,
    /// If the cluster has a database for the path of a local SQLite file, use that database and set the file aside
    #[arg(long)]
    pub(super) keep_cluster: bool,
    /// The default on loopback
    #[arg(long, hide = true)]
    pub(super) private: bool,
    #[command(flatten)]
    pub(super) instance: InstanceOptions,
    #[command(flatten)]
    pub(super) node: ServerOptions,
    /// The program and its arguments
    #[arg(value_name = "PROGRAM", last = true, required = true)]
    pub(super) program: Vec<OsString>,
}

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("leasing").args(["one_instance", "check"]).multiple(true)))]
#[command(group(ArgGroup::new("restarting").args(["one_instance", "restart"]).multiple(true)))]
pub(super) struct InstanceOptions {
    /// Keep the node when the program ends, and start the program again with growing pauses
    #[arg(long)]
    restart: bool,
    /// Run the program on one host at a time, and on another one when it fails. Implies --restart; the same for each host
    #[arg(long)]
    pub(super) one_instance: bool,
    /// End --one-instance for the whole cluster
    #[arg(long, conflicts_with = "one_instance")]
    pub(super) all_hosts: bool,
    /// How long the other hosts wait for a silent one that runs or starts the program: 1s to 1h
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = lease, requires = "leasing")]
    pub(super) lease: Duration,
    /// Where this host's program answers when it works: http://HOST:PORT/PATH or tcp://HOST:PORT. Hosts then start one after the other
    #[arg(long, value_name = "URL", value_parser = Check::parse)]
    pub(super) check: Option<Check>,
    /// Restart a program that has passed --check and then fails it for this time
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = timeout, requires_all = ["check", "restarting"])]
    pub(super) check_timeout: Duration,
    /// End a program that has not passed --check this long after its start [default: never]
    #[arg(long, value_name = "DURATION", value_parser = timeout, requires = "check")]
    pub(super) start_timeout: Option<Duration>,
    /// How long the program may take to end before it is killed, as for a switch. Its waits for the replication do not count
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = timeout)]
    pub(super) stop_timeout: Duration,
}

impl InstanceOptions {
    pub(super) fn restarts(&self) -> bool {
        self.restart || self.one_instance
    }

    /// Returns whether the cluster keeps a record of this host's program.
    pub(super) fn is_supervised(&self) -> bool {
        self.restarts() || self.check.is_some()
    }
}

fn duration(text: &str) -> Result<Duration, &'static str> {
    durations::parse(text).ok_or("write a time with its unit, such as 12h or 7d")
}

fn timeout(text: &str) -> Result<Duration, &'static str> {
    let time = durations::parse(text).filter(|time| time.as_secs() >= 1);
    time.ok_or("write a time of at least 1s with its unit, such as 30s or 5m")
}

fn lease(text: &str) -> Result<Duration, &'static str> {
    let time = timeout(text).ok().filter(|time| *time <= Duration::from_secs(3600));
    time.ok_or("write a time from 1s to 1h with its unit, such as 10s")
}

/// What a process on the way from `run` to the program becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Stage {
    Reaper,
    AttachedReaper,
    Program,
    /// Is not on that way: it kills the users of a mount that ends.
    Warden,
}

/// The arguments of such a process.
#[derive(Args, Debug)]
pub struct Launch {
    pub(super) parent: u32,
    pub(super) stage: Stage,
    /// The soft limit on file descriptors with which `run` was started
    pub(super) descriptors: u64,
    #[arg(last = true, required = true)]
    pub(super) program: Vec<OsString>,
}
