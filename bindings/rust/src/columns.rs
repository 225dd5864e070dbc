//! Describes the columns of statements and rows.

use std::ffi::{CStr, c_char, c_int};
use std::ptr::null;

use crate::call::check;
use crate::connection::Connection;
use crate::error::Result;
use crate::ffi::{self, RawColumn};
use crate::rows::Rows;
use crate::statement::Statement;

/// A column of a result. An expression has only a name.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Column {
    /// Its name in the result.
    pub name: String,
    /// Its type in CREATE TABLE, such as `VARCHAR(20)`.
    pub declared_type: Option<String>,
    /// The table that holds it.
    pub table: Option<String>,
    /// Its name in that table.
    pub origin: Option<String>,
}

/// What is known about a statement before it runs.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Description {
    /// The columns of its rows.
    pub columns: Vec<Column>,
    /// False if it may write, or controls a transaction.
    pub read_only: bool,
}

/// # Safety
/// `function` is a `column_info` of the library, and nothing invalidates the strings of `handle` during this call.
unsafe fn columns(
    function: unsafe extern "C" fn(u64, c_int, *mut RawColumn) -> c_int,
    handle: u64,
    count: c_int,
) -> Result<Vec<Column>> {
    let size = size_of::<RawColumn>() as u64;
    let mut raw = RawColumn {
        size,
        name: null(),
        declared_type: null(),
        table: null(),
        origin: null(),
    };
    // SAFETY: the caller's promise.
    let copy =
        |text: *const c_char| (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) }.to_string_lossy().into_owned());
    let column = |index| {
        // SAFETY: the struct has the size that it states.
        check(unsafe { function(handle, index, &raw mut raw) })?;
        Ok(Column {
            name: copy(raw.name).unwrap_or_default(),
            declared_type: copy(raw.declared_type),
            table: copy(raw.table),
            origin: copy(raw.origin),
        })
    };
    (0..count).map(column).collect()
}

impl Connection {
    /// Sets whether later rows come with what [`Rows::columns`] needs (default: false).
    pub fn set_column_info(&self, enabled: bool) -> Result<()> {
        // SAFETY: the arguments are numbers.
        check(unsafe { ffi::dqlitepy_session_set_column_info(self.session, enabled.into()) })
    }
}

impl Rows<'_> {
    /// Describes the columns without a round trip. Needs [`Connection::set_column_info`] before the query.
    pub fn columns(&self) -> Result<Vec<Column>> {
        // SAFETY: the rows stay open while they are borrowed.
        unsafe {
            columns(
                ffi::dqlitepy_rows_column_info,
                self.handle,
                self.column_names().len() as c_int,
            )
        }
    }
}

impl Statement<'_> {
    /// Asks the leader to describe the statement without running it.
    pub fn describe(&mut self) -> Result<Description> {
        let (mut count, mut read_only) = (0, 0);
        // SAFETY: both places live through the call. The exclusive borrow prevents another description.
        unsafe {
            check(ffi::dqlitepy_statement_describe(
                self.handle,
                &raw mut count,
                &raw mut read_only,
            ))?;
            let columns = columns(ffi::dqlitepy_statement_column_info, self.handle, count)?;
            Ok(Description {
                columns,
                read_only: read_only != 0,
            })
        }
    }
}
