//! Exports the functions that read rows without copying them.

use std::ffi::{c_char, c_double, c_int, c_void};

use crate::db::{Next, ResultRows, Value};
use crate::error::{Error, Result};
use crate::ffi::guard::{guard_always_on, guard_code_on, guard_on, guard_release, with};
use crate::ffi::{args, dqlitepy_handle, dqlitepy_value, object, ret};
use crate::handle;

/// Runs `call` on the rows behind `handle`, and stores any error as the last error of their session.
pub(super) fn rows<T>(handle: dqlitepy_handle, call: impl FnOnce(&ResultRows) -> Result<T>) -> Result<T> {
    let rows = object::<ResultRows>(handle)?;
    // The guard cannot find the session if another thread has closed the rows meanwhile.
    call(&rows).inspect_err(|error| rows.session().note(error))
}

/// Calls the closure `look` with the value of `column` in the current row.
fn value<T>(handle: dqlitepy_handle, column: c_int, look: impl FnOnce(Value<'_>) -> Result<T>) -> Result<T> {
    rows(handle, |rows| {
        rows.look(|part| look(ResultRows::value(part, column.into())?))
    })
}

/// Moves to the next row.
///
/// After a failure, every further call returns the same code. If the query was submitted to a queue, this function never blocks.
/// Such a query gives DQLITEPY_MORE once all rows received so far have been read. Call dqlitepy_queue_rows_more to request more.
///
/// @param rows the rows
/// @note Blocks until the row has arrived, for the session's timeout at most. Most rows are there already.
/// @return DQLITEPY_ROW, DQLITEPY_DONE (no more rows; if the statement writes, its write is now final), DQLITEPY_NOTFOUND,
///   DQLITEPY_INVALID, DQLITEPY_MISUSE (another thread reads these rows), or as dqlitepy_session_exec
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_rows_step(rows: dqlitepy_handle) -> c_int {
    guard_code_on(rows, || self::rows(rows, ResultRows::step).map(in_code))
}

/// Returns the number of columns. The number is 0 for a statement that has no result set.
///
/// @param rows the rows
/// @param count_out receives the number
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND, DQLITEPY_INVALID or DQLITEPY_MISUSE (another thread reads these rows)
///
/// # Safety
/// `count_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_column_count(rows: dqlitepy_handle, count_out: *mut c_int) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        rows,
        with(unsafe { args::out(count_out, "count_out") }, |out| {
            let count = self::rows(rows, |rows| rows.look(|part| Ok(part.names().len())))?;
            *out = c_int::try_from(count).unwrap_or(c_int::MAX);
            Ok(())
        }),
    )
}

/// Returns the name of a column. Several columns may have the same name.
///
/// @param rows the rows
/// @param column counts from 0
/// @param name_out receives a NUL-terminated string that is valid until the rows are closed and must not be freed
/// @note Does not block.
/// @return as dqlitepy_rows_column_count
///
/// # Safety
/// `name_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_column_name(
    rows: dqlitepy_handle,
    column: c_int,
    name_out: *mut *const c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        rows,
        with(unsafe { args::out_pointer(name_out, "name_out") }, |out| {
            *out = self::rows(rows, |rows| {
                rows.look(|part| Ok(ResultRows::name(part, column.into())?.as_ptr()))
            })?;
            Ok(())
        }),
    )
}

/// Returns the type of a value in the current row. It may differ from row to row.
///
/// @param rows the rows
/// @param column counts from 0
/// @param type_out receives DQLITEPY_INTEGER, DQLITEPY_FLOAT, DQLITEPY_TEXT, DQLITEPY_BLOB, DQLITEPY_NULL,
///   DQLITEPY_UNIXTIME, DQLITEPY_ISO8601 or DQLITEPY_BOOLEAN. A text that contains a NUL is a blob
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND, DQLITEPY_INVALID (no such column) or DQLITEPY_MISUSE (there is no row, or
///   another thread reads these rows)
///
/// # Safety
/// `type_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_column_type(
    rows: dqlitepy_handle,
    column: c_int,
    type_out: *mut c_int,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        rows,
        with(unsafe { args::out(type_out, "type_out") }, |out| {
            *out = value(rows, column, |value| Ok(value.code().into()))?;
            Ok(())
        }),
    )
}

/// Returns a value of the current row as an integer. The value must be an integer, a boolean or a Unix time.
///
/// @param rows the rows
/// @param column counts from 0
/// @param value_out receives the value; 0 for NULL
/// @note Does not block.
/// @return as dqlitepy_rows_column_type; DQLITEPY_INVALID also for a value of another type
///
/// # Safety
/// `value_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_column_int64(
    rows: dqlitepy_handle,
    column: c_int,
    value_out: *mut i64,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        rows,
        with(unsafe { args::out(value_out, "value_out") }, |out| {
            *out = value(rows, column, |value| match value {
                Value::Null => Ok(0),
                Value::Integer(number) | Value::UnixTime(number) => Ok(number),
                Value::Boolean(number) => Ok(number.cast_signed()),
                other => Err(mistaken(column, &other, "an integer")),
            })?;
            Ok(())
        }),
    )
}

/// Returns a value of the current row as a double. An integer is converted to the nearest double.
///
/// @param rows the rows
/// @param column counts from 0
/// @param value_out receives the value; 0 for NULL
/// @note Does not block.
/// @return as dqlitepy_rows_column_type; DQLITEPY_INVALID also for a value of another type
///
/// # Safety
/// `value_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_column_double(
    rows: dqlitepy_handle,
    column: c_int,
    value_out: *mut c_double,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        rows,
        with(unsafe { args::out(value_out, "value_out") }, |out| {
            *out = value(rows, column, |value| match value {
                Value::Null => Ok(0.0),
                Value::Real(number) => Ok(number),
                Value::Integer(number) => Ok(number as c_double),
                other => Err(mistaken(column, &other, "a double")),
            })?;
            Ok(())
        }),
    )
}

/// Returns the bytes of a value in the current row, without copying them. The value must be text, an ISO8601 time or a blob.
///
/// @param rows the rows
/// @param column counts from 0
/// @param text_out receives a pointer to the bytes, or NULL for an SQL NULL. The bytes are not NUL-terminated. They are valid
///   until the next dqlitepy_rows_step, dqlitepy_rows_fetch or dqlitepy_rows_close on these rows
/// @param size_out receives the number of bytes
/// @note Does not block.
/// @return as dqlitepy_rows_column_type; DQLITEPY_INVALID also for a value of another type
///
/// # Safety
/// The pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_column_text(
    rows: dqlitepy_handle,
    column: c_int,
    text_out: *mut *const c_char,
    size_out: *mut u64,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(rows, unsafe { bytes(rows, column, text_out.cast(), size_out) })
}

/// Returns the bytes of a value in the current row, like dqlitepy_rows_column_text but as a void pointer.
///
/// @param rows the rows
/// @param column counts from 0
/// @param data_out as `text_out` of dqlitepy_rows_column_text
/// @param size_out receives the number of bytes
/// @note Does not block.
/// @return as dqlitepy_rows_column_text
///
/// # Safety
/// The pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_column_blob(
    rows: dqlitepy_handle,
    column: c_int,
    data_out: *mut *const c_void,
    size_out: *mut u64,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(rows, unsafe { bytes(rows, column, data_out, size_out) })
}

/// Implements dqlitepy_rows_column_text and dqlitepy_rows_column_blob.
///
/// # Safety
/// As for dqlitepy_rows_column_text.
unsafe fn bytes(
    rows: dqlitepy_handle,
    column: c_int,
    data_out: *mut *const c_void,
    size_out: *mut u64,
) -> impl FnOnce() -> Result<()> {
    // SAFETY: the caller's promise.
    let outputs = unsafe {
        let size = args::out(size_out, "size_out");
        args::out_pointer(data_out, "the place of the bytes").and_then(|data| size.map(|size| (data, size)))
    };
    with(outputs, move |(data, size)| {
        (*data, *size) = value(rows, column, |value| match value {
            Value::Null => Ok((std::ptr::null(), 0)),
            Value::Text(bytes) | Value::Iso8601(bytes) | Value::Blob(bytes) => {
                Ok((bytes.as_ptr().cast(), bytes.len() as u64))
            }
            other => Err(mistaken(column, &other, "bytes")),
        })?;
        Ok(())
    })
}

/// Returns all values of the current row in one call.
///
/// @param rows the rows
/// @param values room for `count` values. Pointers in the values are valid until the next dqlitepy_rows_step, dqlitepy_rows_fetch
///   or dqlitepy_rows_close on these rows
/// @param count the number of columns
/// @note Does not block.
/// @return as dqlitepy_rows_column_type; DQLITEPY_INVALID also if `count` is not the number of columns
///
/// # Safety
/// `values` points to `count` writable places, or is NULL.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_row(rows: dqlitepy_handle, values: *mut dqlitepy_value, count: u64) -> c_int {
    guard_always_on(rows, || {
        // SAFETY: the caller's promise.
        let places = unsafe { args::places(values, count, "values") }?;
        self::rows(rows, |rows| {
            rows.look(|part| {
                check_count(count, part.names().len())?;
                for (column, place) in (0..).zip(places) {
                    place.write(in_c(ResultRows::value(part, column)?));
                }
                Ok(())
            })
        })
    })
}

/// Returns many rows in one call: as many as have arrived, up to `max_rows`.
///
/// @param rows the rows
/// @param values room for one value per column for each of `max_rows` rows. The values are written row by row. May be NULL if
///   there are no columns. Pointers in the values are valid until the next dqlitepy_rows_step, dqlitepy_rows_fetch or
///   dqlitepy_rows_close on these rows
/// @param max_rows how many rows to fetch at most
/// @param rows_out receives how many rows were written
/// @note Blocks as dqlitepy_rows_step, and only if no row has arrived.
/// @return as dqlitepy_rows_step: DQLITEPY_ROW with one row or more, DQLITEPY_DONE with none
///
/// # Safety
/// `values` is NULL or a writable array whose length is `max_rows` times the number of columns. `rows_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_fetch(
    rows: dqlitepy_handle,
    values: *mut dqlitepy_value,
    max_rows: u64,
    rows_out: *mut u64,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_code_on(
        rows,
        with(unsafe { args::out(rows_out, "rows_out") }, |out| {
            let (count, next) = self::rows(rows, |rows| {
                let columns = rows.look(|part| Ok(part.names().len()))?;
                // SAFETY: the caller's promise.
                let places = unsafe { args::places(values, max_rows.saturating_mul(columns as u64), "values") }?;
                let most = usize::try_from(max_rows).unwrap_or(usize::MAX);
                rows.fetch(most, &mut |row, column, value| {
                    if let Some(place) = places.get_mut(row * columns + column) {
                        place.write(in_c(value));
                    }
                })
            })?;
            *out = count as u64;
            Ok(in_code(next))
        }),
    )
}

/// Receives all remaining rows into memory, so that the session can run other statements while they are read.
///
/// The current row and all borrowed values stay valid. After a failure the rows that have arrived can still be read, and the step
/// behind them returns the same error. dqlitepy_session_set_max_result limits the memory.
///
/// @param rows the rows
/// @note Blocks for the session's timeout at most, also with the rows of a queue.
/// @return DQLITEPY_OK, or an error of dqlitepy_rows_step
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_rows_buffer(rows: dqlitepy_handle) -> c_int {
    guard_on(rows, || self::rows(rows, ResultRows::buffer))
}

/// Closes a query's rows, even if some are unread. Borrowed values become invalid.
///
/// A statement that writes runs to its end. A read is stopped: its transaction stays open, and errors in its unread rows are not
/// reported. A leader of go-dqlite cannot stop a read, so its rows are discarded as they arrive, or the session connects again if
/// it loses nothing by that.
///
/// @param rows the rows, which are closed whatever is returned
/// @note Blocks for the session's timeout at most.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID. If the statement writes or a transaction is open, the codes of
///   dqlitepy_session_exec are possible too
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_rows_close(rows: dqlitepy_handle) -> c_int {
    guard_release(rows, || {
        let rows = handle::remove::<ResultRows>(rows)?;
        rows.close().inspect_err(|error| rows.session().note(error))
    })
}

fn in_code(next: Next) -> c_int {
    match next {
        Next::Row => ret::DQLITEPY_ROW,
        Next::Done => ret::DQLITEPY_DONE,
        Next::Later => ret::DQLITEPY_MORE,
    }
}

fn in_c(value: Value<'_>) -> dqlitepy_value {
    let mut c = dqlitepy_value {
        r#type: value.code().into(),
        integer: 0,
        real: 0.0,
        data: std::ptr::null(),
        size: 0,
    };
    match value {
        Value::Null => {}
        Value::Integer(number) | Value::UnixTime(number) => c.integer = number,
        Value::Boolean(number) => c.integer = number.cast_signed(),
        Value::Real(number) => c.real = number,
        Value::Text(bytes) | Value::Iso8601(bytes) | Value::Blob(bytes) => {
            (c.data, c.size) = (bytes.as_ptr().cast(), bytes.len() as u64);
        }
    }
    c
}

fn check_count(given: u64, columns: usize) -> Result<()> {
    if given == columns as u64 {
        return Ok(());
    }
    Err(Error::invalid(format!(
        "there are {columns} columns, and {given} places were given"
    )))
}

fn mistaken(column: c_int, value: &Value<'_>, wanted: &str) -> Error {
    let found = match value {
        Value::Null => "NULL",
        Value::Integer(_) => "INTEGER",
        Value::Real(_) => "FLOAT",
        Value::Text(_) => "TEXT",
        Value::Blob(_) => "BLOB",
        Value::UnixTime(_) => "UNIXTIME",
        Value::Iso8601(_) => "ISO8601",
        Value::Boolean(_) => "BOOLEAN",
    };
    Error::invalid(format!(
        "column {column} of this row is {found}, not {wanted}; ask for its type first"
    ))
}
