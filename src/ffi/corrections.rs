//! Exports the calls with which the wheel's corrections of dqlitepy move many values at once.

use std::ffi::{c_char, c_int};

use crate::db::{Next, SharedSession, may_change, without_rows};
use crate::error::{Error, Kind, Result};
use crate::ffi::guard::{guard_on, with};
use crate::ffi::queue::text_and_values;
use crate::ffi::{alloc, args, dqlitepy_handle, dqlitepy_value, object};
use crate::memory;
use crate::node::Node;
use crate::render::Pickle;

/// Executes one change for each set of values, inside the transaction that dqlitepy_node_exec has begun. The batch is atomic.
///
/// @param handle a running node with an open database
/// @param sql NUL-terminated UTF-8: one INSERT, REPLACE, UPDATE or DELETE
/// @param values `sets` times `columns` values, set by set. They are read only during the call
/// @param columns the number of the statement's parameters, 1 or more
/// @param sets the number of sets
/// @param rows_affected_out receives the number of changed rows of all sets, 0 on failure; may be NULL
/// @note Blocks as dqlitepy_node_exec.
/// @return as dqlitepy_node_exec; DQLITEPY_MISUSE also without an open transaction
/// @since 0.11.0
///
/// # Safety
/// `sql` is NULL or a NUL-terminated string, `values` is as for dqlitepy_queue_session_exec_batch, and `rows_affected_out` is NULL
/// or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_exec_batch(
    handle: dqlitepy_handle,
    sql: *const c_char,
    values: *const dqlitepy_value,
    columns: u64,
    sets: u64,
    rows_affected_out: *mut i64,
) -> c_int {
    guard_on(
        handle,
        with(
            // SAFETY: the caller's promise.
            Ok(unsafe { args::optional_out(rows_affected_out) }),
            |out| {
                // SAFETY: the caller's promise.
                let sql = unsafe { args::text(sql, "sql") }?;
                // SAFETY: the caller's promise.
                let values = unsafe { args::list(values, columns.saturating_mul(sets), "values") }?;
                let width = c_int::try_from(columns).ok().filter(|width| *width > 0);
                let width = width.ok_or_else(|| Error::invalid(format!("a set cannot have {columns} values")))?;
                // SAFETY: the caller's promise.
                let read = |(value, at)| unsafe { args::value(value, at) };
                let values = memory::collect(values.iter().zip((1..=width).cycle()).map(read), "values")?;
                let sets = memory::collect(values.chunks(width as usize).map(Ok), "sets of values")?;
                args::set(out, object::<Node>(handle)?.exec_batch(sql, &sets)?);
                Ok(())
            },
        ),
    )
}

/// Like dqlitepy_node_exec_batch, on a session. It runs as dqlitepy_statement_exec_batch, so it needs no open transaction.
///
/// @param session the session
/// @param sql NUL-terminated UTF-8: one statement that writes
/// @param values `sets` times `columns` values, set by set. They are read only during the call. Without values, nothing runs
/// @param columns the number of the statement's parameters
/// @param sets the number of sets
/// @param rows_affected_out receives the number of changed rows of all sets, 0 on failure; may be NULL
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_statement_exec_batch
/// @since 0.11.0
///
/// # Safety
/// As for dqlitepy_node_exec_batch.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_exec_batch(
    session: dqlitepy_handle,
    sql: *const c_char,
    values: *const dqlitepy_value,
    columns: u64,
    sets: u64,
    rows_affected_out: *mut i64,
) -> c_int {
    guard_on(
        session,
        with(
            // SAFETY: the caller's promise.
            Ok(unsafe { args::optional_out(rows_affected_out) }),
            |out| {
                let session = object::<SharedSession>(session)?;
                // SAFETY: the caller's promise.
                if let (_, Some(bound)) = unsafe { text_and_values(&session, sql, -1, values, columns, sets) }? {
                    args::set(out, bound.exec_batch()?);
                }
                Ok(())
            },
        ),
    )
}

/// Like dqlitepy_node_query, with a pickle in place of JSON. Python's `pickle.loads` makes the same list of dictionaries of it as
/// `json.loads` makes of that JSON, in less time. The pickle has protocol 3, and calls only `str`.
///
/// @param handle a running node with an open database
/// @param sql as for dqlitepy_node_query
/// @param pickle_out receives the bytes, which the caller frees with dqlitepy_free; NULL on failure
/// @param size_out receives their number
/// @note Blocks as dqlitepy_node_exec.
/// @return as dqlitepy_node_exec
/// @since 0.11.0
///
/// # Safety
/// `sql` is NULL or a NUL-terminated string, `pickle_out` and `size_out` are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_node_query_pickle(
    handle: dqlitepy_handle,
    sql: *const c_char,
    pickle_out: *mut *mut c_char,
    size_out: *mut u64,
) -> c_int {
    guard_on(
        handle,
        with(
            // SAFETY: the caller's promise.
            unsafe { arguments(sql, pickle_out, size_out) },
            |(sql, out, size)| export(sql, object::<Node>(handle)?.query_pickle(sql)?, out, size),
        ),
    )
}

/// Like dqlitepy_node_query_pickle, on a session. The pickle is a pair: the list of the columns' names, and a list with a tuple
/// for each row. Equal names stay equal.
///
/// @param session the session
/// @param sql as for dqlitepy_node_query
/// @param pickle_out receives the bytes, which the caller frees with dqlitepy_free; NULL on failure
/// @param size_out receives their number
/// @note Blocks as dqlitepy_session_query and dqlitepy_rows_step, until all rows have arrived.
/// @return as those functions
/// @since 0.11.0
///
/// # Safety
/// `sql` is NULL or a NUL-terminated string, `pickle_out` and `size_out` are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_query_pickle(
    session: dqlitepy_handle,
    sql: *const c_char,
    pickle_out: *mut *mut c_char,
    size_out: *mut u64,
) -> c_int {
    guard_on(
        session,
        with(
            // SAFETY: the caller's promise.
            unsafe { arguments(sql, pickle_out, size_out) },
            |(sql, out, size)| {
                let rows = object::<SharedSession>(session)?.query(sql)?;
                let mut pickle =
                    rows.look(|part| Ok(Pickle::of_tuples(part.names().iter().map(|it| it.to_bytes()))))?;
                let mut next = Next::Row;
                while next == Next::Row && pickle.is_whole() {
                    (_, next) = rows.fetch(usize::MAX, &mut |_, column, value| pickle.add_to_tuple(column, value))?;
                }
                rows.close()?;
                export(sql, pickle.finish().ok_or_else(|| no_room(sql))?, out, size)
            },
        ),
    )
}

/// Clears the outputs of a query, and borrows them with its text.
///
/// # Safety
/// As for the exported functions.
unsafe fn arguments<'a>(
    sql: *const c_char,
    pickle_out: *mut *mut c_char,
    size_out: *mut u64,
) -> Result<(&'a str, &'a mut *mut c_char, &'a mut u64)> {
    // SAFETY: the caller's promise.
    unsafe {
        let (out, size) = (
            args::out_text(pickle_out, "pickle_out"),
            args::out(size_out, "size_out"),
        );
        let (out, size) = (out?, size?);
        Ok((args::text(sql, "sql")?, out, size))
    }
}

fn export(sql: &str, pickle: Vec<u8>, out: &mut *mut c_char, size: &mut u64) -> Result<()> {
    let length = pickle.len() as u64;
    *out = alloc::into_block(pickle);
    if out.is_null() {
        return Err(no_room(sql));
    }
    *size = length;
    Ok(())
}

fn no_room(sql: &str) -> Error {
    let error = Error::new(Kind::NoMemory, "no memory for the result; ask for fewer rows");
    without_rows(may_change(sql), error)
}
