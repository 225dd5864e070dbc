//! The rows of a statement.

use std::ffi::c_int;
use std::marker::PhantomData;

use crate::connection::Connection;
use crate::error::{Error, Result, check};
use crate::ffi::{self, RawValue};
use crate::value::Value;

/// The rows of a statement, which arrive while they are read. A write that returns rows is certain only after the last one.
#[derive(Debug)]
pub struct Rows<'a> {
    handle: u64,
    columns: usize,
    ended: bool,
    connection: PhantomData<&'a Connection>,
}

impl Rows<'_> {
    pub(crate) fn new(handle: u64) -> Result<Self> {
        let mut rows = Self {
            handle,
            columns: 0,
            ended: false,
            connection: PhantomData,
        };
        let mut count: c_int = 0;
        // SAFETY: the place for the number lives through the call.
        check(unsafe { ffi::dqlitepy_rows_column_count(handle, &raw mut count) })?;
        rows.columns = count.try_into().unwrap_or(0);
        Ok(rows)
    }

    fn read(&self) -> Result<Vec<Value>> {
        let mut values = vec![RawValue::default(); self.columns];
        // SAFETY: there is a place for each column.
        check(unsafe { ffi::dqlitepy_rows_row(self.handle, values.as_mut_ptr(), values.len() as u64) })?;
        // SAFETY: the bytes stay until the next step, and are copied before.
        Ok(values.iter().map(|value| unsafe { Value::from_raw(value) }).collect())
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<Vec<Value>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }
        // SAFETY: the function takes any number.
        let row = match unsafe { ffi::dqlitepy_rows_step(self.handle) } {
            ffi::ROW => self.read(),
            ffi::DONE => {
                self.ended = true;
                return None;
            }
            code => Err(Error::last(code)),
        };
        self.ended = row.is_err();
        Some(row)
    }
}

impl Drop for Rows<'_> {
    fn drop(&mut self) {
        // SAFETY: the handle belongs to this value and is not used afterwards.
        unsafe { ffi::dqlitepy_rows_close(self.handle) };
    }
}
