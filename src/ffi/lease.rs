//! Exports the functions of leases.

use std::ffi::{c_char, c_int};
use std::time::Duration;

use crate::db::{Lease, SharedSession};
use crate::ffi::guard::{guard_always_on, guard_on, guard_release, remove_with_error, with};
use crate::ffi::queue::submit_call;
use crate::ffi::{alloc, args, dqlitepy_handle, object};
use crate::handle;
use crate::queue::Outcome;

/// Creates a candidate for a lease: a named right that one handle in the whole cluster has at a time. See docs/using/leases.md and
/// examples/c/election.c.
///
/// The leases of one session share two connections of their own, and a thread that renews them. A forked child neither renews nor
/// releases its parent's leases.
///
/// @param session provides the cluster, the certificate and the timeout; it may be closed before the lease
/// @param name NUL-terminated UTF-8 of 1 to 255 bytes, valid across all databases. Names that begin with "dqlitepy-" are reserved
/// @param holder NUL-terminated UTF-8 of up to 255 bytes that dqlitepy_lease_status shows to others, such as an address
/// @param length_ms how long others wait after the last renewal; at least 100. Choose several times the duration of an election
/// @param lease_out receives the lease, which the caller closes with dqlitepy_lease_close; 0 on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE or DQLITEPY_INTERNAL
///
/// # Safety
/// `name` and `holder` are NULL or NUL-terminated strings, `lease_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_lease_open(
    session: dqlitepy_handle,
    name: *const c_char,
    holder: *const c_char,
    length_ms: u32,
    lease_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(lease_out, "lease_out") }, |out| {
            // SAFETY: the caller's promise.
            let (name, holder) = unsafe { (args::text(name, "name")?, args::text(holder, "holder")?) };
            let length = Duration::from_millis(length_ms.into());
            *out = handle::insert(object::<SharedSession>(session)?.open_lease(name, holder, length)?)?;
            Ok(())
        }),
    )
}

/// Acquires the lease, and renews it until it is released, closed or lost. If the handle has it already, nothing changes.
///
/// @param lease the lease
/// @param wait_ms how long to wait for another holder or for a leader; 0 makes one attempt
/// @param number_out receives the number of the grant, which exceeds all earlier ones of this cluster; 0 if another holder remains
/// @note Blocks for `wait_ms`, also without a leader. The last attempt may take 1 s to reach the leader and 2 s to commit; with a
///   `wait_ms` of 0, 5 s and 10 s. The timeout limits both. dqlitepy_lease_close ends the wait, and so does
///   the stop of the session's node.
/// @return DQLITEPY_OK (also if another holder remains), DQLITEPY_FULL (the cluster has 4096 leases), DQLITEPY_MISUSE (the leader runs
///   go-dqlite), or as dqlitepy_session_exec. After any failure the handle is not the holder, and the call may be repeated
///
/// # Safety
/// `number_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_lease_acquire(lease: dqlitepy_handle, wait_ms: u32, number_out: *mut u64) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        lease,
        with(unsafe { args::out(number_out, "number_out") }, |out| {
            *out = object::<Lease>(lease)?.acquire(Duration::from_millis(wait_ms.into()))?;
            Ok(())
        }),
    )
}

/// Returns how long no other holder can get the lease: four fifths of its length, from the sending of the last successful renewal.
///
/// @param lease the lease
/// @param ms_out receives milliseconds; 0 if the lease is not held. It then stays 0 until the lease is acquired again
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOTFOUND
///
/// # Safety
/// `ms_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_lease_remaining(lease: dqlitepy_handle, ms_out: *mut u32) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        lease,
        with(unsafe { args::out(ms_out, "ms_out") }, |out| {
            *out = object::<Lease>(lease)?.remaining().as_nanos().div_ceil(1_000_000) as u32;
            Ok(())
        }),
    )
}

/// Asks the leader who has the lease.
///
/// The result is a JSON object such as `{"holder": "web-1", "number": 7, "expires_in_ms": 9500, "own": false, "fence": null}`. The
/// first three are null while the lease is free. A holder whose `expires_in_ms` is 0 is probably dead. If the grant is this
/// handle's, `own` is true, and `fence` is a text for dqlitepy_pager_open or the extension's setting of that name. `length_ms` is
/// the holder's length. `successor` and `successor_waits` describe a planned switch of `dqlitepy run`.
///
/// @param lease the lease
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks until the leader has answered, for the timeout at most.
/// @return as dqlitepy_lease_acquire
///
/// # Safety
/// `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_lease_status(lease: dqlitepy_handle, json_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        lease,
        with(unsafe { args::out_text(json_out, "json_out") }, |out| {
            *out = alloc::handed_over(object::<Lease>(lease)?.status()?.into_json())?;
            Ok(())
        }),
    )
}

/// Lets another holder have the lease at once. Does nothing if this handle does not have it.
///
/// @param lease the lease
/// @note Blocks until the release is committed: for the lease's remaining time or 2 s, whichever is longer, and for the timeout
///   at most.
/// @return as dqlitepy_session_exec. After a failure the lease is no longer renewed, and expires
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_lease_release(lease: dqlitepy_handle) -> c_int {
    guard_release(lease, || object::<Lease>(lease)?.release())
}

/// Ends the renewals and frees the handle. Without dqlitepy_lease_release before it, others wait until the lease expires.
///
/// @param lease the lease
/// @note Does not block. A waiting dqlitepy_lease_acquire returns DQLITEPY_SHUTDOWN after its present attempt.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOTFOUND
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_lease_close(lease: dqlitepy_handle) -> c_int {
    guard_release(lease, || remove_with_error::<Lease>(lease).map(|lease| lease.close()))
}

/// Fences a session with the lease's present grant. Once that grant is released or replaced, the leader refuses each of the
/// session's commits with DQLITEPY_LEASE_LOST, also in autocommit mode and after a reconnection. If another writer waits for its
/// open transaction, the leader ends that with DQLITEPY_TRANSACTION_LOST.
///
/// The fence outlasts the lease's handle, so call this again after a new grant. One lease can fence many sessions, on any databases
/// of its cluster. While the leader runs go-dqlite, their statements fail with DQLITEPY_MISUSE.
///
/// @param session a session without an open transaction
/// @param lease a lease that was acquired, or 0 to remove the fence
/// @note Blocks only while another thread uses the session. The next statement takes one more round trip.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_TIMEOUT or DQLITEPY_MISUSE (the lease was not acquired, or the
///   session has a transaction, unread rows or another lease)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_lease(session: dqlitepy_handle, lease: dqlitepy_handle) -> c_int {
    guard_on([session, lease], || {
        let session = object::<SharedSession>(session)?;
        if lease == 0 {
            return session.set_fence(None, None);
        }
        let held = object::<Lease>(lease)?;
        session.set_fence(Some((lease, held.fence()?)), Some(held.check_of_grant()))
    })
}

/// Queues one attempt of dqlitepy_lease_acquire, as with a `wait_ms` of 0. The result's `tail` is the number of the grant, or 0.
/// A cancellation does not interrupt it.
///
/// To wait for the lease, repeat it every 100 ms, also after DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT, DQLITEPY_RETRY and DQLITEPY_UNKNOWN.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param lease the lease
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_lease_acquire(queue: dqlitepy_handle, token: u64, lease: dqlitepy_handle) -> c_int {
    guard_on([queue, lease], || {
        let lease = object::<Lease>(lease)?;
        submit_call(queue, token, move || lease.acquire(Duration::ZERO).map(Outcome::Grant))
    })
}

/// Queues an asynchronous dqlitepy_lease_release. A cancellation does not interrupt it.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param lease the lease, which the caller closes after the result
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_lease_release(queue: dqlitepy_handle, token: u64, lease: dqlitepy_handle) -> c_int {
    guard_always_on([queue, lease], || {
        let lease = object::<Lease>(lease)?;
        submit_call(queue, token, move || lease.release().map(|()| Outcome::Done))
    })
}
