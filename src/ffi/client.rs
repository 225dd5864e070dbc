//! Exports the functions of clients, which list and change the members of a cluster.

use std::ffi::{c_char, c_int, c_uint, c_ulonglong};

use crate::client::{Client, Connector, Role};
use crate::db::SharedSession;
use crate::error::{Error, Result};
use crate::ffi::guard::{guard, guard_always_on, guard_on, guard_release, remove_with_error, with};
use crate::ffi::queue::submit_call;
use crate::ffi::{alloc, args, dqlitepy_handle, dqlitepy_node_id, object};
use crate::handle;
use crate::net::Address;
use crate::queue::Outcome;
use crate::render;
use crate::tls;

/// Runs `call` on the client behind `handle`, and records the call in the client's metrics.
fn client<T>(handle: dqlitepy_handle, call: impl FnOnce(&Client) -> Result<T>) -> Result<T> {
    object::<Client>(handle)?.counted(call)
}

/// Creates a client for managing the cluster that the given nodes belong to. It does not connect yet.
///
/// If the listed nodes belong to different clusters, the client uses the cluster with the most listed nodes. A tie is an error.
/// If the list has an entry "cluster_id=ID", the client accepts only nodes of the cluster with that id. Since 0.11.0, "used=ID"
/// also admits a cluster that was recovered or restored from that one (see dqlitepy_session_set_used_cluster). These rules apply to
/// the address list of every client and session. dqlitepy_client_status and dqlitepy_node_state return a cluster's id.
///
/// @param addresses_csv NUL-terminated UTF-8 list such as "10.0.0.1:9001,10.0.0.2:9001"
/// @param handle_out receives the client, which the caller closes with dqlitepy_client_close; 0 on failure
/// @note Does not block.
/// @return DQLITEPY_OK or DQLITEPY_INVALID
///
/// # Safety
/// `addresses_csv` is NULL or a NUL-terminated string, `handle_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_create(
    addresses_csv: *const c_char,
    handle_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out(handle_out, "handle_out") }, |out| {
        // SAFETY: the caller's promise.
        let csv = unsafe { args::text(addresses_csv, "addresses_csv") }?;
        *out = handle::insert(Client::with(Connector::of_list(csv)?).secured(tls::of_process()?))?;
        Ok(())
    }))
}

/// Creates a client for the cluster of a session, with the session's addresses and certificate. It does not connect yet.
///
/// The client outlives the session. If the session has a node, the client finds the cluster through it, and so needs it running.
///
/// @param session the session, such as one of dqlitepy_open
/// @param handle_out receives the client, which the caller closes with dqlitepy_client_close; 0 on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND, DQLITEPY_INVALID or DQLITEPY_MISUSE (a handle from before a fork)
///
/// # Safety
/// `handle_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_client(session: dqlitepy_handle, handle_out: *mut dqlitepy_handle) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(handle_out, "handle_out") }, |out| {
            *out = handle::insert(object::<SharedSession>(session)?.client())?;
            Ok(())
        }),
    )
}

/// Sets the timeout of later calls on the client.
///
/// @param handle the client
/// @param msecs milliseconds; 0: the value of dqlitepy_set_default_timeout (default: 10000)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID (not a client)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_set_timeout(handle: dqlitepy_handle, msecs: c_uint) -> c_int {
    guard_always_on(handle, || {
        object::<Client>(handle)?.set_timeout(msecs);
        Ok(())
    })
}

/// Interrupts the calls that other threads make on the client.
///
/// The interrupted calls return DQLITEPY_INTERRUPTED (nothing was changed) or DQLITEPY_UNKNOWN. A call that has already
/// received its response returns normally.
///
/// @param handle the client
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID (not a client)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_interrupt(handle: dqlitepy_handle) -> c_int {
    guard_always_on(handle, || {
        object::<Client>(handle)?.interrupt();
        Ok(())
    })
}

/// Closes a client. Calls that are still running on it continue until they finish or time out.
///
/// @param handle the client
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID (not a client)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_close(handle: dqlitepy_handle) -> c_int {
    guard_release(handle, || remove_with_error::<Client>(handle).map(drop))
}

/// Adds a node to the cluster. A reachable node is added as a voter. If the cluster then has more voters than configured
/// (dqlitepy_node_set_voters, default: 3), the leader demotes one of them.
///
/// An unreachable node is added as a spare (a member without a vote or data), so the majority is unchanged. The call still
/// succeeds, and dqlitepy_client_cluster shows which role the node got. The call also succeeds if the node is already a member. A
/// running node without data leaves its own cluster and joins this one. A node that holds data, has an open database, or has
/// other members in its cluster is refused.
///
/// @param handle the client
/// @param id the node's id
/// @param address NUL-terminated UTF-8 "host:port"
/// @note Blocks until the cluster has agreed, for the client's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND (unknown handle), DQLITEPY_MISUSE (the node is refused),
///   DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT, DQLITEPY_UNKNOWN (dqlitepy_client_cluster tells the outcome), DQLITEPY_RETRY or
///   DQLITEPY_INTERNAL
///
/// # Safety
/// `address` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_add(
    handle: dqlitepy_handle,
    id: dqlitepy_node_id,
    address: *const c_char,
) -> c_int {
    guard_on(handle, || {
        // SAFETY: the caller's promise.
        let address = Address::parse_peer(unsafe { args::text(address, "address") }?, "address")?;
        client(handle, |client| client.add(id, &address).map(drop))
    })
}

/// Removes a node from the cluster. If it is the leader, another node becomes leader first.
///
/// @param handle the client
/// @param id the node's id
/// @note Blocks until the cluster has agreed, for the client's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND (unknown handle or member), DQLITEPY_INVALID, DQLITEPY_MISUSE (the node is the last
///   member, or removing this voter would leave no reachable majority), DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT, DQLITEPY_UNKNOWN,
///   DQLITEPY_RETRY or DQLITEPY_INTERNAL
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_remove(handle: dqlitepy_handle, id: dqlitepy_node_id) -> c_int {
    guard_on(handle, || client(handle, |client| client.remove(id)))
}

/// Finds the address of the leader.
///
/// @param handle the client
/// @param address_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until a leader is found, for the client's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND, DQLITEPY_INVALID or DQLITEPY_NOLEADER
///
/// # Safety
/// `address_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_leader(handle: dqlitepy_handle, address_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(address_out, "address_out") }, |out| {
            *out = alloc::handed_over(client(handle, Client::leader)?.into_bytes())?;
            Ok(())
        }),
    )
}

/// Lists the members of the cluster as a JSON array: `[{"id": 1, "address": "127.0.0.1:9001", "role": 0}]`.
/// Some parsers round the ids; see dqlitepy_json_quote_integers.
///
/// @param handle the client
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until the leader has answered, for the client's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND, DQLITEPY_INVALID, DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT, DQLITEPY_RETRY or
///   DQLITEPY_INTERNAL
///
/// # Safety
/// `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_cluster(handle: dqlitepy_handle, json_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        handle,
        with(unsafe { args::out_text(json_out, "json_out") }, |out| {
            *out = alloc::handed_over(client(handle, members_as_json)?)?;
            Ok(())
        }),
    )
}

/// Assigns a role to a cluster member. If the member already has that role, the call succeeds.
///
/// A leader that is demoted transfers leadership to another voter first. The leader may later change roles again to reach the
/// configured number of members in each role (dqlitepy_node_set_voters).
///
/// @param handle the client
/// @param id the member's id
/// @param role DQLITEPY_VOTER, DQLITEPY_STANDBY or DQLITEPY_SPARE
/// @note Blocks until the cluster has agreed, for the client's timeout at most. A new voter must also catch up with the log in
///   that time. If the call times out with DQLITEPY_UNKNOWN, the role change continues in the background.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND (unknown handle or member), DQLITEPY_INVALID (invalid handle or role), DQLITEPY_MISUSE
///   (the member is the only voter, or demoting it would leave no reachable majority), DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT,
///   DQLITEPY_UNKNOWN, DQLITEPY_RETRY (the new voter does not answer) or DQLITEPY_INTERNAL
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_assign(handle: dqlitepy_handle, id: dqlitepy_node_id, role: c_int) -> c_int {
    guard_on(handle, || client(handle, |client| client.assign(id, role_of(role)?)))
}

fn role_of(number: c_int) -> Result<Role> {
    u64::try_from(number)
        .ok()
        .and_then(|number| Role::try_from(number).ok())
        .ok_or_else(|| Error::invalid(format!("role {number} is none: 0 is a voter, 1 a stand-by, 2 a spare")))
}

/// Transfers leadership to another voter. If that voter is already the leader, the call succeeds.
///
/// @param handle the client
/// @param id the voter's id; 0: any other voter
/// @note Blocks until the leader changes, for the client's timeout at most. The old leader first waits up to 2 s for each
///   open transaction, and 4 s in all. Those that take longer may fail.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND (unknown handle or member), DQLITEPY_INVALID, DQLITEPY_MISUSE (not a voter),
///   DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT, DQLITEPY_UNKNOWN, DQLITEPY_RETRY (no other voter answers) or DQLITEPY_INTERNAL (the
///   node could not take over, and the old leader continues)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_transfer(handle: dqlitepy_handle, id: dqlitepy_node_id) -> c_int {
    guard_on(handle, || client(handle, |client| client.transfer(id)))
}

/// Reads the failure domain and the weight of a node.
///
/// Voters are spread over failure domains. Of two nodes, the one with less weight is promoted first.
///
/// @param handle the client
/// @param address NUL-terminated UTF-8 "host:port" of the node
/// @param failure_domain_out receives the failure domain, 0 on failure; may be NULL
/// @param weight_out receives the weight, 0 on failure; may be NULL
/// @note Blocks until the node has answered, for the client's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_TIMEOUT, DQLITEPY_RETRY or DQLITEPY_INTERNAL
///
/// # Safety
/// `address` is NULL or a NUL-terminated string, the outputs are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_describe(
    handle: dqlitepy_handle,
    address: *const c_char,
    failure_domain_out: *mut c_ulonglong,
    weight_out: *mut c_ulonglong,
) -> c_int {
    guard_on(
        handle,
        with(
            // SAFETY: the caller's promise.
            Ok(unsafe { (args::optional_out(failure_domain_out), args::optional_out(weight_out)) }),
            |(domain, weight)| {
                // SAFETY: the caller's promise.
                let address = Address::parse_peer(unsafe { args::text(address, "address") }?, "address")?;
                let found = client(handle, |client| client.describe(&address))?;
                args::set(domain, found.failure_domain);
                args::set(weight, found.weight);
                Ok(())
            },
        ),
    )
}

/// Sets a running node's weight, which lasts until the node stops. When the leader assigns roles, it promotes nodes with a lower
/// weight first, and demotes nodes with a higher weight first.
///
/// @param handle the client
/// @param address NUL-terminated UTF-8 "host:port" of the node
/// @param weight the new weight
/// @note Blocks until the node has answered, for the client's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_TIMEOUT, DQLITEPY_RETRY or DQLITEPY_INTERNAL. After
///   a failure the weight may have been set.
///
/// # Safety
/// `address` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_client_set_weight(
    handle: dqlitepy_handle,
    address: *const c_char,
    weight: c_ulonglong,
) -> c_int {
    guard_on(handle, || {
        // SAFETY: the caller's promise.
        let address = Address::parse_peer(unsafe { args::text(address, "address") }?, "address")?;
        client(handle, |client| client.set_weight(&address, weight))
    })
}

/// Queues an asynchronous dqlitepy_client_leader. The result's `message` is the address.
/// A cancellation does not interrupt it.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param handle the client
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_client_leader(queue: dqlitepy_handle, token: u64, handle: dqlitepy_handle) -> c_int {
    guard_on([queue, handle], || {
        let client = object::<Client>(handle)?;
        submit_call(queue, token, move || {
            Ok(Outcome::Text(client.counted(Client::leader)?.into_bytes()))
        })
    })
}

/// Queues an asynchronous dqlitepy_client_cluster. The result's `message` is the JSON.
/// A cancellation does not interrupt it.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param handle the client
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_client_cluster(queue: dqlitepy_handle, token: u64, handle: dqlitepy_handle) -> c_int {
    guard_on([queue, handle], || {
        let client = object::<Client>(handle)?;
        submit_call(queue, token, move || client.counted(members_as_json).map(Outcome::Text))
    })
}

fn members_as_json(client: &Client) -> Result<Vec<u8>> {
    let members = client.cluster()?;
    let list = members
        .iter()
        .map(|member| (member.id, member.address.as_str(), member.role.into()));
    Ok(render::members(list))
}
