//! Exports the functions that create, start, use and destroy nodes. Their options are set in `options`.

use std::ffi::{c_char, c_int, c_uint};

use crate::db::{may_change, without_rows};
use crate::error::Result;
use crate::ffi::guard::{guard, guard_always_on, guard_on, guard_release, remove_with_error, warn, with};
use crate::ffi::{alloc, args, dqlitepy_handle, dqlitepy_node_id, object};
use crate::handle;
use crate::net::{Address, parse_csv};
use crate::node::Node;

/// Creates a node that forms a single-node cluster. This neither starts the node nor changes the data directory.
///
/// If the data directory already belongs to a node, starting with a different id fails. Starting with a different address fails
/// too, unless the node is the only member of its cluster. To move any other node to a new address, use
/// dqlitepy_node_change_address.
///
/// Without a certificate, a node on loopback serves only its own user and root, unless the option `require_tls` is `no`. Beyond
/// loopback it serves everybody who reaches its port, as dqlitepy documents. With `auto`, the rule of dqlitepy_open, it does not
/// start there. The value `maintenance` is for the program's commands (docs/operating/security.md).
///
/// @param id the node's raft id: not 0, and the same at every start
/// @param address NUL-terminated UTF-8 "host:port" at which other nodes and clients reach the node. With port 0 the kernel
///   chooses a port, and the node saves that port in the data directory
/// @param data_dir NUL-terminated UTF-8 path; created with mode 0700 at start if it is missing
/// @param handle_out receives the node, which the caller releases with dqlitepy_node_destroy; 0 on failure
/// @note Does not block, unless the disk does not answer.
/// @return DQLITEPY_OK or DQLITEPY_INVALID
///
/// # Safety
/// The strings are NULL or NUL-terminated, `handle_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_create(
    id: dqlitepy_node_id,
    address: *const c_char,
    data_dir: *const c_char,
    handle_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out(handle_out, "handle_out") }, |out| {
        // SAFETY: the caller's promise.
        unsafe { create(id, address, data_dir, Vec::new(), out) }
    }))
}

/// Creates a node for the cluster whose member addresses are in `cluster_csv`. This does not start the node.
///
/// @param id as for dqlitepy_node_create
/// @param address as for dqlitepy_node_create. For an initial member of a new cluster, the same text must appear in `cluster_csv`
/// @param data_dir as for dqlitepy_node_create
/// @param cluster_csv NUL-terminated UTF-8 list such as "10.0.0.1:9001,10.0.0.2:9001", the same for every member
/// @param handle_out receives the node, which the caller releases with dqlitepy_node_destroy; 0 on failure
/// @note Does not block, unless the disk does not answer.
/// @return DQLITEPY_OK or DQLITEPY_INVALID
///
/// # Safety
/// The strings are NULL or NUL-terminated, `handle_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_create_with_cluster(
    id: dqlitepy_node_id,
    address: *const c_char,
    data_dir: *const c_char,
    cluster_csv: *const c_char,
    handle_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out(handle_out, "handle_out") }, |out| {
        // SAFETY: the caller's promise.
        unsafe {
            let cluster = parse_csv(args::text(cluster_csv, "cluster_csv")?)?;
            create(id, address, data_dir, cluster, out)
        }
    }))
}

/// Creates a node with the member list `cluster`, and stores its handle in `out`.
///
/// # Safety
/// As for dqlitepy_node_create.
unsafe fn create(
    id: dqlitepy_node_id,
    address: *const c_char,
    data_dir: *const c_char,
    cluster: Vec<Address>,
    out: &mut dqlitepy_handle,
) -> Result<()> {
    // SAFETY: the caller's promise.
    let (address, dir) = unsafe { (args::text(address, "address")?, args::text(data_dir, "data_dir")?) };
    *out = handle::insert(Node::new(id, address, dir, cluster)?)?;
    Ok(())
}

/// Starts the node. If the same node already runs in this process under another handle, both handles share it. If that
/// node's data directory was deleted or replaced, it is stopped instead, and this one starts with what the directory holds now.
///
/// An empty node with a member list needs the other hosts. If one of them accepts no connections and none knows a leader, the call
/// returns DQLITEPY_OK as soon as this node listens, so that one thread can start all members in turn. The node then founds or joins
/// its cluster in the background. Statements and dqlitepy_session_open wait for that, and so does a second call of this function.
/// If the start fails meanwhile, they return its error until you stop the node. The start of a new cluster's last host also waits up
/// to 5 s for the others to join.
///
/// A start that fails leaves the data directory as it was. After the following results, the node continues to start in the
/// background. Call this function again to keep waiting, or stop the node.
///
/// - DQLITEPY_TIMEOUT: the node is still loading its Raft log, or the disk does not answer.
/// - DQLITEPY_NOLEADER: the node has not joined its cluster yet.
/// - DQLITEPY_INTERRUPTED: the call was interrupted.
///
/// @param handle the node
/// @note Blocks until the node serves requests or waits for an absent host, 30 s at most (dqlitepy_node_set_start_timeout).
/// @return DQLITEPY_OK, DQLITEPY_INVALID (wrong address, directory or identity), DQLITEPY_NOTFOUND, DQLITEPY_MISUSE (the node is
///   already running), DQLITEPY_NOLEADER, DQLITEPY_SHUTDOWN, DQLITEPY_TIMEOUT, DQLITEPY_INTERRUPTED or DQLITEPY_INTERNAL (the
///   port or directory is in use, or files are damaged). If auto-recovery has set damaged files aside, the result is DQLITEPY_OK
///   and dqlitepy_last_error names them
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_start(handle: dqlitepy_handle) -> c_int {
    guard_on(handle, || {
        let node = object::<Node>(handle)?;
        node.start()?;
        tell_warning(handle, &node);
        Ok(())
    })
}

/// Stores any warning from a successful node startup as the last error message of this thread and of the handle.
fn tell_warning(handle: dqlitepy_handle, node: &Node) {
    if let Some(warning) = node.warning() {
        warn(handle, &warning);
    }
}

/// Starts the node as the only member of its cluster, with the data in its directory. Use it when a majority of the
/// voters is lost for good.
///
/// Of the remaining members, choose the one with the newest log: the highest `last_term` in dqlitepy_node_metrics, and among
/// those the highest `last_index`. Writes that only the lost members had are gone. Start the other members with empty data
/// directories and with the list of the cluster's addresses. Never start any other member, remaining or lost, with its old data,
/// because it would still belong to the former cluster. The recovered node may use a different address than before.
/// The cluster gets a new id, so change each pinned `cluster_id` afterwards.
///
/// @param handle a node that is not running. For later starts, use dqlitepy_node_start
/// @note Blocks as dqlitepy_node_start.
/// @return as dqlitepy_node_start; DQLITEPY_MISUSE also if the directory holds no data or the cluster has a leader,
///   or if a node with other TLS settings runs at a member's address
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_recover(handle: dqlitepy_handle) -> c_int {
    guard_on(handle, || {
        let node = object::<Node>(handle)?;
        node.recover()?;
        tell_warning(handle, &node);
        Ok(())
    })
}

/// Finds out whether dqlitepy_node_recover would refuse the node's settings, its address, or the state of the other members.
///
/// It changes nothing, and does not look for damaged files.
///
/// @param handle a node that is not running
/// @note Blocks for some seconds for each member that does not answer, and cannot be interrupted.
/// @return as dqlitepy_node_recover
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_check_recovery(handle: dqlitepy_handle) -> c_int {
    guard_on(handle, || object::<Node>(handle)?.check_recovery())
}

/// Starts a member of a cluster at a new address, for example after a new DHCP lease or in a new container. Call this function
/// once instead of dqlitepy_node_start.
///
/// Create the handle with the new address. The leader updates the address in the cluster's membership; the node keeps its data
/// and its id, and gets its role back when it has caught up. The node looks for the leader at the addresses in the data directory
/// and in the handle's cluster list. Without a leader, or while a node answers at the old address, nothing is changed. An
/// interrupted call can be repeated. A node that is the only member of its cluster does not need this function:
/// dqlitepy_node_start accepts its new address.
///
/// @param handle a node that is not running
/// @note Blocks as dqlitepy_node_start.
/// @return as dqlitepy_node_start; DQLITEPY_MISUSE also if a node answers at the old address, no other member is known,
///   or the node is no longer a member
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_change_address(handle: dqlitepy_handle) -> c_int {
    guard_on(handle, || {
        let node = object::<Node>(handle)?;
        node.change_address()?;
        tell_warning(handle, &node);
        Ok(())
    })
}

/// Transfers the node's leadership and its voter role to other members. In a single-node cluster this succeeds at once.
/// A shared node keeps its role while it has other handles. Without a leader, the call ends with DQLITEPY_NOLEADER: as soon as it
/// finds no majority of the voters, or else after 4 s. A node that has not joined its cluster yet joins without a vote.
///
/// @param handle the node
/// @note Blocks for the node's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE (it does not run), DQLITEPY_STOPPED,
///   DQLITEPY_RETRY (no other member can lead now), or as dqlitepy_client_transfer
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_handover(handle: dqlitepy_handle) -> c_int {
    guard_on(handle, || object::<Node>(handle)?.handover())
}

/// Stops the node, for every handle that refers to it. It can be started again. A shared node (dqlitepy_node_set_shared) stops
/// only for this handle.
///
/// A leader first lets open transactions end, for up to 2 s each and 4 s in all. Calls that still run then return DQLITEPY_SHUTDOWN,
/// or DQLITEPY_UNKNOWN if they may have changed something.
///
/// @param handle the node
/// @note Blocks until the node has stopped, 30 s at most (dqlitepy_node_set_stop_timeout).
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE (never started), DQLITEPY_STOPPED,
///   DQLITEPY_TIMEOUT (it continues to stop in the background) or DQLITEPY_INTERNAL
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_stop(handle: dqlitepy_handle) -> c_int {
    guard_release(handle, || object::<Node>(handle)?.stop())
}

/// Releases a node's handle. If this was the node's last handle, the node stops.
///
/// Running calls on the handle end as with dqlitepy_node_stop.
///
/// @param handle the node; an unknown handle is ignored
/// @note Blocks until the node has stopped, 30 s at most (dqlitepy_node_set_stop_timeout). After that timeout, the node continues
///   to stop in the background.
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_destroy(handle: dqlitepy_handle) {
    guard_release(handle, || {
        remove_with_error::<Node>(handle)?.destroy();
        Ok(())
    });
}

/// Interrupts the calls that other threads make on this node handle, including calls that are queued behind another. Sessions and
/// other handles are not affected.
///
/// The calls return DQLITEPY_INTERRUPTED if nothing was changed, or DQLITEPY_UNKNOWN if something may have been. Inside a
/// transaction they return DQLITEPY_TRANSACTION_LOST, because interrupting closes the connection. A call that already has its
/// answer keeps it. A statement that runs on a node of this process stops, and its locks are free within a second. An interrupted
/// dqlitepy_node_start returns, but the node continues to start in the background. dqlitepy_node_stop and dqlitepy_node_destroy
/// are not interrupted.
///
/// @param handle the node
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID (not a node)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_interrupt(handle: dqlitepy_handle) -> c_int {
    guard_always_on(handle, || {
        object::<Node>(handle)?.interrupt();
        Ok(())
    })
}

/// Opens a database, creates it if it does not exist, and makes it the one that dqlitepy_node_exec and
/// dqlitepy_node_query use.
///
/// The handle keeps a separate session for each database that it opens. A transaction therefore stays open when you open another
/// database. The database stays the current one after dqlitepy_node_stop and dqlitepy_node_start on this handle, unless
/// its session had a transaction, settings or temporary objects.
///
/// While the node waits for an absent host (dqlitepy_node_start), the call returns at once, and the first statement opens the
/// database.
///
/// @param handle a running node
/// @param db_name NUL-terminated UTF-8 name of 1 to 200 bytes. It must not contain '/', ':', '?' or a control character, and must
///   not end with -wal or -journal
/// @note Blocks until the leader has answered, for the node's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE (the node does not run), DQLITEPY_NOLEADER,
///   DQLITEPY_SHUTDOWN, DQLITEPY_STOPPED, DQLITEPY_INTERRUPTED or DQLITEPY_INTERNAL
///
/// # Safety
/// `db_name` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_open_db(handle: dqlitepy_handle, db_name: *const c_char) -> c_int {
    guard_on(handle, || {
        // SAFETY: the caller's promise.
        let name = unsafe { args::text(db_name, "db_name") }?;
        object::<Node>(handle)?.open_db(name)
    })
}

/// Sets the read mode (leader or local replica) for later calls of dqlitepy_node_query on this handle. See
/// dqlitepy_session_set_read_mode.
///
/// @param handle the node, whether it runs or not
/// @param mode as for dqlitepy_session_set_read_mode
/// @param max_age_ms as for dqlitepy_session_set_read_mode
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOTFOUND
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_read_mode(handle: dqlitepy_handle, mode: c_int, max_age_ms: c_uint) -> c_int {
    guard_always_on(handle, || {
        let (mode, local_only) = args::read_mode(mode, max_age_ms)?;
        object::<Node>(handle)?.set_read_mode(mode, local_only);
        Ok(())
    })
}

/// Lets the transactions of dqlitepy_node_exec and dqlitepy_node_query survive a lost leader. Sessions have their own setting.
///
/// @param handle a node that does not run
/// @param max_bytes as for dqlitepy_session_set_replay
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node runs)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_replay(handle: dqlitepy_handle, max_bytes: u64) -> c_int {
    guard_on(handle, || object::<Node>(handle)?.set_replay(max_bytes))
}

/// Executes any number of SQL statements. Result rows are discarded, which the log says once.
///
/// Outside a transaction each statement is committed on its own: after an error the earlier ones stay applied. If several threads
/// use one handle, their calls wait for each other. The waiting writes are committed together, but each gets its own result. If
/// the leader changes during a statement outside a transaction, the call waits for the next leader and applies the statement
/// exactly once.
///
/// @param handle a running node with an open database
/// @param sql NUL-terminated UTF-8. If it has a placeholder such as `?`, nothing runs and the result is DQLITEPY_INVALID
/// @param last_insert_id_out receives the rowid of the last INSERT or REPLACE; 0 if there was no such statement or the call
///   failed; may be NULL.
///   It is also 0 after an upsert that only updates, and for a table WITHOUT ROWID
/// @param rows_affected_out receives the number of rows that the last INSERT, REPLACE, UPDATE or DELETE changed; 0 if there was
///   no such statement or the call failed; may be NULL
/// @note Blocks until a majority has the change, for the node's timeout at most (dqlitepy_node_set_timeout).
/// @return DQLITEPY_OK, DQLITEPY_SQL + SQLite's primary code, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE,
///   DQLITEPY_NOLEADER, DQLITEPY_SHUTDOWN, DQLITEPY_STOPPED, DQLITEPY_TIMEOUT, DQLITEPY_UNKNOWN, DQLITEPY_RETRY,
///   DQLITEPY_TRANSACTION_LOST, DQLITEPY_SETTINGS_LOST, DQLITEPY_INTERRUPTED or DQLITEPY_INTERNAL
///
/// # Safety
/// `sql` is NULL or a NUL-terminated string, the other pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_exec(
    handle: dqlitepy_handle,
    sql: *const c_char,
    last_insert_id_out: *mut i64,
    rows_affected_out: *mut i64,
) -> c_int {
    guard_on(
        handle,
        with(
            // SAFETY: the caller's promise.
            Ok(unsafe { args::Numbers::new(last_insert_id_out, rows_affected_out) }),
            |out| {
                // SAFETY: the caller's promise.
                let sql = unsafe { args::text(sql, "sql") }?;
                object::<Node>(handle)?.exec(sql).map(|changes| out.set(changes))
            },
        ),
    )
}

/// Executes one SQL statement and returns its rows as a JSON array of objects, with keys in the order of the columns.
///
/// Of several columns named `id`, the last has the key `id`, and the earlier ones `id:1`, `id:2` and so on.
///
/// Integers are exact. A real is written as the shortest text that parses back to the same number. Infinity is written as 9e999.
/// BOOLEAN columns give true or false; DATE, DATETIME and TIMESTAMP columns give RFC 3339. Texts and blobs are strings, in which
/// bytes that are not UTF-8 are escaped as \udc80 to \udcff. Few parsers besides Python's read those; the others need
/// dqlitepy_node_query_exact.
///
/// @param handle a running node with an open database
/// @param sql as for dqlitepy_node_exec. More than one statement is an error. Without a statement, the result is `[]`
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks as dqlitepy_node_exec.
/// @return as dqlitepy_node_exec
///
/// # Safety
/// `sql` is NULL or a NUL-terminated string, `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_query(
    handle: dqlitepy_handle,
    sql: *const c_char,
    json_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(json_out, "json_out") }, |out| {
            // SAFETY: the caller's promise.
            let sql = unsafe { args::text(sql, "sql") }?;
            let json = object::<Node>(handle)?.query(sql)?;
            *out = alloc::handed_over(json).map_err(|error| without_rows(may_change(sql), error))?;
            Ok(())
        }),
    )
}

/// Like dqlitepy_node_query, with JSON that every parser reads exactly: `{"columns":["id","name"],"rows":[[1,"Ada"]]}`.
///
/// Values are returned as they are stored, also from BOOLEAN and date columns. Each is null, a number, a string, or an object with
/// one member:
///
/// - `{"integer":"9007199254740993"}`: an integer whose magnitude is 2^53 or more.
/// - `{"real":"9e999"}`: infinity, which may have a minus sign.
/// - `{"blob":"89ff"}`: a blob, or text that contains a NUL, in hexadecimal.
/// - `{"text":"89ff"}`: text that is not UTF-8, in hexadecimal.
///
/// @param handle a running node with an open database
/// @param sql as for dqlitepy_node_query. If the text contains no statement, both arrays are empty
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks as dqlitepy_node_exec.
/// @return as dqlitepy_node_exec
///
/// # Safety
/// `sql` is NULL or a NUL-terminated string, `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_query_exact(
    handle: dqlitepy_handle,
    sql: *const c_char,
    json_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(json_out, "json_out") }, |out| {
            // SAFETY: the caller's promise.
            let sql = unsafe { args::text(sql, "sql") }?;
            let json = object::<Node>(handle)?.query_exact(sql)?;
            *out = alloc::handed_over(json).map_err(|error| without_rows(may_change(sql), error))?;
            Ok(())
        }),
    )
}
