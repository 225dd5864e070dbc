//! Exports the functions that report a node's state and run health probes for supervisors and load balancers.

use std::ffi::{c_char, c_int};
use std::time::Duration;

use crate::db::SharedSession;
use crate::error::{Error, Result};
use crate::ffi::guard::{guard_on, with};
use crate::ffi::open::observed_node;
use crate::ffi::queue::submit_call;
use crate::ffi::{alloc, args, dqlitepy_handle, object};
use crate::handle;
use crate::node::Probe;
use crate::queue::Outcome;
use crate::render::Tree;

/// Liveness probe: passes if the node is starting, or if its embedded dqlite responds. It needs no quorum.
pub const DQLITEPY_PROBE_LIVE: c_int = 0;
/// Membership probe: passes if the node reaches a leader that lists it as a member.
pub const DQLITEPY_PROBE_MEMBER: c_int = 1;
/// Readiness probe: passes if the node passes DQLITEPY_PROBE_MEMBER and has caught up. The node must have been assigned its role,
/// and must have applied every log entry that the leader has committed. The probe fails while the node's databases are being
/// replaced with another member's copy.
pub const DQLITEPY_PROBE_READY: c_int = 2;

/// Returns a node's lifecycle state and cluster id as JSON.
///
/// The result is a JSON object such as `{"state": "running", "error": null, "founded": false, "cluster_id": "5f0c..."}`. `state`
/// is stopped, starting, joining, running, removed (from its cluster) or failed. A failed node does not serve again until it is
/// stopped and started; `error` says why. `founded` is true if the node created the cluster when it last started. `cluster_id` is
/// null until the node knows it. After a start that has failed, the state is stopped, and dqlitepy_node_last_error says why.
/// With dqlitepy_node_set_shared, the further member `runs_here` is true while this handle runs the node.
///
/// @param handle the node or a session of dqlitepy_open (after dqlitepy_shutdown: DQLITEPY_SHUTDOWN)
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOTFOUND
///
/// # Safety
/// `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_state(handle: dqlitepy_handle, json_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(json_out, "json_out") }, |out| {
            let state = observed_node(handle)?.state();
            let optional = |text: Option<String>| text.map_or(Tree::Null, Tree::Text);
            let mut fields = vec![
                ("state", Tree::text(state.name)),
                ("error", optional(state.error.map(|error| error.to_string()))),
                ("founded", Tree::Flag(state.founded)),
                ("cluster_id", optional(state.cluster_id.map(|id| id.to_string()))),
            ];
            fields.extend(state.runs_here.map(|it| ("runs_here", Tree::Flag(it))));
            *out = alloc::handed_over(Tree::Object(fields).into_json())?;
            Ok(())
        }),
    )
}

/// Runs a liveness, membership or readiness probe on a node. If the probe fails, dqlitepy_last_error says why.
///
/// A spare is a member that neither votes nor holds data. It passes the readiness probe once the cluster has its
/// configured number of voters and of stand-bys (non-voting replicas).
///
/// @param handle the node or a session of dqlitepy_open (after dqlitepy_shutdown: DQLITEPY_SHUTDOWN)
/// @param probe DQLITEPY_PROBE_LIVE, DQLITEPY_PROBE_MEMBER or DQLITEPY_PROBE_READY
/// @param leader_out receives the leader's address; "" for DQLITEPY_PROBE_LIVE; NULL on failure. The caller frees the string with
///   dqlitepy_free
/// @note Blocks for about 3 s at most. It waits 2 s for the leader, or the session's timeout if that is shorter.
/// @return DQLITEPY_OK if the node passes; DQLITEPY_NOLEADER (no leader was found, or the node is not a member), DQLITEPY_STALE
///   (the node is still catching up), DQLITEPY_MISUSE or DQLITEPY_STOPPED (it does not run), DQLITEPY_INTERNAL (it has failed),
///   DQLITEPY_TIMEOUT, DQLITEPY_RETRY, DQLITEPY_INTERRUPTED, DQLITEPY_SHUTDOWN, DQLITEPY_INVALID or DQLITEPY_NOTFOUND
///
/// # Safety
/// `leader_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_probe(
    handle: dqlitepy_handle,
    probe: c_int,
    leader_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(leader_out, "leader_out") }, |out| {
            let node = observed_node(handle)?;
            let probe = probe_of(probe)?;
            *out = alloc::handed_over(node.probe(probe, limit_of(handle)?)?.into_bytes())?;
            Ok(())
        }),
    )
}

/// Queues an asynchronous dqlitepy_node_probe. The result's `message` is the leader's address.
/// A cancellation does not interrupt it.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param handle as for dqlitepy_node_probe
/// @param probe as for dqlitepy_node_probe
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_node_probe(
    queue: dqlitepy_handle,
    token: u64,
    handle: dqlitepy_handle,
    probe: c_int,
) -> c_int {
    guard_on([queue, handle], || {
        let (node, probe, limit) = (observed_node(handle)?, probe_of(probe)?, limit_of(handle)?);
        submit_call(queue, token, move || {
            Ok(Outcome::Text(node.probe(probe, limit)?.into_bytes()))
        })
    })
}

fn limit_of(handle: dqlitepy_handle) -> Result<Duration> {
    match handle::is_for::<SharedSession>(handle) {
        true => Ok(object::<SharedSession>(handle)?.timeout()),
        false => Ok(Duration::MAX),
    }
}

fn probe_of(number: c_int) -> Result<Probe> {
    match number {
        DQLITEPY_PROBE_LIVE => Ok(Probe::Live),
        DQLITEPY_PROBE_MEMBER => Ok(Probe::Member),
        DQLITEPY_PROBE_READY => Ok(Probe::Ready),
        other => Err(Error::invalid(format!(
            "there is no probe {other}: 0 is live, 1 member, 2 ready"
        ))),
    }
}
