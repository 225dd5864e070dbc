//! Holds the settings of a node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::client::{ClusterId, Targets};
use crate::engine::Snapshots;
use crate::engine::store::StorageMode;
use crate::limits::{self, Timeout};
use crate::listener::Hold;
use crate::net::Address;
use crate::sessions;
use crate::tls::Tls;

/// A node's identity and settings. The settings can change until it starts.
#[derive(Clone)]
pub(crate) struct Config {
    pub(crate) id: u64,
    pub(crate) address: Address,
    pub(crate) dir: PathBuf,
    /// The cluster list: the addresses of the cluster to found or join. Empty for a standalone node.
    pub(crate) cluster: Vec<Address>,
    /// The address to listen on, if it differs from the node's advertised address.
    pub(crate) bind: Option<Address>,
    pub(crate) options: Options,
    /// The TLS settings. If None, `tls_settings::decide` looks in the data directory and then at the process's settings.
    pub(crate) tls: Option<Arc<Tls>>,
    /// Whether connections without TLS are accepted too, or None if that was not set.
    pub(crate) accepts_plain: Option<bool>,
    pub(crate) goal: Goal,
    /// The switch that keeps clients in other processes from opening databases while this process restores them from a backup.
    /// The listener shares the switch, so that it can be turned off while the node runs.
    pub(crate) hold: Arc<Hold>,
}

#[derive(Clone)]
pub(crate) struct Options {
    pub(crate) auto_recovery: bool,
    pub(crate) busy_timeout_ms: u32,
    pub(crate) snapshot_compression: bool,
    pub(crate) network_latency_ms: Option<u32>,
    pub(crate) call_timeout: Timeout,
    /// The wanted numbers of voters and stand-bys.
    pub(crate) targets: Targets,
    pub(crate) failure_domain: u64,
    pub(crate) weight: u64,
    /// The memory limit in bytes. None selects the cgroup's limit.
    pub(crate) memory_limit: Option<u64>,
    /// The storage mode: memory or file. None keeps the data directory's current mode, or selects memory mode for a new
    /// directory.
    pub(crate) storage: Option<StorageMode>,
    /// The interval between background checks of all database pages for damage. None selects the storage mode's default. Zero
    /// disables the checks.
    pub(crate) scrub_interval: Option<Duration>,
    pub(crate) snapshots: Option<Snapshots>,
    pub(crate) block_size: Option<u32>,
    /// Whether SQL statements from this process may run on the caller's thread instead of an engine thread.
    pub(crate) caller_threads: bool,
    pub(crate) sessions: sessions::Limits,
    pub(crate) bootstrap: Bootstrap,
    /// The pinned cluster id. If set, the node refuses to belong to any other cluster.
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
            targets: Targets::default(),
            failure_domain: 0,
            weight: 0,
            memory_limit: None,
            storage: None,
            scrub_interval: None,
            snapshots: None,
            block_size: None,
            caller_threads: true,
            sessions: sessions::Limits::default(),
            bootstrap: Bootstrap::default(),
            cluster_id: None,
        }
    }
}

/// The purpose of a node start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Start normally: found a cluster, join one, or resume as the same member.
    Serve,
    /// Become the only member of the cluster.
    Recover,
    /// Serve as the same member at a new address.
    ChangeAddress,
}

impl Goal {
    /// Returns the advice to append to the error for starting a node that is already running. Empty for `Serve`.
    pub(crate) fn advice(self) -> &'static str {
        match self {
            Self::Serve => "",
            Self::Recover => ": stop it, then recover it",
            Self::ChangeAddress => ": stop it, then change its address",
        }
    }
}

/// Whether a node whose directory is empty may found a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Bootstrap {
    /// The node may found a new cluster if it has no other node configured, or is the first in the configured address list.
    #[default]
    Auto,
    Never,
    /// The node may found a new cluster regardless of its position in the configured address list.
    Force,
    /// Like `Auto`, but all other nodes in the configured address list must first confirm that they have no data.
    Unanimous,
}
