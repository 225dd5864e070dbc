//! Exports the functions that influence which node leads.

use std::ffi::c_int;

use crate::error::Error;
use crate::ffi::guard::guard_on;
use crate::ffi::options::configure;
use crate::ffi::{dqlitepy_handle, object};
use crate::node::{LeaderPriority, Node};

/// Leader priority: the node leads only if it wins an election or is given the leadership.
pub const DQLITEPY_PRIORITY_NORMAL: c_int = 0;
/// Leader priority: the node takes the leadership after it has followed the same leader for a minute.
pub const DQLITEPY_PRIORITY_PREFERRED: c_int = 1;
/// Leader priority: the node takes the leadership within seconds, also from a preferred leader.
pub const DQLITEPY_PRIORITY_URGENT: c_int = 2;

/// Makes the node take the leadership from any leader with a lower priority. Commits are quickest on the leader's host.
///
/// The node does so only while it is a voter and has caught up. Open transactions are treated as in dqlitepy_client_transfer.
/// dqlitepy_node_handover suspends the priority until it is set again or the node restarts.
///
/// @param handle a node, which may be running
/// @param priority DQLITEPY_PRIORITY_NORMAL (default), DQLITEPY_PRIORITY_PREFERRED or DQLITEPY_PRIORITY_URGENT
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is starting, or is shared and running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_leader_priority(handle: dqlitepy_handle, priority: c_int) -> c_int {
    guard_on(handle, || {
        object::<Node>(handle)?.set_leader_priority(match priority {
            DQLITEPY_PRIORITY_NORMAL => LeaderPriority::Normal,
            DQLITEPY_PRIORITY_PREFERRED => LeaderPriority::Preferred,
            DQLITEPY_PRIORITY_URGENT => LeaderPriority::Urgent,
            other => {
                return Err(Error::invalid(format!(
                    "there is no leader priority {other}: 0 is normal, 1 preferred, 2 urgent"
                )));
            }
        })
    })
}

/// Keeps the leadership from following the host that writes. Use the same value on every member.
///
/// By default, a leader of normal priority hands over to a voter whose host has made nearly all commits for 30 s, through the SQLite
/// extension. This setting does not affect elections, priorities or dqlitepy_client_transfer.
///
/// Before the start, prefer dqlitepy_node_set_option with the key "sticky_leader".
///
/// @param handle a node that is not running
/// @param enabled not 0: as the leader, this node does not hand over for that reason; default: 0
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_MISUSE (the node is running)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_set_sticky_leader(handle: dqlitepy_handle, enabled: c_int) -> c_int {
    configure(handle, |config| {
        config.options.sticky_leader = enabled != 0;
        Ok(())
    })
}
