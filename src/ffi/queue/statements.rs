//! Exports the queued calls that prepare and run statements.

use std::ffi::{c_char, c_int};
use std::sync::Arc;

use super::submit;
use crate::db::{BoundStatement, PreparedStatement, SharedSession};
use crate::error::{Error, Result};
use crate::ffi::guard::{guard_on, with};
use crate::ffi::{args, dqlitepy_handle, dqlitepy_value, object, rows_handle};
use crate::memory;
use crate::queue::{Outcome, Queue, Work};

/// Queues an asynchronous dqlitepy_session_exec. If `values` are given, they are bound to the statement's parameters, and it runs
/// as with dqlitepy_statement_exec.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param sql as for dqlitepy_session_exec. With values it is exactly one statement
/// @param sql_size as for dqlitepy_session_exec
/// @param values `count` values, as many as the statement has parameters; NULL without values
/// @param count the number of values
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `sql` is NULL or as described above; `values` points to `count` values. In each text, blob or ISO8601 value, `data` points to
/// `size` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_exec(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    count: u64,
) -> c_int {
    guard_on([queue, session], || {
        submit(queue, token, || {
            let session = object::<SharedSession>(session)?;
            // SAFETY: the caller's promise.
            match unsafe { text_and_values(&session, sql, sql_size, values, count, 1) }? {
                (text, None) => Ok(Work::Script(session, memory::copy_text(text, "a statement")?)),
                (_, Some(bound)) => Ok(Work::Exec(bound)),
            }
        })
    })
}

/// Queues an asynchronous dqlitepy_session_query. If `values` are given, they are bound to the statement's parameters, and it
/// runs as with dqlitepy_statement_query. The result's `handle` refers to the rows.
///
/// The first rows arrive with the result. Reading them does not block: after the last one that has arrived,
/// dqlitepy_rows_step and dqlitepy_rows_fetch return DQLITEPY_MORE, and dqlitepy_queue_rows_more requests the next ones.
/// A later statement on the session first receives the unread rows, as dqlitepy_session_query describes.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param sql one statement, as for dqlitepy_session_query
/// @param sql_size as for dqlitepy_session_exec
/// @param values `count` values, as many as the statement has parameters; NULL without values
/// @param count the number of values
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// As for dqlitepy_queue_session_exec.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_query(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    count: u64,
) -> c_int {
    guard_on([queue, session], || {
        submit(queue, token, || {
            let session = object::<SharedSession>(session)?;
            // SAFETY: the caller's promise.
            match unsafe { text_and_values(&session, sql, sql_size, values, count, 1) }? {
                (text, None) => Ok(Work::Select(session, memory::copy_text(text, "a statement")?)),
                (_, Some(bound)) => Ok(Work::Query(bound)),
            }
        })
    })
}

/// Queues an asynchronous dqlitepy_statement_exec_batch, which executes `sql` once for each set of parameter values.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param sql one statement
/// @param sql_size as for dqlitepy_session_exec
/// @param values `sets` times `columns` values: all values of the first set, then those of the second, and so on
/// @param columns values in a set, 1 or more
/// @param sets the number of sets
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `sql` is NULL or as described above; `values` points to `sets` times `columns` values. In each text, blob or ISO8601 value,
/// `data` points to `size` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_exec_batch(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    columns: u64,
    sets: u64,
) -> c_int {
    guard_on([queue, session], || {
        submit(queue, token, || {
            let session = object::<SharedSession>(session)?;
            // SAFETY: the caller's promise.
            match unsafe { text_and_values(&session, sql, sql_size, values, columns, sets) }? {
                (_, Some(bound)) => Ok(Work::Batch(bound)),
                (_, None) => Err(Error::invalid("a batch needs columns and sets: one value or more")),
            }
        })
    })
}

/// Queues an asynchronous dqlitepy_session_prepare. The result's `handle` is the statement, and its `tail` is the number of SQL
/// bytes consumed.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param sql as for dqlitepy_session_prepare
/// @param sql_size as for dqlitepy_session_exec
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `sql` is NULL or as described for dqlitepy_session_exec.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_prepare(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
) -> c_int {
    guard_on([queue, session], || {
        // SAFETY: the caller's promise.
        let sql = unsafe { args::text_of(sql, sql_size, "sql") }?;
        submit(queue, token, || {
            Ok(Work::Prepare(
                object::<SharedSession>(session)?,
                memory::copy_text(sql, "a statement")?,
            ))
        })
    })
}

/// Queues an asynchronous dqlitepy_statement_exec with the currently bound values. The statement can be rebound, submitted again
/// or finalized at once.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param statement the statement
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_statement_exec(
    queue: dqlitepy_handle,
    token: u64,
    statement: dqlitepy_handle,
) -> c_int {
    guard_on([queue, statement], || {
        submit(queue, token, || {
            Ok(Work::Exec(object::<PreparedStatement>(statement)?.with_values()?))
        })
    })
}

/// Queues an asynchronous dqlitepy_statement_query with the currently bound values. The result's `handle` refers to the rows,
/// which behave as those of dqlitepy_queue_session_query.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param statement the statement
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_statement_query(
    queue: dqlitepy_handle,
    token: u64,
    statement: dqlitepy_handle,
) -> c_int {
    guard_on([queue, statement], || {
        submit(queue, token, || {
            Ok(Work::Query(object::<PreparedStatement>(statement)?.with_values()?))
        })
    })
}

/// As dqlitepy_queue_statement_query, but returns the rows if the call answers the query itself and no other result waits in the
/// queue. The request then has no result in the queue, and the call counts as a poll. This saves three system calls.
///
/// @param queue the queue
/// @param token is returned with the result, if that arrives through the queue
/// @param statement the statement
/// @param rows_out receives the rows, which the caller closes; 0 on failure, and if the result arrives through the queue
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
///
/// # Safety
/// `rows_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_statement_query_direct(
    queue: dqlitepy_handle,
    token: u64,
    statement: dqlitepy_handle,
    rows_out: *mut dqlitepy_handle,
) -> c_int {
    guard_on(
        [queue, statement],
        // SAFETY: the caller's promise.
        with(unsafe { args::out(rows_out, "rows_out") }, |out| {
            let place = object::<Queue>(queue)?.reserve()?;
            let work = Work::Query(object::<PreparedStatement>(statement)?.with_values()?);
            if let Some(Outcome::Rows(rows)) = place.submit_direct(token, work, |it| matches!(it, Outcome::Rows(_)))? {
                *out = rows_handle(rows)?;
            }
            Ok(())
        }),
    )
}

/// Queues an asynchronous dqlitepy_statement_exec_batch. This consumes the parameter sets added with
/// dqlitepy_statement_add_batch.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param statement the statement
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_statement_exec_batch(
    queue: dqlitepy_handle,
    token: u64,
    statement: dqlitepy_handle,
) -> c_int {
    guard_on([queue, statement], || {
        submit(queue, token, || {
            Ok(Work::Batch(object::<PreparedStatement>(statement)?.with_batch()?))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_run_whole with the currently bound values. The statements can be rebound or finalized at
/// once.
///
/// The result's `handle` refers to the rows of the first statement, and dqlitepy_rows_next_result gives those of the others. No call
/// on them blocks. After a failure, `tail` is the position of the statement that has caused it, counted from 1, or else 0.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param statements `count` statements of this session, as from dqlitepy_session_prepare_unchecked
/// @param count the number of statements
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `statements` is NULL or has `count` readable entries.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_run_whole(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    statements: *const dqlitepy_handle,
    count: u64,
) -> c_int {
    guard_on([queue, session], || {
        // SAFETY: the caller's promise.
        let handles = unsafe { args::list(statements, count, "statements") }?;
        submit(queue, token, || {
            let all = handles.iter().map(|it| object::<PreparedStatement>(*it)?.with_values());
            Ok(Work::Whole(object(session)?, memory::collect(all, "statements")?))
        })
    })
}

/// Reads the caller's SQL and parameter values. Returns the SQL text and a statement bound to the values. The statement is None
/// if there are no values.
///
/// # Safety
/// As for dqlitepy_queue_session_exec_batch.
pub(in crate::ffi) unsafe fn text_and_values<'a>(
    session: &Arc<SharedSession>,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    columns: u64,
    sets: u64,
) -> Result<(&'a str, Option<BoundStatement>)> {
    // SAFETY: the caller's promise.
    let text = unsafe { args::text_of(sql, sql_size, "sql") }?;
    // SAFETY: the caller's promise.
    let values = unsafe { args::list(values, columns.saturating_mul(sets), "values") }?;
    if values.is_empty() {
        return Ok((text, None));
    }
    // SAFETY: the caller's promise; an index that is no int is more than any statement has.
    let read = |(at, value)| unsafe { args::value(value, c_int::try_from(at).unwrap_or(c_int::MAX - 1) + 1) };
    // Not larger than the list, which lies in memory.
    let sets = values
        .chunks(columns as usize)
        .map(|set| set.iter().enumerate().map(read));
    BoundStatement::of_text(session, text, sets).map(|bound| (text, Some(bound)))
}
