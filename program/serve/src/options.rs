//! The options of `dqlitepy serve`, most of which `dqlitepy run` shares.

use std::convert::Infallible;
use std::net::UdpSocket;
use std::path::Path;

use clap::{Args, ValueEnum};
use dqlitepy_base::failure::Failure;
use dqlitepy_common::directory::check_parent;
use dqlitepy_common::secret::Secret;
use dqlitepy_connect::SECRET_VARIABLE;

const FURTHER: &str = "Further settings of the node";

#[derive(Args, Debug)]
pub struct Serve {
    /// The node's data directory, created if it is missing. A new node without --cluster or --restore-from needs its parent
    #[arg(value_name = "DIR", env = "DQLITEPY_DIR")]
    pub directory: String,
    #[command(flatten)]
    pub node: ServerOptions,
    #[command(flatten)]
    pub sql: dqlitepy_hrana::SqlOptions,
}

#[derive(Args, Debug)]
pub struct ServerOptions {
    /// Address at which other nodes and clients reach this node ("10.0.0.1:9001") [default: the one that the directory knows]
    #[arg(long, env = "DQLITEPY_ADDRESS")]
    pub address: Option<String>,
    /// The members of a new cluster, or of one to join: the same list for each of them
    #[arg(
        long,
        value_name = "ADDRESSES",
        env = "DQLITEPY_CLUSTER",
        default_value = "",
        hide_default_value = true
    )]
    pub cluster: String,
    /// Use mutual TLS with the file of `dqlitepy secret`; the same for each member
    #[arg(long, value_name = "FILE", env = SECRET_VARIABLE)]
    pub tls_secret: Option<Secret>,
    /// When a node with an empty directory creates a cluster [default: unanimous]
    #[arg(long, value_name = "MODE", env = "DQLITEPY_BOOTSTRAP")]
    pub bootstrap: Option<BootstrapMode>,
    /// Join only the cluster with this id, and refuse data of any other one
    #[arg(long, value_name = "ID", env = "DQLITEPY_CLUSTER_ID")]
    pub cluster_id: Option<String>,
    /// Address to listen on, if it is another one; ":9001" means every interface
    #[arg(long, value_name = "ADDRESS", env = "DQLITEPY_BIND", value_parser = listening_address)]
    pub bind: Option<String>,
    /// The node's id [default: the one generated from its address]
    #[arg(long, env = "DQLITEPY_ID")]
    pub id: Option<u64>,
    /// How many members vote; the same for each of them [default: 3]
    #[arg(long, env = "DQLITEPY_VOTERS")]
    pub voters: Option<u32>,
    /// How many further members hold the data; the same for each of them [default: 3]
    #[arg(long, env = "DQLITEPY_STANDBYS")]
    pub standbys: Option<u32>,
    /// Nodes that can fail together have the same number [default: 0]
    #[arg(long, env = "DQLITEPY_FAILURE_DOMAIN")]
    pub failure_domain: Option<u64>,
    /// Take the leadership whenever another member has led for a minute
    #[arg(long, env = "DQLITEPY_PREFERRED_LEADER", value_parser = clap::builder::BoolishValueParser::new())]
    pub preferred_leader: bool,
    /// Do not move the leadership to the host that does the writing; the same for each member
    #[arg(long, env = "DQLITEPY_STICKY_LEADER", value_parser = clap::builder::BoolishValueParser::new())]
    pub sticky_leader: bool,
    /// Memory limit of the node, in MiB or as a size such as 2G [default: that of the cgroup]
    #[arg(long, value_name = "MIB", env = "DQLITEPY_MEMORY_LIMIT_MB")]
    pub memory_limit_mb: Option<u64>,
    /// Load this SQLite extension into the node; can be repeated; the same for each member
    #[arg(long, value_name = "FILE")]
    pub extension: Vec<std::path::PathBuf>,
    /// Let clients that may only read use the extensions
    #[arg(long)]
    pub reader_extensions: bool,
    /// Where the node keeps its databases [default: as the directory does; memory for a new one]
    #[arg(long, value_name = "MODE", env = "DQLITEPY_STORAGE")]
    pub storage: Option<StorageMode>,
    /// yes: write a smaller log, in file mode; no: convert it back [default: as the directory does; yes for a new one in file mode]
    #[arg(long, value_name = "SWITCH", env = "DQLITEPY_PACKED_LOG")]
    #[arg(value_parser = switch)]
    pub packed_log: Option<bool>,
    /// End sessions whose transaction is idle for this time; the same for each member [default: never]
    #[arg(long, value_name = "MS", env = "DQLITEPY_IDLE_TRANSACTION_TIMEOUT_MS")]
    pub idle_transaction_timeout_ms: Option<u32>,
    /// Log statements and write locks that take at least this time, without their values [default: none]
    #[arg(long, value_name = "MS", env = "DQLITEPY_SLOW_STATEMENT_MS")]
    pub slow_statement_ms: Option<u32>,
    /// Serve a status page, /metrics, /livez, /healthz, /readyz and /active by HTTP: a port, which listens on loopback only, or an address
    #[arg(long, value_name = "PORT", env = "DQLITEPY_HTTP", value_parser = listening_address)]
    pub http: Option<String>,
    /// For service managers: wait until the host has its IP address, and exit with 78 if the address was changed or the cluster replaced; only a lone node adopts a new address. With serve, applications then never start this directory's node
    #[arg(long, env = "DQLITEPY_SERVICE", value_parser = clap::builder::BoolishValueParser::new())]
    pub service: bool,
    #[command(flatten)]
    pub backup: crate::backup::NodeOptions,
    /// no: serve everybody without a certificate; yes: need one on loopback too [default: without one, serve only this user and root, on loopback]
    #[arg(long, value_name = "SWITCH", env = "DQLITEPY_REQUIRE_TLS", help_heading = FURTHER)]
    #[arg(value_parser = switch)]
    pub require_tls: Option<bool>,
    /// Whether a start moves damaged files aside [default: yes]
    #[arg(long, value_name = "SWITCH", env = "DQLITEPY_AUTO_RECOVERY", help_heading = FURTHER)]
    #[arg(value_parser = switch)]
    auto_recovery: Option<bool>,
    /// The leader promotes the node with the lowest weight [default: 0]
    #[arg(long, value_name = "NUMBER", env = "DQLITEPY_WEIGHT", help_heading = FURTHER)]
    weight: Option<u64>,
    /// The one-way latency that determines raft's timers; the same for each member
    #[arg(long, value_name = "MS", env = "DQLITEPY_NETWORK_LATENCY_MS", help_heading = FURTHER)]
    network_latency_ms: Option<u32>,
    /// How long the leader waits for the write lock, unless a session sets its own time [default: 5000]
    #[arg(long, value_name = "MS", env = "DQLITEPY_BUSY_TIMEOUT_MS", help_heading = FURTHER)]
    busy_timeout_ms: Option<u32>,
    /// The longest wait for the node's stop [default: 30000]
    #[arg(long, value_name = "MS", env = "DQLITEPY_STOP_TIMEOUT_MS", help_heading = FURTHER)]
    stop_timeout_ms: Option<u32>,
    /// The time between checks of all pages, or 0 for never [default: by storage mode]
    #[arg(long, value_name = "SECONDS", env = "DQLITEPY_SCRUB_SECONDS", help_heading = FURTHER)]
    scrub_seconds: Option<u64>,
    /// When the node takes snapshots: THRESHOLD,TRAILING,static or THRESHOLD,TRAILING,dynamic [default: by size]
    #[arg(long, value_name = "SCHEDULE", env = "DQLITEPY_SNAPSHOT_PARAMS", help_heading = FURTHER)]
    snapshot_params: Option<String>,
    /// Whether snapshots are compressed [default: yes]
    #[arg(long, value_name = "SWITCH", env = "DQLITEPY_SNAPSHOT_COMPRESSION", help_heading = FURTHER)]
    #[arg(value_parser = switch)]
    snapshot_compression: Option<bool>,
    /// The unit of the log's writes [default: by file system]
    #[arg(long, value_name = "BYTES", env = "DQLITEPY_BLOCK_SIZE", help_heading = FURTHER)]
    block_size: Option<u32>,
    /// Whether this process's short statements run on their caller's thread [default: yes]
    #[arg(long, value_name = "SWITCH", env = "DQLITEPY_CALLER_THREADS", help_heading = FURTHER)]
    #[arg(value_parser = switch)]
    caller_threads: Option<bool>,
    /// Whether the leader grants the write lock before earlier commits are durable [default: yes]
    #[arg(long, value_name = "SWITCH", env = "DQLITEPY_EARLY_LOCKS", help_heading = FURTHER)]
    #[arg(value_parser = switch)]
    early_locks: Option<bool>,
}

impl ServerOptions {
    /// Fails if the node would found an empty cluster in a `folder` whose parent is missing.
    pub fn check_parent(&self, folder: &Path) -> Result<(), Failure> {
        let is_own = |it: &str| it.is_empty() || Some(it) == self.address.as_deref();
        match self.cluster.split(',').map(str::trim).all(is_own) && !self.backup.restores() {
            true => check_parent(folder).map_err(Failure::new),
            false => Ok(()),
        }
    }

    /// Returns the options that the library parses and applies, by their keys.
    pub(super) fn settings(&self) -> impl Iterator<Item = (&'static str, String)> {
        fn text(value: Option<impl ToString>) -> Option<String> {
            value.map(|it| it.to_string())
        }
        fn word(mode: Option<impl ValueEnum>) -> Option<String> {
            Some(mode?.to_possible_value()?.get_name().to_owned())
        }
        let all = [
            ("bootstrap", word(self.bootstrap)),
            ("cluster_id", self.cluster_id.clone()),
            ("bind", self.bind.clone()),
            ("voters", text(self.voters)),
            ("standbys", text(self.standbys)),
            ("failure_domain", text(self.failure_domain)),
            ("preferred_leader", text(Some(self.preferred_leader))),
            ("sticky_leader", text(Some(self.sticky_leader))),
            ("memory_limit_mb", text(self.memory_limit_mb)),
            ("storage", word(self.storage)),
            ("packed_log", text(self.packed_log)),
            ("idle_transaction_timeout_ms", text(self.idle_transaction_timeout_ms)),
            ("slow_statement_ms", text(self.slow_statement_ms)),
            ("require_tls", text(self.require_tls)),
            ("auto_recovery", text(self.auto_recovery)),
            ("weight", text(self.weight)),
            ("network_latency_ms", text(self.network_latency_ms)),
            ("busy_timeout_ms", text(self.busy_timeout_ms)),
            ("stop_timeout_ms", text(self.stop_timeout_ms)),
            ("scrub_seconds", text(self.scrub_seconds)),
            ("snapshot_params", self.snapshot_params.clone()),
            ("snapshot_compression", text(self.snapshot_compression)),
            ("block_size", text(self.block_size)),
            ("caller_threads", text(self.caller_threads)),
            ("early_locks", text(self.early_locks)),
        ];
        all.into_iter().filter_map(|(key, value)| Some((key, value?)))
    }
}

fn switch(word: &str) -> Result<bool, &'static str> {
    dqlitepy_common::setting::switch(word).ok_or("it must be yes or no")
}

/// Completes ":PORT" to the address of every interface, which includes IPv6 if the kernel has it.
pub fn listening_address(text: &str) -> Result<String, Infallible> {
    Ok(match text.strip_prefix(':').and_then(|port| port.parse::<u16>().ok()) {
        Some(port) if UdpSocket::bind("[::]:0").is_ok() => format!("[::]:{port}"),
        Some(port) => format!("0.0.0.0:{port}"),
        None => text.to_owned(),
    })
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum BootstrapMode {
    /// The first node of the list does, when all others have answered that they are empty
    #[value(alias = "auto")]
    Unanimous,
    /// This node never does
    Never,
    /// This node does, wherever it stands in the list, unless another one answers that it belongs to a cluster
    Force,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum StorageMode {
    /// All of them in memory
    Memory,
    /// In the data directory, with memory as a cache; go-dqlite cannot open such a directory
    File,
}
