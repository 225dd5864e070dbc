//! Exports the call that opens a replicated database, and the one that stops its node.

use std::ffi::{c_char, c_int};
use std::sync::Arc;

use crate::db::SharedSession;
use crate::error::{Error, Result};
use crate::ffi::guard::{guard, guard_always, guard_always_on, with};
use crate::ffi::{args, dqlitepy_handle, object};
use crate::node::Node;
use crate::{handle, open};

/// Opens a replicated database, and starts this host's node unless it runs already.
///
/// The keys are those of markers. `dir` and `address` describe this host's node, and `cluster` lists the first members. With only
/// `cluster`, the process is a client. With `dir` and no `address`, or if a service owns `dir`, it uses the node that another
/// program runs there, and never starts one (docs/using/service.md). The defaults are a node that the host's processes share, replay,
/// linearizable local reads, and file mode for a new directory. Addresses beyond loopback need a certificate, or `require_tls=no`.
/// With neither, a node on loopback serves only its own user and root.
/// docs/reference/settings.md has all keys. The key `extensions` loads native code, so never pass an untrusted URI.
///
/// The node outlives the session. It runs until dqlitepy_shutdown, or until the process exits. For monitoring, give the session to
/// dqlitepy_node_state, dqlitepy_node_probe, dqlitepy_node_metrics or dqlitepy_session_client.
///
/// @param uri NUL-terminated UTF-8: a URI such as "file:app.db?dir=data&address=127.0.0.1:9001", or the path of a marker
/// @param session_out receives the session, which the caller closes with dqlitepy_session_close; 0 on failure
/// @note Blocks while the node reads its data, for about 5 s at most. It does not wait for other hosts: statements do. With
///   `shared=no` it blocks as dqlitepy_node_start.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (a wrong key is named, and nothing was created), or as dqlitepy_node_start
///
/// # Safety
/// `uri` is NULL or a NUL-terminated string, `session_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_open(uri: *const c_char, session_out: *mut dqlitepy_handle) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out(session_out, "session_out") }, |out| {
        // SAFETY: the caller's promise.
        let uri = unsafe { args::text(uri, "uri") }?;
        *out = handle::insert(open::open(uri)?)?;
        Ok(())
    }))
}

/// Stops the nodes that dqlitepy_open has started in this process, as dqlitepy_node_stop does.
///
/// A leader hands over first, and another process that shares a node takes it over. This process's sessions on these nodes return
/// DQLITEPY_SHUTDOWN from then on, and still have to be closed. A later dqlitepy_open starts its node again.
/// In a cluster of two, a host's last process also gives up the node's vote, so that the other host continues with the only copy.
///
/// @note Blocks as dqlitepy_node_stop, for each node.
/// @return DQLITEPY_OK, also without such nodes, or as dqlitepy_node_stop
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_shutdown() -> c_int {
    guard_always(open::shut_down)
}

/// Lets a node on port 0 stop when its last session is closed, so that a test leaves no threads and can delete its folder.
///
/// All sessions of dqlitepy_open on that node count, so a pool keeps one open for as long as it lives. Closing the last one then blocks
/// as dqlitepy_node_stop. The call has no effect on a client or a node with a fixed port, whose vote other hosts may need.
///
/// @param session a session of dqlitepy_open
/// @note Blocks only while another such node stops.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_own_test_node(session: dqlitepy_handle) -> c_int {
    guard_always_on(session, || {
        open::stop_with_last_session(&*object::<SharedSession>(session)?)
    })
}

/// Returns the node behind its own handle, or behind a session of `dqlitepy_open`.
pub(super) fn observed_node(handle: dqlitepy_handle) -> Result<Arc<Node>> {
    if !handle::is_for::<SharedSession>(handle) {
        return object(handle);
    }
    let session = object::<SharedSession>(handle)?;
    if let Some(node) = open::all_nodes().into_iter().find(|it| it.has_opened(&session)) {
        return Ok(node);
    }
    session.node_calls().check()?;
    Err(Error::invalid(
        "this connection has no node of its own, because it is a client or attached to a service. Only one from `open` with dir \
         and address has. What to do: get a service's metrics and probes from its --http (docs/using/service.md)",
    ))
}
