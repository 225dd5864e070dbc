//! Exports calls that each replace several others: SQL with values, and a callback as a transaction.

use std::ffi::{c_char, c_int, c_void};

use crate::db::{SharedSession, check_no_parameters};
use crate::error::{Error, Result};
use crate::ffi::guard::{check_memory, explained, guard_code_on, guard_on, with};
use crate::ffi::queue::text_and_values;
use crate::ffi::{args, dqlitepy_handle, dqlitepy_value, object, ret, rows_handle};

/// Runs the statements of a transaction for dqlitepy_session_run_transaction, on the caller's thread.
///
/// It must close its rows and return. It must not commit, and must have no other effects that may not happen twice.
/// It may skip a failed statement: if that has ended the transaction, as with ON CONFLICT ROLLBACK, all later ones and
/// the commit fail with DQLITEPY_TRANSACTION_LOST. Its own COMMIT fails with DQLITEPY_MISUSE.
/// If it returns a failure although no call has failed, the last error is SQLITE_ABORT.
///
/// @param data the pointer that was given with the callback
/// @param session the session
/// @return DQLITEPY_OK to commit. To roll back: the code of the call that has failed, or a negative number of your own
pub type dqlitepy_transaction_callback =
    Option<unsafe extern "C" fn(data: *mut c_void, session: dqlitepy_handle) -> c_int>;

/// Executes one statement with values for its parameters. SQL without parameters runs as in dqlitepy_session_exec.
///
/// @param session the session
/// @param sql as for dqlitepy_session_exec
/// @param sql_size as for dqlitepy_session_exec
/// @param values `count` values, as many as the statement has parameters. They are read only during the call; NULL without values
/// @param count the number of values
/// @param last_insert_id_out as for dqlitepy_session_exec; may be NULL
/// @param rows_affected_out as for dqlitepy_session_exec; may be NULL
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec
///
/// # Safety
/// As for dqlitepy_queue_session_exec; the outputs are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_exec_values(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    count: u64,
    last_insert_id_out: *mut i64,
    rows_affected_out: *mut i64,
) -> c_int {
    guard_on(
        session,
        with(
            // SAFETY: the caller's promise.
            Ok(unsafe { args::Numbers::new(last_insert_id_out, rows_affected_out) }),
            |out| {
                let session = object::<SharedSession>(session)?;
                // SAFETY: the caller's promise.
                out.set(
                    match unsafe { text_and_values(&session, sql, sql_size, values, count, 1) }? {
                        (text, None) => check_no_parameters(text).and_then(|()| session.exec(text))?,
                        (_, Some(bound)) => bound.exec()?,
                    },
                );
                Ok(())
            },
        ),
    )
}

/// Executes one statement with values for its parameters, and returns its rows as dqlitepy_session_query does.
///
/// @param session the session
/// @param sql as for dqlitepy_session_query
/// @param sql_size as for dqlitepy_session_exec
/// @param values as for dqlitepy_session_exec_values
/// @param count the number of values
/// @param rows_out receives the rows, which the caller closes with dqlitepy_rows_close; 0 on failure
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec
///
/// # Safety
/// As for dqlitepy_queue_session_exec; `rows_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_query_values(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    count: u64,
    rows_out: *mut dqlitepy_handle,
) -> c_int {
    guard_on(
        session,
        // SAFETY: the caller's promise.
        with(unsafe { args::out(rows_out, "rows_out") }, |out| {
            let session = object::<SharedSession>(session)?;
            // SAFETY: the caller's promise.
            let rows = match unsafe { text_and_values(&session, sql, sql_size, values, count, 1) }? {
                (text, None) => check_no_parameters(text).and_then(|()| session.query(text))?,
                (_, Some(bound)) => bound.query()?,
            };
            *out = rows_handle(rows)?;
            Ok(())
        }),
    )
}

/// Begins an IMMEDIATE transaction, runs a callback, and commits. Any failure rolls back.
///
/// If the callback or the commit returns DQLITEPY_TRANSACTION_LOST, the transaction runs again: ten times at most, and only until
/// the session's timeout has passed. It is not repeated if dqlitepy_session_interrupt, an operator or a limit has ended it.
/// If the callback has failed after reading a commit that may be lost, that code replaces its result.
///
/// The callback owns the session, so threads can share it. The calls of other threads and of queues wait until this one returns, or
/// fail with DQLITEPY_TIMEOUT after the session's timeout. So the callback must not wait for such a call, nor use a statement handle
/// that another thread runs outside a callback. dqlitepy_session_interrupt and dqlitepy_session_close still take effect at once.
///
/// @param session a session on which no thread begins transactions in another way
/// @param callback runs the statements
/// @param data is passed to the callback; may be NULL
/// @note Waits for other threads up to the session's timeout, and then blocks as dqlitepy_session_exec, for each statement.
/// @return DQLITEPY_OK: committed once. DQLITEPY_UNKNOWN: perhaps committed. DQLITEPY_MISUSE: a transaction was open already, or
///   the callback has left too many unread rows, so it was rolled back. DQLITEPY_TIMEOUT: also if other threads have kept the
///   session. Otherwise the callback's result, or as dqlitepy_session_exec
///
/// # Safety
/// `callback` is NULL or safe to call with `data` until this returns.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_run_transaction(
    session: dqlitepy_handle,
    callback: dqlitepy_transaction_callback,
    data: *mut c_void,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_code_on(session, || unsafe { run_callback(session, callback, data) })
}

/// Is another name of dqlitepy_session_run_transaction.
///
/// @param session as for dqlitepy_session_run_transaction
/// @param callback runs the statements
/// @param data is passed to the callback; may be NULL
/// @note Blocks as dqlitepy_session_run_transaction.
/// @return as dqlitepy_session_run_transaction
///
/// # Safety
/// As for dqlitepy_session_run_transaction.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_run_exclusive(
    session: dqlitepy_handle,
    callback: dqlitepy_transaction_callback,
    data: *mut c_void,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_code_on(session, || unsafe { run_callback(session, callback, data) })
}

/// # Safety
/// As for dqlitepy_session_run_transaction.
unsafe fn run_callback(
    session: dqlitepy_handle,
    callback: dqlitepy_transaction_callback,
    data: *mut c_void,
) -> Result<c_int> {
    check_memory()?;
    let callback = callback.ok_or_else(|| Error::invalid("callback is NULL"))?;
    // SAFETY: the caller's promise.
    let call = || unsafe { callback(data, session) };
    let body = || Some(explained(session, call)).filter(|code| *code != ret::DQLITEPY_OK);
    let (shared, lost) = (object::<SharedSession>(session)?, ret::DQLITEPY_TRANSACTION_LOST);
    Ok(shared.run_transaction(body, lost)?.unwrap_or(ret::DQLITEPY_OK))
}
