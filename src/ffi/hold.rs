//! Exports the functions that temporarily keep other processes from opening a node's databases, or everybody from changing them.

use std::ffi::{c_char, c_int};

use crate::ffi::guard::guard_on;
use crate::ffi::{args, dqlitepy_handle, object};
use crate::node::Node;

/// Blocks other processes from opening databases on this node, so that this process can restore a new cluster's databases first.
///
/// When a client asks to open a database, the node answers as if it were not the leader. The client then retries until it times
/// out. This does not affect sessions opened with dqlitepy_session_open, databases that are already open, or membership requests.
/// Call this function on every member that may become the leader. Only a node that restarts as its cluster's only member, and has
/// no exception, also makes new members wait.
///
/// Since 0.11.0, a hold without an exception admits the sessions whose address list has the entry `purpose=restore`, as those of
/// `dqlitepy restore` have.
///
/// @param handle a node that is not running
/// @param exception NUL-terminated UTF-8: one database that clients may still open, or "" for none
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
///
/// # Safety
/// `exception` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_hold_clients(handle: dqlitepy_handle, exception: *const c_char) -> c_int {
    guard_on(handle, || {
        let node = object::<Node>(handle)?;
        // SAFETY: the caller's promise.
        let exception = unsafe { args::text(exception, "exception") }?;
        node.configure(|config| {
            config.hold.begin(exception);
            Ok(())
        })
    })
}

/// Lets other processes open databases again after dqlitepy_node_hold_clients. Does nothing if they are not blocked.
///
/// @param handle the handle that was passed to dqlitepy_node_hold_clients
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOTFOUND
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_release_clients(handle: dqlitepy_handle) -> c_int {
    guard_on(handle, || {
        object::<Node>(handle)?.release_clients();
        Ok(())
    })
}

/// Makes each commit fail with SQLITE_FULL and the message `reason` while this node leads, or ends that.
///
/// Reads, leases and changes of the members continue. The refusal is neither stored nor replicated.
///
/// @param handle a node that is not shared, which may be running
/// @param reason NUL-terminated UTF-8, which the library copies; "" accepts writes again
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is shared)
/// @since 0.11.0
///
/// # Safety
/// `reason` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_refuse_writes(handle: dqlitepy_handle, reason: *const c_char) -> c_int {
    guard_on(handle, || {
        let node = object::<Node>(handle)?;
        // SAFETY: the caller's promise.
        node.refuse_writes(unsafe { args::text(reason, "reason") }?)
    })
}
