//! Runs queries and reads their rows as tuples. `libdqlitepy/_steps.py` describes the functions and the constants.
//!
//! Names and values are borrowed from the library until the next call on their rows. The driver lets one thread at a time use a
//! cursor, so no such call comes in between.

use std::ffi::{CStr, c_int};
use std::{ptr, slice};

use crate::library::{BLOB, DONE, FLOAT, ISO8601, MORE, NULL, OK, ROW, TEXT, Value, library};
use crate::python::{Gil, Object, Owned, Result};

const PAGE_VALUES: usize = 1024;
const SMALL_PAGE_BYTES: u64 = 2048;
const BYTES_PER_VALUE: u64 = 16;

pub(crate) fn query(gil: &Gil, [guard, rows]: [Object<'_>; 2]) -> Result<Owned> {
    let (code, handle) = start(gil, guard)?;
    hand_over(gil, handle, rows)?;
    gil.integer(code)
}

pub(crate) fn column_names(gil: &Gil, [rows]: [Object<'_>; 1]) -> Result<Owned> {
    match names_of(gil, rows.unsigned()?)? {
        (OK, names) => Ok(names),
        (code, _) => gil.integer(code),
    }
}

pub(crate) fn fetch(gil: &Gil, [rows]: [Object<'_>; 1]) -> Result<Owned> {
    let page = gil.list()?;
    let code = fill(gil, rows.unsigned()?, page.object())?;
    gil.tuple([gil.integer(code), Ok(page)].into_iter())
}

pub(crate) fn read(gil: &Gil, [guard, rows]: [Object<'_>; 2]) -> Result<Owned> {
    let (page, (code, handle)) = (gil.list()?, start(gil, guard)?);
    hand_over(gil, handle, rows)?;
    let (mut code, names) = if code == OK {
        names_of(gil, handle)?
    } else {
        (code, gil.none()?)
    };
    if code == OK {
        code = fill(gil, handle, page.object())?;
    }
    if code == DONE {
        // Rows that have ended are closed without waiting.
        code = match (library()?.close_rows)(handle) {
            OK => DONE,
            failure => failure,
        };
        rows.set_value(gil, 0)?;
    }
    gil.tuple([gil.integer(code), Ok(names), Ok(page)].into_iter())
}

pub(crate) fn close(gil: &Gil, [rows]: [Object<'_>; 1]) -> Result<Owned> {
    gil.integer(close_handle(gil, rows.unsigned()?)?)
}

/// Returns the library's code, and the handle of the rows.
fn start(gil: &Gil, guard: Object<'_>) -> Result<(c_int, u64)> {
    let (query, statement, mut rows) = (library()?.query, guard.value()?, 0);
    // SAFETY: the closure only calls the library, and no list is borrowed.
    let code = unsafe { gil.released(|| query(statement, &mut rows)) };
    Ok((code, rows))
}

/// Stores the handle where the cursor finds it after an exception.
fn hand_over(gil: &Gil, handle: u64, place: Object<'_>) -> Result<()> {
    let stored = place.set_value(gil, handle.cast_signed());
    stored.inspect_err(|_| _ = close_handle(gil, handle))
}

fn close_handle(gil: &Gil, rows: u64) -> Result<c_int> {
    let close = library()?.close_rows;
    // SAFETY: the closure only calls the library, and no list is borrowed.
    Ok(unsafe { gil.released(|| close(rows)) })
}

/// Returns the library's code, with the names or None.
fn names_of(gil: &Gil, rows: u64) -> Result<(c_int, Owned)> {
    let (library, mut count, mut names) = (library()?, 0, Vec::new());
    let mut code = (library.column_count)(rows, &mut count);
    names.try_reserve(256)?;
    for column in 0..count {
        let mut name = ptr::null();
        code = (library.column_name)(rows, column, &mut name);
        if code != OK {
            break;
        }
        // SAFETY: the library has just returned this string.
        let name = unsafe { CStr::from_ptr(name) }.to_bytes_with_nul();
        names.try_reserve(name.len())?;
        names.extend_from_slice(name);
    }
    Ok((code, if code == OK { gil.bytes(&names) } else { gil.none() }?))
}

/// Appends the next rows to the list `page`, and returns the library's code.
fn fill(gil: &Gil, rows: u64, page: Object<'_>) -> Result<c_int> {
    let (library, mut columns, mut size, mut buffer) = (library()?, 0, 0, Vec::<Value>::new());
    let mut code = (library.column_count)(rows, &mut columns);
    let columns = columns as usize;
    buffer.try_reserve_exact(PAGE_VALUES.max(columns))?;
    while columns > 0 && size < SMALL_PAGE_BYTES {
        let (most, mut count) = ((buffer.capacity() / columns) as u64, 0);
        // SAFETY: the buffer has room for `most` rows. The closure only calls the library, and no other thread knows the page.
        code = unsafe { gil.released(|| (library.fetch)(rows, buffer.as_mut_ptr(), most, &mut count)) };
        if code != ROW {
            break;
        }
        // SAFETY: the library has written that many values.
        unsafe { buffer.set_len(count as usize * columns) };
        for row in buffer.chunks(columns) {
            // SAFETY: the values are those of the latest call on these rows.
            let objects = row.iter().map(|value| unsafe { object_of(gil, value) });
            page.append(&gil.tuple(objects)?)?;
        }
        size += buffer.iter().map(|value| BYTES_PER_VALUE + value.size).sum::<u64>();
    }
    Ok(if code == MORE && size > 0 { ROW } else { code })
}

/// # Safety
/// The value's bytes are still valid.
unsafe fn object_of(gil: &Gil, value: &Value) -> Result<Owned> {
    let bytes = || match value.size {
        0 => &[],
        // SAFETY: the caller's promise.
        size => unsafe { slice::from_raw_parts(value.data, size as usize) },
    };
    match value.kind {
        NULL => gil.none(),
        FLOAT => gil.float(value.real),
        TEXT | ISO8601 => gil.text(bytes()),
        BLOB => gil.bytes(bytes()),
        _ => gil.integer(value.integer),
    }
}
