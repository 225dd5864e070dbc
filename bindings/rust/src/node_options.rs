//! Sets the options of a node.

use std::ffi::c_int;
use std::time::Duration;

use crate::call::{c_address, c_string, check, milliseconds, or_null};
use crate::error::Result;
use crate::ffi;
use crate::node::Node;
use crate::tls::Tls;

/// Says when a node with an empty directory creates a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(i32)]
pub enum Bootstrap {
    /// The same as `Unanimous`.
    Auto = ffi::BOOTSTRAP_AUTO,
    /// The node founds a cluster if it has no list of members, or is the first of its list and all others have said that they are
    /// empty. This is the default.
    Unanimous = ffi::BOOTSTRAP_UNANIMOUS,
    /// Never: it waits until it is a member of an existing cluster.
    Never = ffi::BOOTSTRAP_NEVER,
    /// The node founds a cluster wherever it stands in its list, and without the hosts that do not answer. Use this on one node,
    /// for one start.
    Force = ffi::BOOTSTRAP_FORCE,
}

/// Says when a voter takes the leadership from a leader with a lower priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(i32)]
pub enum LeaderPriority {
    /// Never. This is the default.
    Normal = ffi::PRIORITY_NORMAL,
    /// After it has followed the same leader for a minute.
    Preferred = ffi::PRIORITY_PREFERRED,
    /// Within seconds.
    Urgent = ffi::PRIORITY_URGENT,
}

/// Says where a node keeps its databases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[repr(i32)]
pub enum Storage {
    /// All of them in memory. A new directory gets this mode by default.
    Memory = ffi::STORAGE_MEMORY,
    /// In a file of the data directory, with memory as a cache. go-dqlite cannot open such a directory.
    File = ffi::STORAGE_FILE,
}

/// Says how many log entries a node keeps after a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trailing {
    /// Always this number.
    Static(u32),
    /// At most this number, and fewer where they are larger than the snapshot.
    Dynamic(u32),
}

/// Options are set between [`Node::new`] and [`Node::launch`]. A running node refuses all but the timeouts of start and stop.
impl Node {
    /// Sets an option by its key in [`open`](crate::open), such as `scrub_seconds` (docs/reference/settings.md).
    pub fn set_option(&self, key: &str, value: &str) -> Result<()> {
        let (key, value) = (c_string(key, "the key")?, c_string(value, key)?);
        // SAFETY: the strings live through the call.
        check(unsafe { ffi::dqlitepy_node_set_option(self.handle, key.as_ptr(), value.as_ptr()) })
    }

    /// Sets when the node creates a cluster.
    pub fn set_bootstrap(&self, mode: Bootstrap) -> Result<()> {
        let word = match mode {
            Bootstrap::Auto | Bootstrap::Unanimous => "unanimous",
            Bootstrap::Never => "never",
            Bootstrap::Force => "force",
        };
        self.set_option("bootstrap", word)
    }

    /// Sets how many members vote (default: 3). Use the same number on every member.
    pub fn set_voters(&self, voters: u32) -> Result<()> {
        self.set_option("voters", &voters.to_string())
    }

    /// Sets how many members hold the databases without voting (default: 3). Use the same number on every member.
    pub fn set_standbys(&self, standbys: u32) -> Result<()> {
        self.set_option("standbys", &standbys.to_string())
    }

    /// Sets the number that nodes share if they can fail together (default: 0).
    pub fn set_failure_domain(&self, domain: u64) -> Result<()> {
        self.set_option("failure_domain", &domain.to_string())
    }

    /// Sets the bytes of memory that the node may use, at least 16 MiB. 0 (default): the limit of the cgroup; `u64::MAX`: no limit.
    pub fn set_memory_limit(&self, bytes: u64) -> Result<()> {
        self.set_option("memory_limit_mb", &format!("{bytes}B"))
    }

    /// Sets the storage mode; the start converts a directory of the other one. By default the directory keeps its mode, unless
    /// the environment variable `DQLITEPY_STORAGE` names one.
    pub fn set_storage(&self, mode: Storage) -> Result<()> {
        let word = match mode {
            Storage::Memory => "memory",
            Storage::File => "file",
        };
        self.set_option("storage", word)
    }

    /// Sets the weight (default: 0). Lighter nodes are promoted first.
    pub fn set_weight(&self, weight: u64) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_weight(self.handle, weight) })
    }

    /// Makes the node take the leadership from leaders with a lower priority. It may be running.
    pub fn set_leader_priority(&self, priority: LeaderPriority) -> Result<()> {
        // SAFETY: no pointers.
        check(unsafe { ffi::dqlitepy_node_set_leader_priority(self.handle, priority as c_int) })
    }

    /// Keeps the leadership from following the host that writes. Use the same value on every member.
    pub fn set_sticky_leader(&self, enabled: bool) -> Result<()> {
        // SAFETY: no pointers.
        check(unsafe { ffi::dqlitepy_node_set_sticky_leader(self.handle, enabled.into()) })
    }

    /// Lets all processes with the same address, directory and settings use one node, which one of them runs at a time. By default
    /// the environment variable `DQLITEPY_SHARED` decides.
    pub fn set_shared(&self, enabled: bool) -> Result<()> {
        // SAFETY: no pointers.
        check(unsafe { ffi::dqlitepy_node_set_shared(self.handle, enabled.into()) })
    }

    /// Sets the one-way latency from which raft's timers are derived. Use the same value on every member.
    pub fn set_network_latency(&self, latency: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_network_latency_ms(self.handle, milliseconds(latency)) })
    }

    /// Sets how long calls on the node and on its connections may take. Zero restores the default.
    pub fn set_timeout(&self, timeout: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_timeout(self.handle, milliseconds(timeout)) })
    }

    /// Sets how long each later start may take. Zero restores the default.
    pub fn set_start_timeout(&self, timeout: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_start_timeout(self.handle, milliseconds(timeout)) })
    }

    /// Sets how long each later stop may take. Zero restores the default.
    pub fn set_stop_timeout(&self, timeout: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_stop_timeout(self.handle, milliseconds(timeout)) })
    }

    /// Sets how long a write on this node waits for another connection's transaction (default: 5 s).
    pub fn set_busy_timeout(&self, timeout: Duration) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_busy_timeout(self.handle, milliseconds(timeout)) })
    }

    /// Sets whether a start sets damaged log files aside (default) or fails and names them.
    pub fn set_auto_recovery(&self, enabled: bool) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_auto_recovery(self.handle, enabled.into()) })
    }

    /// Sets whether snapshots are compressed (default: true).
    pub fn set_snapshot_compression(&self, enabled: bool) -> Result<()> {
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_node_set_snapshot_compression(self.handle, enabled.into()) })
    }

    /// Sets the unit in which the log is written: a power of 2 from 512 to 262144.
    pub fn set_block_size(&self, bytes: u32) -> Result<()> {
        self.set_option("block_size", &bytes.to_string())
    }

    /// Sets whether short statements run on the thread that calls them (default: true).
    pub fn set_caller_threads(&self, enabled: bool) -> Result<()> {
        self.set_option("caller_threads", &enabled.to_string())
    }

    /// Sets whether a node with TLS also accepts connections without it, while its cluster moves to TLS (default: false).
    pub fn set_tls_plain(&self, accepted: bool) -> Result<()> {
        self.set_option("tls_plain", &accepted.to_string())
    }

    /// Sets the node's certificate. `clients` are trusted certificates, as a path or PEM text, of clients that may use the
    /// databases but not change the members.
    pub fn set_tls(&self, tls: &Tls, clients: Option<&str>) -> Result<()> {
        let clients = clients.map(|pem| c_string(pem, "the pool of clients")).transpose()?;
        let [certificate, key, pool] = tls.pointers();
        // SAFETY: the strings live through the call, and the last two may be NULL.
        check(unsafe { ffi::dqlitepy_node_set_tls(self.handle, certificate, key, pool, or_null(clients.as_ref())) })
    }

    /// Sets where the node listens, if not at its own address, such as "0.0.0.0:9001".
    pub fn set_bind_address(&self, address: &str) -> Result<()> {
        let address = c_address(address)?;
        // SAFETY: the string lives through the call.
        check(unsafe { ffi::dqlitepy_node_set_bind_address(self.handle, address.as_ptr()) })
    }

    /// Pins the node to the cluster with this id. It then joins no other one and never creates one.
    pub fn set_cluster_id(&self, id: &str) -> Result<()> {
        self.set_option("cluster_id", id)
    }

    /// Sets a text of up to 8000 bytes that every client finds in the node's status. The node may be running.
    pub fn set_note(&self, text: &str) -> Result<()> {
        let text = c_string(text, "the note")?;
        // SAFETY: the string lives through the call.
        check(unsafe { ffi::dqlitepy_node_set_note(self.handle, text.as_ptr()) })
    }

    /// Sets the number of log entries between two snapshots, and how many are kept after one. By default sizes decide.
    pub fn set_snapshot_params(&self, threshold: u32, trailing: Trailing) -> Result<()> {
        let (entries, strategy) = match trailing {
            Trailing::Static(entries) => (entries, "static"),
            Trailing::Dynamic(entries) => (entries, "dynamic"),
        };
        self.set_option("snapshot_params", &format!("{threshold},{entries},{strategy}"))
    }
}
