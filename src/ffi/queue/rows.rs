//! Exports the calls on the rows that a queue has delivered.

use std::ffi::c_int;

use super::completions::first_result;
use super::submit;
use crate::db::ResultRows;
use crate::ffi::guard::{guard_always_on, guard_on, guard_release, with};
use crate::ffi::{args, dqlitepy_handle, object};
use crate::handle;
use crate::queue::Work;

/// Takes the next statement's rows from a result of dqlitepy_queue_session_run_whole. Closing rows discards the later results that
/// were not taken from them.
///
/// @param rows the rows of one statement, which stay open
/// @param next_out receives the next rows, which the caller closes with dqlitepy_rows_close. 0 after the last statement, for other
///   rows, at a second call and on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, or DQLITEPY_UNKNOWN if the results were lost for lack of memory
///
/// # Safety
/// `next_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_next_result(rows: dqlitepy_handle, next_out: *mut dqlitepy_handle) -> c_int {
    guard_always_on(
        rows,
        // SAFETY: the caller's promise.
        with(unsafe { args::out(next_out, "next_out") }, |out| {
            let later = std::mem::take(&mut *object::<ResultRows>(rows)?.later.lock());
            *out = first_result(later)?;
            Ok(())
        }),
    )
}

/// Requests the next rows of a query after a read has returned DQLITEPY_MORE. The caller can continue reading once this request
/// completes with DQLITEPY_OK.
///
/// The library holds only one response from the node in memory at a time: about 64 KiB of rows, or a single larger row.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param rows the rows
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_rows_more(queue: dqlitepy_handle, token: u64, rows: dqlitepy_handle) -> c_int {
    guard_on([queue, rows], || {
        submit(queue, token, || Ok(Work::LoadRows(object::<ResultRows>(rows)?)))
    })
}

/// Queues an asynchronous dqlitepy_rows_close. Rows that were read to DQLITEPY_DONE can also be closed directly with
/// dqlitepy_rows_close, which then does not block.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param rows the rows, whose handle and borrowed values are invalid from now on
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_rows_close(queue: dqlitepy_handle, token: u64, rows: dqlitepy_handle) -> c_int {
    guard_release([queue, rows], || {
        submit(queue, token, || {
            Ok(Work::CloseRows(handle::remove::<ResultRows>(rows)?))
        })
    })
}
