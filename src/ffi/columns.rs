//! Exports the functions that describe the columns of statements and rows.

use std::ffi::{CString, c_char, c_int};
use std::ptr::null;

use crate::db::{Column, ResultRows, SharedSession};
use crate::error::{Error, Result};
use crate::ffi::guard::{check_memory, guard_always_on, guard_on, with};
use crate::ffi::{args, dqlitepy_handle, object, rows, statement};

const UNDESCRIBED: &str = "these rows have no column descriptions: the session must ask for them before the query \
                           (set_column_info), and the leader must run libdqlitepy";

/// Describes a column of a result. The strings are NUL-terminated and must not be freed.
#[repr(C)]
pub struct dqlitepy_column {
    /// The caller sets this to sizeof(dqlitepy_column), because later versions may add members.
    pub size: u64,
    /// The column's name in the result.
    pub name: *const c_char,
    /// The type in CREATE TABLE, such as "VARCHAR(20)". NULL for an expression, or if none was declared.
    pub declared_type: *const c_char,
    /// The table that holds the column, also if it is read through a view. NULL for an expression.
    pub table: *const c_char,
    /// The column's name in that table. NULL for an expression.
    pub origin: *const c_char,
}

/// Checks the size of the caller's struct, and clears its strings.
///
/// # Safety
/// `place` is NULL, or writable for as many bytes as its first member says.
unsafe fn cleared<'a>(place: *mut dqlitepy_column) -> Result<&'a mut dqlitepy_column> {
    // SAFETY: the caller's promise. Only the size is read before it is known to suffice.
    unsafe {
        let size = if place.is_null() { 0 } else { place.cast::<u64>().read() };
        if size < size_of::<dqlitepy_column>() as u64 {
            return Err(Error::invalid(
                "column_out is NULL, or its member `size` is less than sizeof(dqlitepy_column)",
            ));
        }
        place.write(dqlitepy_column {
            size,
            name: null(),
            declared_type: null(),
            table: null(),
            origin: null(),
        });
        Ok(&mut *place)
    }
}

fn fill(out: &mut dqlitepy_column, column: &Column) {
    let pointer = |text: &Option<CString>| text.as_ref().map_or(null(), |text| text.as_ptr());
    out.name = column.name.as_ptr();
    out.declared_type = pointer(&column.declared_type);
    out.table = pointer(&column.table);
    out.origin = pointer(&column.origin);
}

/// Sets whether the rows of later queries come with the descriptions of their columns (default: 0). That costs one round trip for
/// each connection, and none for a query.
///
/// @param session the session
/// @param enabled 0 to disable, any other value to enable
/// @note Blocks only while another thread uses the session.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND, DQLITEPY_INVALID, DQLITEPY_TIMEOUT or DQLITEPY_MISUSE (rows are still arriving)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_column_info(session: dqlitepy_handle, enabled: c_int) -> c_int {
    guard_on(session, || {
        object::<SharedSession>(session)?.set_column_info(enabled != 0)
    })
}

/// Describes a column of rows, as of the schema under which they were read.
///
/// @param rows the rows
/// @param column counts from 0
/// @param column_out has its `size` set, and receives strings that are valid until the rows are closed
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND, DQLITEPY_INVALID or DQLITEPY_MISUSE (dqlitepy_session_set_column_info was not called,
///   or the leader runs go-dqlite)
///
/// # Safety
/// `column_out` is NULL, or writable for its `size`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_column_info(
    rows: dqlitepy_handle,
    column: c_int,
    column_out: *mut dqlitepy_column,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        rows,
        with(unsafe { cleared(column_out) }, |out| {
            rows::rows(rows, |rows| {
                rows.look(|part| {
                    let found = part.descriptions().get(ResultRows::column(part, column.into())?);
                    fill(out, found.ok_or_else(|| Error::misuse(UNDESCRIBED))?);
                    Ok(())
                })
            })
        }),
    )
}

/// Returns the names of all columns in one call, and tells whether all rows have arrived.
///
/// @param rows the rows
/// @param names room for `room` strings, which are valid until the rows are closed. Further columns are left out
/// @param types the same for the declared types, which are NULL for expressions; may be NULL
/// @param room the length of both arrays
/// @param columns_out receives the number of columns, which may exceed `room`
/// @param complete_out receives 1 if all rows have arrived, so that no later call on them blocks, and otherwise 0
/// @note Does not block.
/// @return as dqlitepy_rows_column_info, but without `types` no descriptions are needed
///
/// # Safety
/// `names` and `types` are NULL or writable arrays of `room` pointers. The other pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_head(
    rows: dqlitepy_handle,
    names: *mut *const c_char,
    types: *mut *const c_char,
    room: u64,
    columns_out: *mut c_int,
    complete_out: *mut c_int,
) -> c_int {
    guard_always_on(rows, || {
        // SAFETY: the caller's promise.
        let (columns, complete) = unsafe {
            (
                args::out(columns_out, "columns_out"),
                args::out(complete_out, "complete_out"),
            )
        };
        let (columns, complete) = (columns?, complete?);
        rows::rows(rows, |rows| {
            rows.look(|part| {
                // SAFETY: the caller's promise.
                for (place, name) in unsafe { args::places(names, room, "names") }?
                    .iter_mut()
                    .zip(part.names().iter())
                {
                    place.write(name.as_ptr());
                }
                if !types.is_null() {
                    if part.descriptions().len() < part.names().len() {
                        return Err(Error::misuse(UNDESCRIBED));
                    }
                    // SAFETY: the caller's promise.
                    let places = unsafe { args::places(types, room, "types") }?;
                    for (place, column) in places.iter_mut().zip(part.descriptions()) {
                        place.write(column.declared_type.as_ref().map_or(null(), |it| it.as_ptr()));
                    }
                }
                *columns = c_int::try_from(part.names().len()).unwrap_or(c_int::MAX);
                *complete = part.is_last().into();
                Ok(())
            })
        })
    })
}

/// Describes a statement under the present schema, without running it. Inside a transaction this counts as a read.
///
/// @param statement the statement
/// @param columns_out receives the number of columns for dqlitepy_statement_column_info; may be NULL
/// @param read_only_out receives 1 if the statement only reads, and 0 if it may write or controls a transaction; may be NULL
/// @note Blocks for one round trip to the leader, and for the session's timeout at most.
/// @return as dqlitepy_session_prepare; DQLITEPY_MISUSE also if the leader runs go-dqlite
///
/// # Safety
/// Both pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_describe(
    statement: dqlitepy_handle,
    columns_out: *mut c_int,
    read_only_out: *mut c_int,
) -> c_int {
    guard_always_on(statement, || {
        // SAFETY: the caller's promise. The pointers may be equal, so only one is borrowed at a time.
        let write = |place, value: c_int| args::set(unsafe { args::optional_out(place) }, value);
        write(columns_out, 0);
        write(read_only_out, 0);
        check_memory()?;
        let (columns, only_reads) = statement::statement(statement, crate::db::PreparedStatement::describe)?;
        write(columns_out, c_int::try_from(columns).unwrap_or(c_int::MAX));
        write(read_only_out, only_reads.into());
        Ok(())
    })
}

/// Returns a column that dqlitepy_statement_describe has found.
///
/// @param statement the statement
/// @param column counts from 0
/// @param column_out has its `size` set, and receives strings that are valid until the statement is described again or finalized
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND, DQLITEPY_INVALID or DQLITEPY_MISUSE (the statement was not described)
///
/// # Safety
/// `column_out` is NULL, or writable for its `size`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_column_info(
    statement: dqlitepy_handle,
    column: c_int,
    column_out: *mut dqlitepy_column,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        statement,
        with(unsafe { cleared(column_out) }, |out| {
            statement::statement(statement, |statement| {
                statement.column(column.into(), |found| fill(out, found))
            })
        }),
    )
}
