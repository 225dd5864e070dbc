//! Exports the functions of watchers.

use std::ffi::{c_char, c_int, c_void};
use std::time::Duration;

use crate::db::{BoundStatement, SharedSession, Until, Watcher};
use crate::error::{Error, Kind};
use crate::ffi::guard::{guard_on, guard_release, remove_with_error, with};
use crate::ffi::{args, dqlitepy_handle, dqlitepy_value, object, rows_handle};
use crate::handle;
use crate::queue::Queue;

/// Creates a watcher, which gives the rows of a query at once, and again whenever they differ. See docs/using/changes.md.
///
/// A watcher misses no lasting change, also across failovers and restores, but may skip states in between. It never goes back in
/// time. The order of the rows counts. The query runs on sessions that the process's watchers share, so it sees neither the
/// uncommitted rows nor the temporary tables of `session`.
///
/// @param session provides the database, the rights, the PRAGMAs, the timeout and the limit for results; it may be closed before
///   the watcher
/// @param sql one SELECT that uses neither the clock nor random(). dqlitepy_watcher_next reports those in views, and SQL errors
/// @param sql_size as for dqlitepy_session_exec
/// @param values `count` values, as many as the statement has parameters; NULL without values. They are copied
/// @param count the number of values
/// @param watcher_out receives the watcher, which the caller closes with dqlitepy_watcher_close; 0 on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (also: the query cannot be watched), DQLITEPY_NOTFOUND, DQLITEPY_MISUSE, DQLITEPY_SHUTDOWN,
///   DQLITEPY_STOPPED or DQLITEPY_INTERNAL
/// @since 0.11.0
///
/// # Safety
/// `sql` and `values` are as for dqlitepy_session_query_values, and `watcher_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_watcher_open(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    count: u64,
    watcher_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(watcher_out, "watcher_out") }, |out| {
            let session = object::<SharedSession>(session)?;
            // SAFETY: the caller's promise.
            let (text, values) = unsafe {
                (
                    args::text_of(sql, sql_size, "sql")?,
                    args::list(values, count, "values")?,
                )
            };
            // SAFETY: the caller's promise.
            let set = values
                .iter()
                .zip(1..=c_int::MAX)
                .map(|(value, at)| unsafe { args::value(value, at) });
            let query = BoundStatement::of_text(&session, text, std::iter::once(set))?;
            *out = handle::insert(Watcher::open(query)?)?;
            Ok(())
        }),
    )
}

/// Like dqlitepy_watcher_open, with the query and its values as in dqlitepy_session_request. dqlitepy_rows_answer gives the rows of
/// dqlitepy_watcher_next in the matching format.
///
/// @param session the session
/// @param request `size` bytes with one entry, which are read only during the call
/// @param size the number of bytes
/// @param watcher_out as for dqlitepy_watcher_open
/// @note Does not block.
/// @return as dqlitepy_watcher_open
/// @since 0.11.0
///
/// # Safety
/// `request` is NULL or has `size` readable bytes, and `watcher_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_watcher_open_request(
    session: dqlitepy_handle,
    request: *const c_void,
    size: u64,
    watcher_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(watcher_out, "watcher_out") }, |out| {
            // SAFETY: the caller's promise.
            let request = unsafe { args::bytes(request, size, "request") }?;
            let query = object::<SharedSession>(session)?.bind_only(request)?;
            *out = handle::insert(Watcher::open(query)?)?;
            Ok(())
        }),
    )
}

/// Returns the query's rows: at the first call the present ones, and later only if they differ from the last ones.
///
/// The query runs only while a call or a request waits, so a slow caller gets fewer results and causes no backlog. The answer
/// covers all commits that the leader has reported before the call. If several threads wait, one of them gets the rows. Later reads
/// of the watcher's session see at least the state of these rows, in every read mode.
///
/// @param watcher the watcher
/// @param wait_ms how long to wait for a change
/// @param rows_out receives the rows, which are all in memory; the caller closes them with dqlitepy_rows_close. 0 on failure
/// @note Blocks for `wait_ms`, and then until the query has run if a commit may have changed its rows. dqlitepy_watcher_close and
///   dqlitepy_session_interrupt end the wait.
/// @return DQLITEPY_OK or DQLITEPY_TIMEOUT (no new rows). The watcher continues after DQLITEPY_INTERRUPTED, after DQLITEPY_NOLEADER
///   (no leader has answered for the session's timeout; at most 4 s later), and after an SQL error with SQLite's code 9 (the query
///   takes longer than that timeout, or waits as long behind others). DQLITEPY_SHUTDOWN if the watcher was closed during the call.
///   Any other error, such as another SQL error or the stop of the session's node, ends the watcher, and each later call
///   returns it again
/// @since 0.11.0
///
/// # Safety
/// `rows_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_watcher_next(
    watcher: dqlitepy_handle,
    wait_ms: u32,
    rows_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        watcher,
        with(unsafe { args::out(rows_out, "rows_out") }, |out| {
            let rows = object::<Watcher>(watcher)?.next(Duration::from_millis(wait_ms.into()))?;
            *out = rows_handle(rows.ok_or_else(unchanged)?)?;
            Ok(())
        }),
    )
}

fn unchanged() -> Error {
    Error::new(Kind::Timeout, "the watched query has no new rows")
}

/// Like dqlitepy_watcher_next, for the moment at which dqlitepy_queue_watcher_await or dqlitepy_queue_watcher_refresh has completed.
/// It never runs the query, so at other times its answer may be outdated.
///
/// @param watcher the watcher
/// @param rows_out as for dqlitepy_watcher_next
/// @note Does not block.
/// @return as dqlitepy_watcher_next
/// @since 0.11.0
///
/// # Safety
/// `rows_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_watcher_take(watcher: dqlitepy_handle, rows_out: *mut dqlitepy_handle) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        watcher,
        with(unsafe { args::out(rows_out, "rows_out") }, |out| {
            *out = rows_handle(object::<Watcher>(watcher)?.take()?.ok_or_else(unchanged)?)?;
            Ok(())
        }),
    )
}

/// Queues a request that completes when the watcher has new rows or an error. Call dqlitepy_watcher_take then, and submit this
/// request again if that returns DQLITEPY_TIMEOUT.
///
/// The result carries no rows, so cancelling the request or dropping its result loses nothing. The request has no time limit and
/// occupies no thread. It fails with DQLITEPY_SHUTDOWN when the watcher is closed.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param watcher the watcher
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_watcher_await(queue: dqlitepy_handle, token: u64, watcher: dqlitepy_handle) -> c_int {
    guard_on([queue, watcher], || {
        let (place, watcher) = (object::<Queue>(queue)?.reserve()?, object::<Watcher>(watcher)?);
        place.await_notice(token, |notice| watcher.on_ready(Until::NewRows, notice))
    })
}

/// Like dqlitepy_queue_watcher_await, but also completes once the rows are known to be unchanged. With dqlitepy_watcher_take, it
/// does what dqlitepy_watcher_next does with a `wait_ms` of 0.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param watcher the watcher
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_watcher_refresh(
    queue: dqlitepy_handle,
    token: u64,
    watcher: dqlitepy_handle,
) -> c_int {
    guard_on([queue, watcher], || {
        let (place, watcher) = (object::<Queue>(queue)?.reserve()?, object::<Watcher>(watcher)?);
        place.await_notice(token, |notice| watcher.on_ready(Until::Refreshed, notice))
    })
}

/// Ends the watcher and frees its handle. Rows that it has given stay valid.
///
/// @param watcher the watcher
/// @note Does not block. Waiting calls and requests end with DQLITEPY_SHUTDOWN.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOTFOUND
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_watcher_close(watcher: dqlitepy_handle) -> c_int {
    guard_release(watcher, || remove_with_error::<Watcher>(watcher).map(|it| it.close()))
}
