//! Exports the functions that set a node's options before it starts.

use std::ffi::{c_char, c_int, c_uint, c_ulonglong};

use crate::engine::store::StorageMode;
use crate::engine::{Snapshots, Trailing};
use crate::error::{Error, Result};
use crate::ffi::guard::guard_on;
use crate::ffi::{args, dqlitepy_handle, object};
use crate::memory;
use crate::node::{Bootstrap, Config, Node};

/// Log retention strategy: keeps a fixed number of Raft log entries after a snapshot has covered them.
pub const DQLITEPY_TRAILING_STATIC: c_int = 0;
/// Log retention strategy: like DQLITEPY_TRAILING_STATIC, but keeps fewer entries if their total size exceeds that of the
/// snapshot.
pub const DQLITEPY_TRAILING_DYNAMIC: c_int = 1;

/// Bootstrap mode: another name for DQLITEPY_BOOTSTRAP_UNANIMOUS.
pub const DQLITEPY_BOOTSTRAP_AUTO: c_int = 0;
/// Bootstrap mode: the node never creates a cluster, and waits until it is a member of an existing one.
pub const DQLITEPY_BOOTSTRAP_NEVER: c_int = 1;
/// Bootstrap mode: the node creates a cluster regardless of its position in the member list, and of listed nodes that do not
/// answer.
pub const DQLITEPY_BOOTSTRAP_FORCE: c_int = 2;
/// Bootstrap mode: the first node in the member list creates a cluster only after all other listed nodes have confirmed that they
/// have no data.
pub const DQLITEPY_BOOTSTRAP_UNANIMOUS: c_int = 3;

/// Storage mode: taken from the environment variable DQLITEPY_STORAGE. If that is unset, an existing data directory keeps its
/// mode, and a new one uses DQLITEPY_STORAGE_MEMORY.
pub const DQLITEPY_STORAGE_DEFAULT: c_int = 0;
/// Storage mode: the node holds all databases in memory.
pub const DQLITEPY_STORAGE_MEMORY: c_int = 1;
/// Storage mode: the node keeps the databases in its data directory, and uses memory as a cache.
pub const DQLITEPY_STORAGE_FILE: c_int = 2;

/// Sets the address on which the node listens, if that differs from its advertised address. Use "0.0.0.0:9001", for example, to
/// listen on all interfaces.
///
/// With a host name the node listens on all addresses that the name has on this host. Connections to the advertised address must
/// reach this listener. Joining a cluster fails while another node answers at the advertised address.
///
/// Prefer dqlitepy_node_set_option with the key "bind".
///
/// @param handle a node that is not running
/// @param address NUL-terminated UTF-8 "host:port"; port 0 means the port of the node's address
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
///
/// # Safety
/// `address` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_set_bind_address(handle: dqlitepy_handle, address: *const c_char) -> c_int {
    configure(handle, |config| {
        // SAFETY: the caller's promise.
        config.set("bind", unsafe { args::text(address, "address") }?)
    })
}

/// Sets whether a starting node moves damaged Raft files aside (default: 1). If disabled, the start fails and names the files.
///
/// If moving the files aside would lose log entries and the cluster has no other voter, the start fails regardless of this
/// setting. A write that a crash left incomplete does not count as damage.
///
/// Prefer dqlitepy_node_set_option with the key "auto_recovery".
///
/// @param handle a node that is not running
/// @param enabled 0 to disable, any other value to enable
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_auto_recovery(handle: dqlitepy_handle, enabled: c_int) -> c_int {
    configure(handle, |config| {
        config.set("auto_recovery", &(enabled != 0).to_string())
    })
}

/// Sets the busy timeout: how long a write on this node waits for another connection's transaction to end.
///
/// Prefer dqlitepy_node_set_option with the key "busy_timeout_ms".
///
/// @param handle a node that is not running
/// @param msecs milliseconds (default: 5000); 0: a write does not wait
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_busy_timeout(handle: dqlitepy_handle, msecs: c_uint) -> c_int {
    configure(handle, |config| config.set("busy_timeout_ms", &msecs.to_string()))
}

/// Sets whether snapshots are compressed with LZ4 (default: 1).
///
/// Prefer dqlitepy_node_set_option with the key "snapshot_compression".
///
/// @param handle a node that is not running
/// @param enabled 0 to disable, any other value to enable
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_snapshot_compression(handle: dqlitepy_handle, enabled: c_int) -> c_int {
    configure(handle, |config| {
        config.set("snapshot_compression", &(enabled != 0).to_string())
    })
}

/// Sets the one-way network latency from which Raft's timers are derived. The election timeout is 15 times the latency, and the
/// heartbeat interval is 1.5 times the latency.
///
/// Use the same value on every member. A partitioned leader keeps answering reads until its own election timeout expires. If
/// another member's timeout were shorter, a new leader could be elected earlier, and those reads could be stale.
///
/// Prefer dqlitepy_node_set_option with the key "network_latency_ms".
///
/// @param handle a node that is not running
/// @param ms milliseconds, 1 to 3600000. Without this call, elections begin after 3 s and heartbeats come every 0.5 s
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_network_latency_ms(handle: dqlitepy_handle, ms: c_uint) -> c_int {
    configure(handle, |config| config.set("network_latency_ms", &ms.to_string()))
}

/// Sets the timeout of calls on the node. Starting and stopping have their own timeouts.
///
/// @param handle a node that is not running
/// @param msecs milliseconds; 0: the value of dqlitepy_set_default_timeout (default: 30000)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_timeout(handle: dqlitepy_handle, msecs: c_uint) -> c_int {
    configure(handle, |config| {
        config.options.call_timeout.set(msecs);
        Ok(())
    })
}

/// Sets the timeout for starting the node. It applies to later starts.
///
/// Before the start, prefer dqlitepy_node_set_option with the key "start_timeout_ms".
///
/// @param handle the node
/// @param msecs milliseconds; 0: the value of dqlitepy_set_default_timeout (default: 30000)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (not a node) or DQLITEPY_NOTFOUND
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_start_timeout(handle: dqlitepy_handle, msecs: c_uint) -> c_int {
    guard_on(handle, || {
        object::<Node>(handle)?.set_start_timeout(msecs);
        Ok(())
    })
}

/// Sets the timeout for stopping the node, or for destroying it while it runs. It applies to later calls.
///
/// Before the start, prefer dqlitepy_node_set_option with the key "stop_timeout_ms".
///
/// @param handle the node
/// @param msecs milliseconds; 0: the value of dqlitepy_set_default_timeout (default: 30000)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (not a node) or DQLITEPY_NOTFOUND
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_stop_timeout(handle: dqlitepy_handle, msecs: c_uint) -> c_int {
    guard_on(handle, || {
        object::<Node>(handle)?.set_stop_timeout(msecs);
        Ok(())
    })
}

/// Sets how many members of the cluster vote. Use the same number on every member, because the leader assigns the roles.
///
/// The cluster works while more than half of its voters are reachable, so odd numbers from 3 on are best: 2 voters
/// tolerate no failure, 3 or 4 tolerate one, and 5 tolerate two. The log warns once about an even number.
///
/// Prefer dqlitepy_node_set_option with the key "voters".
///
/// @param handle a node that is not running
/// @param voters 1 or more (default: 3)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_voters(handle: dqlitepy_handle, voters: c_uint) -> c_int {
    configure(handle, |config| config.set("voters", &voters.to_string()))
}

/// Sets the cluster's number of stand-bys: non-voting members that replicate the databases and can replace a failed voter.
/// Further members are spares, which hold no data. Use the same number on every member.
///
/// Prefer dqlitepy_node_set_option with the key "standbys".
///
/// @param handle a node that is not running
/// @param standbys the number (default: 3)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_standbys(handle: dqlitepy_handle, standbys: c_uint) -> c_int {
    configure(handle, |config| config.set("standbys", &standbys.to_string()))
}

/// Sets the failure domain of the node. Nodes that can fail together, in one rack for example, have the same number. The leader
/// spreads voters and stand-bys (non-voting replicas) over the domains.
///
/// Prefer dqlitepy_node_set_option with the key "failure_domain".
///
/// @param handle a node that is not running
/// @param domain any number (default: 0)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_failure_domain(handle: dqlitepy_handle, domain: c_ulonglong) -> c_int {
    configure(handle, |config| config.set("failure_domain", &domain.to_string()))
}

/// Sets the node's initial weight. When the leader assigns roles, it promotes the suitable node with the lowest weight and
/// demotes the one with the highest. dqlitepy_client_set_weight overrides the weight until the node stops.
///
/// Before the start, prefer dqlitepy_node_set_option with the key "weight".
///
/// @param handle a node that is not running
/// @param weight any number (default: 0)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_weight(handle: dqlitepy_handle, weight: c_ulonglong) -> c_int {
    configure(handle, |config| config.set("weight", &weight.to_string()))
}

/// Sets whether the node may create a cluster if its data directory is empty.
///
/// A node with data always keeps its cluster. An empty node asks the nodes in its member list
/// (dqlitepy_node_create_with_cluster). If one of them already belongs to a cluster, the empty node joins that cluster.
///
/// By default, the first node of the list creates the cluster after all others have answered that they are empty. A node that has
/// lost its data therefore creates no second cluster while the others are down. The variable DQLITEPY_BOOTSTRAP ("unanimous",
/// "never" or "force") changes the default of the nodes that are created afterwards.
///
/// Prefer dqlitepy_node_set_option with the key "bootstrap".
///
/// @param handle a node that is not running
/// @param mode DQLITEPY_BOOTSTRAP_UNANIMOUS (default), DQLITEPY_BOOTSTRAP_NEVER, or, on one node and for one start,
///   DQLITEPY_BOOTSTRAP_FORCE
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running). With
///   DQLITEPY_BOOTSTRAP_NEVER, a node fails to start if it has no data and no other nodes are listed
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_bootstrap(handle: dqlitepy_handle, mode: c_int) -> c_int {
    configure(handle, |config| {
        config.options.bootstrap = match mode {
            DQLITEPY_BOOTSTRAP_NEVER => Bootstrap::Never,
            DQLITEPY_BOOTSTRAP_FORCE => Bootstrap::Force,
            DQLITEPY_BOOTSTRAP_UNANIMOUS | DQLITEPY_BOOTSTRAP_AUTO => Bootstrap::Unanimous,
            other => {
                return Err(Error::invalid(format!(
                    "bootstrap mode {other} is none: 1 is never, 2 force, 3 or 0 unanimous"
                )));
            }
        };
        Ok(())
    })
}

/// Restricts the node to the cluster with the given id.
///
/// An empty node then joins only that cluster and never creates one. If the data directory belongs to another cluster, starting
/// the node fails with DQLITEPY_INVALID. dqlitepy_node_recover gives a cluster a new id.
///
/// Prefer dqlitepy_node_set_option with the key "cluster_id".
///
/// @param handle a node that is not running
/// @param cluster_id NUL-terminated, 32 hexadecimal digits, as dqlitepy_node_state and dqlitepy_client_status return them
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
///
/// # Safety
/// `cluster_id` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_set_cluster_id(handle: dqlitepy_handle, cluster_id: *const c_char) -> c_int {
    configure(handle, |config| {
        // SAFETY: the caller's promise.
        config.set("cluster_id", unsafe { args::text(cluster_id, "cluster_id") }?)
    })
}

/// Sets when the node writes a snapshot of its databases, and how many older log entries it keeps.
///
/// With DQLITEPY_STORAGE_FILE, a snapshot writes only the changed pages. A snapshot is also taken when the changed pages fill the
/// memory set aside for them.
///
/// With DQLITEPY_STORAGE_MEMORY, each snapshot writes all databases. If you set the parameters with this function, all log
/// entries since the last snapshot stay in memory. If you leave them unset, the library writes a snapshot in two cases:
///
/// - The last snapshot and the log together exceed 120% of the databases' size plus an allowance of 8 to 40 MB.
/// - The log is larger than both the last snapshot and 64 MB.
///
/// After such a snapshot, the node keeps at most 8192 log entries in memory. Their total size is limited to 1/16 of the
/// databases' size, clamped to between 32 and 256 MB. A lagging member catches up from the log if all entries that it lacks were
/// kept. Otherwise it fetches the database pages that differ from its own.
///
/// Prefer dqlitepy_node_set_option with the key "snapshot_params".
///
/// @param handle a node that is not running
/// @param threshold log entries between two snapshots, 1 or more
/// @param trailing how many log entries to keep after a snapshot has covered them: at least 4, and at least `threshold`
/// @param strategy DQLITEPY_TRAILING_STATIC or DQLITEPY_TRAILING_DYNAMIC. The dynamic strategy keeps at least `threshold` and at
///   most `trailing` entries
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_snapshot_params(
    handle: dqlitepy_handle,
    threshold: c_uint,
    trailing: c_uint,
    strategy: c_int,
) -> c_int {
    configure(handle, |config| {
        let strategy = match strategy {
            DQLITEPY_TRAILING_STATIC => Trailing::Static,
            DQLITEPY_TRAILING_DYNAMIC => Trailing::Dynamic,
            other => {
                return Err(Error::invalid(format!(
                    "snapshot strategy {other} is none: 0 is static, 1 dynamic"
                )));
            }
        };
        config.options.snapshots = Some(Snapshots::new(threshold, trailing, strategy)?);
        Ok(())
    })
}

/// Sets the block size for writing the Raft log to disk. Each write is padded to a multiple of this size.
///
/// Prefer dqlitepy_node_set_option with the key "block_size".
///
/// @param handle a node that is not running
/// @param bytes a power of 2 from 512 to 262144 (default: what suits the file system)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_block_size(handle: dqlitepy_handle, bytes: c_uint) -> c_int {
    configure(handle, |config| config.set("block_size", &bytes.to_string()))
}

/// Sets whether short statements run on the thread that calls them (default: 1).
///
/// Running on the caller's thread saves two thread switches, about half the time of a short statement. However, the whole node
/// stalls if that thread is suspended during the statement. With 0, every statement runs on the node's own threads. Use 0 if the
/// application, a sampling profiler or a debugger suspends individual threads.
///
/// Prefer dqlitepy_node_set_option with the key "caller_threads".
///
/// @param handle a node that is not running
/// @param enabled 0 to disable, any other value to enable
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_caller_threads(handle: dqlitepy_handle, enabled: c_int) -> c_int {
    configure(handle, |config| {
        config.set("caller_threads", &(enabled != 0).to_string())
    })
}

/// Sets how much memory the node may use.
///
/// In file mode (dqlitepy_node_set_storage), the limit determines the size of the cache. It does not restrict the databases.
///
/// In memory mode, the node reserves 80 MiB plus a sixteenth of the limit, but never more than half of the limit. The rest is the
/// capacity for the databases. The node logs a warning when they reach 80 percent of the capacity. If a write would exceed the
/// capacity, the leader refuses it with SQLITE_FULL (code 1013). Reads and deletes still work. If a member has no room for the data
/// from its leader, that member fails and reports why.
///
/// Set a limit below the cgroup's if the application that embeds the node needs more than about 30 MiB for itself.
///
/// Prefer dqlitepy_node_set_option with the key "memory_limit_mb".
///
/// @param handle a node that is not running
/// @param bytes at least 16 MiB; 0 (default): the limit of the process's cgroup, if it has one; ULLONG_MAX: no limit
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_memory_limit(handle: dqlitepy_handle, bytes: c_ulonglong) -> c_int {
    configure(handle, |config| {
        config.options.memory_limit = memory::parse_limit(bytes)?;
        Ok(())
    })
}

/// Sets where the node keeps its databases: in memory, or in a file of its data directory.
///
/// Starting the node converts a data directory that uses the other mode. Members of one cluster may use different modes.
/// go-dqlite cannot open a data directory that uses DQLITEPY_STORAGE_FILE. If the node already runs in this
/// process in the other mode, dqlitepy_node_start fails with DQLITEPY_INVALID. With DQLITEPY_STORAGE_DEFAULT, the handle shares
/// the running node, whichever mode that node uses.
///
/// Prefer dqlitepy_node_set_option with the key "storage".
///
/// @param handle a node that is not running
/// @param mode DQLITEPY_STORAGE_DEFAULT, DQLITEPY_STORAGE_MEMORY or DQLITEPY_STORAGE_FILE
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_storage(handle: dqlitepy_handle, mode: c_int) -> c_int {
    configure(handle, |config| {
        config.options.storage = match mode {
            DQLITEPY_STORAGE_DEFAULT => None,
            DQLITEPY_STORAGE_MEMORY => Some(StorageMode::Memory),
            DQLITEPY_STORAGE_FILE => Some(StorageMode::File),
            other => {
                return Err(Error::invalid(format!(
                    "there is no storage mode {other}: 0 is the default, 1 memory, 2 file"
                )));
            }
        };
        Ok(())
    })
}

/// Lets several processes of a host, such as the workers of a web server, use one node. See docs/using/reads.md.
///
/// Each process creates and starts a handle with the same address, directory and settings. The first one runs the node, and the
/// others connect to it. When that process ends or stops its handle, another one restarts the node. Sessions continue as after a
/// lost leader. A forked child creates a handle of its own. If the process that runs the node calls exit(), a handler removes the log
/// callback and lets open transactions end, as dqlitepy_node_stop does. It closes no handle.
///
/// dqlitepy_node_start fails with DQLITEPY_INVALID if a setting differs that a takeover must not change, and with
/// DQLITEPY_INTERNAL if the node runs without this setting. A start that fails may leave an empty directory.
///
/// The processes must agree on the addresses, ids, TLS settings, extensions and automatic recovery. Each has its own
/// timeouts, read mode and replay. Other settings apply when their process runs the node, but a takeover never returns to
/// memory mode.
///
/// SQL, leases and probes work in every process. A takeover ends a read-only transaction on the host's copy. Recovery and a
/// change of the address are refused while another process runs the node. A shared node cannot hold clients, or change its
/// leader priority after the start.
///
/// @param handle a node that is not running
/// @param enabled 0 to disable, any other value to enable; default: enabled if the environment has DQLITEPY_SHARED=yes
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_shared(handle: dqlitepy_handle, enabled: c_int) -> c_int {
    configure(handle, |config| {
        config.is_shared = enabled != 0;
        Ok(())
    })
}

/// Sets an option by its key in dqlitepy_open and in markers, such as "voters" or "scrub_seconds".
///
/// docs/reference/settings.md lists the settings of a node. This function refuses the arguments of dqlitepy_node_create_with_cluster
/// and dqlitepy_node_set_tls, as well as `shared` and `extensions`. So it never loads native code.
///
/// @param handle a node that is not running
/// @param key NUL-terminated UTF-8
/// @param value NUL-terminated UTF-8, which the library copies
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
///
/// # Safety
/// `key` and `value` are NULL or NUL-terminated strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_set_option(
    handle: dqlitepy_handle,
    key: *const c_char,
    value: *const c_char,
) -> c_int {
    configure(handle, |config| {
        // SAFETY: the caller's promise.
        let (key, value) = unsafe { (args::text(key, "key")?, args::text(value, "value")?) };
        config.set(key, value)
    })
}

pub(super) fn configure(handle: dqlitepy_handle, change: impl FnOnce(&mut Config) -> Result<()>) -> c_int {
    guard_on(handle, || object::<Node>(handle)?.configure(change))
}
