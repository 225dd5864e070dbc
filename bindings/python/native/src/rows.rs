//! Runs queries and reads their rows as tuples. `libdqlitepy/_steps.py` describes the functions and the constants.
//!
//! Names and values are borrowed from the library until the next call on their rows. The driver lets one thread at a time use a
//! cursor, so no such call comes in between.

use std::cell::Cell;
use std::ffi::{CStr, c_int};
use std::{iter, ptr, slice};

use crate::library::{BLOB, DONE, FLOAT, ISO8601, MORE, NULL, OK, ROW, TEXT, Value, library};
use crate::python::{Gil, Object, Owned, Result};

const PAGE_VALUES: usize = 1024;
const SMALL_PAGE_BYTES: u64 = 2048;
const BYTES_PER_VALUE: u64 = 16;
const USUAL_COLUMNS: usize = 32;

pub(crate) fn query(gil: &Gil, [guard, rows]: [Object<'_>; 2]) -> Result<Owned> {
    let (code, handle) = start(gil, guard)?;
    hand_over(gil, handle, rows)?;
    gil.integer(code)
}

pub(crate) fn heading(gil: &Gil, [rows, with_types]: [Object<'_>; 2]) -> Result<Owned> {
    match head_of(gil, rows.unsigned()?, with_types.unsigned()? != 0)? {
        Ok(head) => Ok(head.heading),
        Err(code) => gil.integer(code),
    }
}

pub(crate) fn fetch(gil: &Gil, [rows]: [Object<'_>; 1]) -> Result<Owned> {
    let (rows, page, mut columns, mut size) = (rows.unsigned()?, gil.list()?, 0, 0);
    let mut code = (library()?.column_count)(rows, &mut columns);
    while columns > 0 && size < SMALL_PAGE_BYTES {
        code = take_rows(gil, rows, columns as usize, false, page.object(), &mut size)?.0;
        if code != ROW {
            break;
        }
    }
    let code = if code == MORE && size > 0 { ROW } else { code };
    gil.tuple([gil.integer(code), Ok(page)].into_iter())
}

pub(crate) fn read(gil: &Gil, [guard, rows, with_types]: [Object<'_>; 3]) -> Result<Owned> {
    let (page, with_types) = (gil.list()?, with_types.unsigned()? != 0);
    let (code, handle) = start(gil, guard)?;
    if code != OK {
        return gil.tuple([gil.integer(code), gil.none(), Ok(page)].into_iter());
    }
    begin_rows(gil, handle, rows, with_types, page)
}

pub(crate) fn read_queued(gil: &Gil, [queue, token, statement, rows, with_types]: [Object<'_>; 5]) -> Result<Owned> {
    let (page, with_types, mut handle) = (gil.list()?, with_types.unsigned()? != 0, 0);
    let (queue, token, statement) = (queue.unsigned()?, token.unsigned()?, statement.unsigned()?);
    let query = library()?.query_direct;
    // SAFETY: the closure only calls the library, and no list is borrowed.
    let code = unsafe { gil.released(|| query(queue, token, statement, &mut handle)) };
    match handle {
        0 => gil.integer(code),
        _ => begin_rows(gil, handle, rows, with_types, page),
    }
}

/// Returns the result of `read`. Closes the handle, or stores it in `rows`.
fn begin_rows(gil: &Gil, handle: u64, rows: Object<'_>, with_types: bool, page: Owned) -> Result<Owned> {
    let first = first_page(gil, handle, with_types, page.object());
    let (code, heading) = match first {
        // Rows that have ended are closed without waiting.
        Ok((DONE, heading)) => match (library()?.close_rows)(handle) {
            OK => (DONE, heading),
            failure => (failure, heading),
        },
        Ok(unfinished) => hand_over(gil, handle, rows).map(|()| unfinished)?,
        Err(failure) => return close_handle(gil, handle).and(Err(failure)),
    };
    gil.tuple([gil.integer(code), Ok(heading), Ok(page)].into_iter())
}

/// Returns the library's code, with the heading or None. Asks the node for no more rows, because the caller may want only one.
fn first_page(gil: &Gil, rows: u64, with_types: bool, page: Object<'_>) -> Result<(c_int, Owned)> {
    let head = match head_of(gil, rows, with_types)? {
        Ok(head) => head,
        Err(code) => return Ok((code, gil.none()?)),
    };
    let take = || take_rows(gil, rows, head.columns, head.is_complete, page, &mut 0);
    let code = match take()? {
        (ROW, false) if head.is_complete => take()?.0,
        (code, _) => code,
    };
    Ok((code, head.heading))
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

struct Head {
    heading: Owned,
    columns: usize,
    /// Whether all rows have arrived.
    is_complete: bool,
}

/// The inner error is the library's code.
fn head_of(gil: &Gil, rows: u64, with_types: bool) -> Result<std::result::Result<Head, c_int>> {
    let (head, mut columns, mut complete) = (library()?.head, 0, 0);
    let mut usual = [ptr::null(); 2 * USUAL_COLUMNS];
    let mut wide;
    let mut texts = &mut usual[..];
    loop {
        let room = texts.len() / 2;
        let (names, types) = texts.split_at_mut(room);
        let types = if with_types {
            types.as_mut_ptr()
        } else {
            ptr::null_mut()
        };
        // SAFETY: both arrays have `room` entries.
        match unsafe {
            head(
                rows,
                names.as_mut_ptr(),
                types,
                room as u64,
                &mut columns,
                &mut complete,
            )
        } {
            OK if columns as usize <= room => break,
            OK => wide = Vec::new(),
            failure => return Ok(Err(failure)),
        }
        wide.try_reserve_exact(2 * columns as usize)?;
        wide.resize(2 * columns as usize, ptr::null());
        texts = &mut wide;
    }
    let (columns, (names, types), mut heading) = (columns as usize, texts.split_at(texts.len() / 2), Vec::new());
    heading.try_reserve(256)?;
    for text in iter::zip(&names[..columns], types).flat_map(|(name, declared)| [*name, *declared]) {
        let text = if text.is_null() {
            c""
        } else {
            // SAFETY: the library has just returned this string.
            unsafe { CStr::from_ptr(text) }
        }
        .to_bytes_with_nul();
        heading.try_reserve(text.len())?;
        heading.extend_from_slice(text);
    }
    Ok(Ok(Head {
        heading: gil.bytes(&heading)?,
        columns,
        is_complete: complete != 0,
    }))
}

/// Appends the rows of one call to the list `page`, and adds their bytes to `size`. Returns the library's code, and whether the
/// rows have filled the buffer.
fn take_rows(
    gil: &Gil,
    rows: u64,
    columns: usize,
    is_complete: bool,
    page: Object<'_>,
    size: &mut u64,
) -> Result<(c_int, bool)> {
    thread_local! {
        /// The buffer is reused, because allocating it would cost a twentieth of a short query.
        static BUFFER: Cell<Vec<Value>> = const { Cell::new(Vec::new()) };
    }
    let (fetch, mut count) = (library()?.fetch, 0);
    let mut buffer = BUFFER.try_with(Cell::take).unwrap_or_default();
    buffer.clear();
    buffer.try_reserve_exact(PAGE_VALUES.max(columns))?;
    let most = (PAGE_VALUES / columns.max(1)).max(1) as u64;
    // SAFETY: the buffer has room for `most` rows.
    let mut call = || unsafe { fetch(rows, buffer.as_mut_ptr(), most, &mut count) };
    let code = if is_complete {
        call()
    } else {
        // SAFETY: the closure only calls the library, and no other thread knows the page.
        unsafe { gil.released(call) }
    };
    if code == ROW {
        // SAFETY: the library has written that many values.
        unsafe { buffer.set_len(count as usize * columns) };
        for row in buffer.chunks(columns.max(1)) {
            // SAFETY: the values are those of the latest call on these rows.
            let objects = row.iter().map(|value| unsafe { object_of(gil, value) });
            page.append(&gil.tuple(objects)?)?;
        }
        *size += buffer.iter().map(|value| BYTES_PER_VALUE + value.size).sum::<u64>();
    }
    let _ = BUFFER.try_with(|it| it.set(buffer));
    Ok((code, count == most))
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
