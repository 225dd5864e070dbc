//! Holds the settings of a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use parking_lot::Mutex;

use crate::belonging::Bootstrap;
use crate::client::{ClusterId, Targets};
use crate::engine::Snapshots;
use crate::engine::extensions::Extensions;
use crate::engine::store::StorageMode;
use crate::error::{Error, Result};
use crate::limits::{self, Timeout};
use crate::listener::Hold;
use crate::monitoring;
use crate::net::Address;
use crate::tls::Tls;
use crate::wire::LeaderPriority;

/// A node's identity and settings. The settings can change until it starts.
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) id: u64,
    pub(crate) address: Address,
    pub(crate) dir: PathBuf,
    /// The cluster list: the addresses of the nodes with which this node forms a cluster, new or existing. Empty for a standalone
    /// node.
    pub(crate) cluster: Vec<Address>,
    /// The address to listen on, if it differs from the node's advertised address.
    pub(crate) bind: Option<Address>,
    pub(crate) options: Options,
    /// The TLS settings. If None, `tls_settings::decide` looks in the data directory and then at the process's settings.
    pub(crate) tls: Option<Arc<Tls>>,
    /// Whether connections without TLS are accepted too, or None if that was not set.
    pub(crate) accepts_plain: Option<bool>,
    pub(crate) goal: Goal,
    /// While this switch is on, clients in other processes cannot open databases. It is on while this process restores the
    /// databases from a backup. The switch is shared with the listener, so that it can be turned off while the node runs.
    pub(crate) hold: Arc<Hold>,
    /// Why the node commits nothing, or an empty text. It can change while the node runs.
    pub(crate) write_refusal: Arc<Mutex<String>>,
    /// Whether a handover was requested since the start began. A join then asks for no vote.
    pub(crate) has_handed_over: Arc<AtomicBool>,
    /// Whether the node may run in any process that has this setting.
    pub(crate) is_shared: bool,
    /// Whether the settings of the environment and the process have been added. A takeover does not read them again.
    pub(crate) is_complete: bool,
    /// The error for a start that would found a cluster, if this node must only join one or continue with its data.
    pub(crate) founding_refusal: Option<Error>,
}

impl Config {
    /// Returns the advice for running without a certificate, given the key `tls_plain`.
    pub(crate) fn way_without_tls(accepts_plain: Option<bool>) -> &'static str {
        match accepts_plain {
            Some(false) => "remove tls_plain=no instead, which demands a certificate",
            _ => "set require_tls=no instead (as an option: --require-tls no; as a variable: DQLITEPY_REQUIRE_TLS=no)",
        }
    }

    /// Returns true if the node and its listed members are all on this host's loopback device.
    pub(crate) fn is_on_loopback(&self) -> bool {
        let mut all = self.cluster.iter().chain(&self.bind).chain([&self.address]);
        all.all(|it| !it.on_loopback().is_empty())
    }

    pub(crate) fn new(id: u64, address: &str, dir: &str, cluster: Vec<Address>) -> Result<Self> {
        if id == 0 {
            return Err(Error::invalid(
                "id 0 is no node id; use dqlitepy_generate_node_id for one",
            ));
        }
        if dir.is_empty() {
            return Err(Error::invalid("data_dir is empty; name a directory"));
        }
        Ok(Self {
            id,
            address: Address::parse_node(address, "address")?,
            dir: std::path::absolute(dir).map_err(|error| Error::invalid(format!("data_dir {dir:?}: {error}")))?,
            cluster,
            bind: None,
            options: Options {
                bootstrap: bootstrap_of_environment()?,
                ..Options::default()
            },
            tls: None,
            accepts_plain: None,
            goal: Goal::Serve,
            hold: Arc::default(),
            write_refusal: Arc::default(),
            has_handed_over: Arc::default(),
            is_shared: switch_of_environment("DQLITEPY_SHARED")?.unwrap_or(false),
            is_complete: false,
            founding_refusal: None,
        })
    }
}

/// Returns None if the variable is missing or empty.
pub(crate) fn switch_of_environment(name: &str) -> Result<Option<bool>> {
    match std::env::var_os(name).unwrap_or_default().to_string_lossy().trim() {
        "" => Ok(None),
        word => dqlitepy_common::setting::switch(word)
            .map(Some)
            .ok_or_else(|| Error::invalid(format!("{name} is {word:?}; it must be yes or no"))),
    }
}

/// Trusted certificates that take the place of those in the environment and in the data directory. Each is a path or PEM text.
#[derive(Clone, Default)]
pub(crate) struct Pools {
    pub(crate) administrators: Option<String>,
    pub(crate) readers: Option<String>,
}

#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) auto_recovery: bool,
    pub(crate) busy_timeout_ms: u32,
    pub(crate) snapshot_compression: bool,
    pub(crate) network_latency_ms: Option<u32>,
    pub(crate) call_timeout: Timeout,
    pub(crate) start_timeout: Timeout,
    pub(crate) stop_timeout: Timeout,
    /// How many voters and stand-bys the cluster should have. A stand-by has a copy of the data but does not vote.
    pub(crate) targets: Targets,
    pub(crate) failure_domain: u64,
    pub(crate) weight: u64,
    pub(crate) leader_priority: LeaderPriority,
    pub(crate) sticky_leader: bool,
    /// The text that the node shows in its status. It can change while the node runs.
    pub(crate) note: Arc<Mutex<String>>,
    /// The memory limit in bytes. None selects the cgroup's limit.
    pub(crate) memory_limit: Option<u64>,
    /// The storage mode: memory or file. None keeps the data directory's current mode, or selects memory mode for a new
    /// directory.
    pub(crate) storage: Option<StorageMode>,
    /// Whether the log is packed. None keeps the data directory's format, unless the node runs in memory mode.
    pub(crate) packed_log: Option<bool>,
    /// Whether a new directory gets file mode if `storage` is None.
    pub(crate) prefers_files: bool,
    pub(crate) access: Access,
    pub(crate) pools: Pools,
    /// Whether a node in file mode sets space aside for a full disk.
    pub(crate) keeps_reserve: bool,
    /// Whether the start of a shared node waits until it belongs to a cluster.
    pub(crate) awaits_members: bool,
    /// The interval between background checks of all database pages for damage. None selects the storage mode's default. Zero
    /// disables the checks.
    pub(crate) scrub_interval: Option<Duration>,
    pub(crate) snapshots: Option<Snapshots>,
    pub(crate) block_size: Option<u32>,
    /// Whether SQL statements from this process may run on the caller's thread instead of an engine thread.
    pub(crate) caller_threads: bool,
    pub(crate) early_locks: bool,
    pub(crate) sessions: monitoring::Limits,
    pub(crate) extensions: Extensions,
    pub(crate) bootstrap: Bootstrap,
    /// The id of the cluster that the node must belong to. If set, the node refuses to belong to any other cluster.
    pub(crate) cluster_id: Option<ClusterId>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            auto_recovery: true,
            busy_timeout_ms: limits::BUSY_TIMEOUT_MS,
            snapshot_compression: true,
            network_latency_ms: None,
            call_timeout: Timeout::new(&limits::NODE_CALL),
            start_timeout: Timeout::new(&limits::START),
            stop_timeout: Timeout::new(&limits::STOP),
            targets: Targets::default(),
            failure_domain: 0,
            weight: 0,
            leader_priority: LeaderPriority::Normal,
            sticky_leader: false,
            note: Arc::default(),
            memory_limit: None,
            storage: None,
            packed_log: None,
            prefers_files: false,
            access: Access::Shim,
            pools: Pools::default(),
            keeps_reserve: true,
            awaits_members: true,
            scrub_interval: None,
            snapshots: None,
            block_size: None,
            caller_threads: true,
            early_locks: true,
            sessions: monitoring::Limits::default(),
            extensions: Extensions::default(),
            bootstrap: Bootstrap::default(),
            cluster_id: None,
        }
    }
}

/// Who may use a node that has no certificate: the setting `require_tls`. `directory::access` applies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// The default of the Go shim's functions: like `Rule`, but everybody beyond loopback, as dqlitepy documents, and where the
    /// kernel cannot name users. All other interfaces replace this value with `Rule`.
    Shim,
    /// `auto`: on loopback, the node's user and root. Beyond loopback the node does not start.
    Rule,
    /// `maintenance`, for commands that run a node briefly: like `Rule`, but the node always starts. Beyond loopback, everybody may
    /// use a node whose cluster has other members.
    Maintenance,
    /// `yes`: nobody, because the node does not start.
    Tls,
    /// `no`: everybody.
    Waived,
}

impl Access {
    pub(crate) fn parse(word: &str) -> Option<Self> {
        match word {
            "auto" => Some(Self::Rule),
            "maintenance" => Some(Self::Maintenance),
            _ => dqlitepy_common::setting::switch(word).map(|on| if on { Self::Tls } else { Self::Waived }),
        }
    }

    /// Applies DQLITEPY_REQUIRE_TLS, unless a key has said yes or no.
    pub(crate) fn or_environment(self) -> Result<Self> {
        Ok(match (self, switch_of_environment("DQLITEPY_REQUIRE_TLS")?) {
            (Self::Shim | Self::Rule, Some(true)) => Self::Tls,
            (Self::Shim | Self::Rule | Self::Maintenance, Some(false)) => Self::Waived,
            _ => self,
        })
    }
}

/// Why a node is being started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Start normally: create a cluster, join one, or resume as the same member.
    Serve,
    /// Become the only member of the cluster.
    Recover,
    /// Serve as the same member at a new address.
    ChangeAddress,
}

impl Goal {
    /// Returns advice for a caller who tries to start a node that is already running. The advice is appended to the error
    /// message. It is empty for `Serve`.
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::Serve => "",
            Self::Recover => ": stop it, then recover it",
            Self::ChangeAddress => ": stop it, then change its address",
        }
    }
}

/// `name` is the key or the variable, for the error.
pub(crate) fn parse_bootstrap(word: &str, name: &str) -> Result<Bootstrap> {
    match word {
        "unanimous" | "auto" => Ok(Bootstrap::Unanimous),
        "never" => Ok(Bootstrap::Never),
        "force" => Ok(Bootstrap::Force),
        _ => Err(Error::invalid(format!(
            "{name} is {word:?}; it must be unanimous, never or force"
        ))),
    }
}

fn bootstrap_of_environment() -> Result<Bootstrap> {
    const NAME: &str = "DQLITEPY_BOOTSTRAP";
    match std::env::var_os(NAME).unwrap_or_default().to_string_lossy().trim() {
        "" => Ok(Bootstrap::default()),
        word => parse_bootstrap(word, NAME),
    }
}
