//! Exports the queued calls that open and close sessions, and wait for changes.

use std::ffi::{c_char, c_int};
use std::sync::Arc;

use super::submit;
use crate::client::Connector;
use crate::db::SharedSession;
use crate::ffi::guard::{guard_on, guard_release};
use crate::ffi::{args, dqlitepy_handle, object};
use crate::node::Node;
use crate::queue::{Queue, Work};
use crate::{handle, tls};

/// Queues an asynchronous dqlitepy_session_open. The result's `handle` is the new session.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param node a running node
/// @param db_name as for dqlitepy_session_open
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `db_name` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_open(
    queue: dqlitepy_handle,
    token: u64,
    node: dqlitepy_handle,
    db_name: *const c_char,
) -> c_int {
    guard_on([queue, node], || {
        // SAFETY: the caller's promise.
        let name = unsafe { args::text(db_name, "db_name") }?;
        submit(queue, token, || {
            Ok(Work::OpenOnNode(object::<Node>(node)?, name.to_owned()))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_open_addresses. The result's `handle` is the new session.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param addresses_csv as for dqlitepy_session_open_addresses
/// @param db_name as for dqlitepy_session_open
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// The strings are NULL or NUL-terminated.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_open_addresses(
    queue: dqlitepy_handle,
    token: u64,
    addresses_csv: *const c_char,
    db_name: *const c_char,
) -> c_int {
    guard_on(queue, || {
        // SAFETY: the caller's promise.
        let csv = unsafe { args::text(addresses_csv, "addresses_csv") }?;
        // SAFETY: the caller's promise.
        let name = unsafe { args::text(db_name, "db_name") }?;
        submit(queue, token, || {
            let connector = Connector::of_list(csv)?.secured(tls::of_process()?);
            Ok(Work::OpenAt(Arc::new(connector), name.to_owned()))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_open_tls. The result's `handle` is the new session.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param addresses_csv as for dqlitepy_session_open_addresses
/// @param db_name as for dqlitepy_session_open
/// @param certificate as for dqlitepy_set_tls, but not NULL
/// @param key as for dqlitepy_set_tls
/// @param pool as for dqlitepy_set_tls
/// @note Blocks only to read the certificate and key files.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// The strings are NULL or NUL-terminated.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_open_tls(
    queue: dqlitepy_handle,
    token: u64,
    addresses_csv: *const c_char,
    db_name: *const c_char,
    certificate: *const c_char,
    key: *const c_char,
    pool: *const c_char,
) -> c_int {
    guard_on(queue, || {
        // SAFETY: the caller's promise.
        let (csv, name, settings) = unsafe {
            (
                args::text(addresses_csv, "addresses_csv")?,
                args::text(db_name, "db_name")?,
                crate::ffi::tls::settings(certificate, key, pool, std::ptr::null())?,
            )
        };
        submit(queue, token, || {
            let connector = Connector::of_list(csv)?.secured(Some(tls::Tls::new(&settings)?));
            Ok(Work::OpenAt(Arc::new(connector), name.to_owned()))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_close, which runs after the session's earlier requests.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session, whose handle is invalid from now on
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_session_close(queue: dqlitepy_handle, token: u64, session: dqlitepy_handle) -> c_int {
    guard_release([queue, session], || {
        submit(queue, token, || {
            Ok(Work::CloseSession(handle::remove::<SharedSession>(session)?))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_await_change, which completes when the session's database changes. The result's `tail`
/// member holds the database's new version.
///
/// The request has no time limit and occupies no thread, and other requests on the session run meanwhile. It completes when the
/// database changes or dqlitepy_queue_cancel cancels it. It fails with DQLITEPY_SHUTDOWN when the session's node stops. If the
/// session has no node in this process, the request fails with that code when the session is closed. The request fails with
/// DQLITEPY_MISUSE if it needs to ask the leader for the version and the leader runs go-dqlite.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param since as for dqlitepy_session_await_change
/// @note Does not block.
/// @return as described for dqlitepy_queue_open, also DQLITEPY_MISUSE (the session is closed) and
///   DQLITEPY_STOPPED
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_session_await_change(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    since: u64,
) -> c_int {
    guard_on([queue, session], || {
        let place = object::<Queue>(queue)?.reserve()?;
        place.await_change(token, &*object::<SharedSession>(session)?, since)
    })
}
