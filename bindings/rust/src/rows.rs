//! Reads the rows of a statement.

use std::any::type_name;
use std::ffi::CStr;
use std::marker::PhantomData;
use std::mem;
use std::ptr::null;

use crate::call::{check, last_error, output};
use crate::convert::FromSql;
use crate::error::{Error, Result};
use crate::ffi::{self, RawValue};
use crate::value::{Value, ValueRef};

/// The rows of a statement, which arrive while they are read. A write that returns rows is certain only after the last one.
///
/// As an iterator it copies each row. [`next_row`](Self::next_row) lends it instead.
#[derive(Debug)]
pub struct Rows<'a> {
    /// 0 after it was closed.
    pub(crate) handle: u64,
    names: Vec<String>,
    ended: bool,
    connection: PhantomData<&'a ()>,
}

/// One row, which borrows its values from the [`Rows`].
#[derive(Clone, Debug)]
pub struct Row<'a> {
    names: &'a [String],
    values: Vec<ValueRef<'a>>,
}

/// The result of one step of a query from a [`Queue`](crate::Queue).
#[derive(Debug)]
pub enum Step<'a> {
    /// The next row.
    Row(Row<'a>),
    /// All rows that have arrived were read. [`Queue::more_rows`](crate::Queue::more_rows) requests the next ones.
    Pending,
    /// There are no more rows.
    Done,
}

impl Rows<'_> {
    /// Takes ownership of `handle`.
    pub(crate) fn new(handle: u64) -> Result<Self> {
        let mut rows = Self {
            handle,
            names: Vec::new(),
            ended: false,
            connection: PhantomData,
        };
        // SAFETY: `output` passes a writable place.
        for column in 0..output(|count| unsafe { ffi::dqlitepy_rows_column_count(handle, count) })? {
            let mut name = null();
            // SAFETY: the place for the pointer lives through the call.
            check(unsafe { ffi::dqlitepy_rows_column_name(handle, column, &raw mut name) })?;
            // SAFETY: on success it is a string that lives until the rows are closed.
            let name = unsafe { CStr::from_ptr(name) };
            rows.names.push(name.to_string_lossy().into_owned());
        }
        Ok(rows)
    }

    /// Returns the names of the columns.
    #[must_use]
    pub fn column_names(&self) -> &[String] {
        &self.names
    }

    /// Returns the next row, or `None` after the last one.
    pub fn next_row(&mut self) -> Result<Option<Row<'_>>> {
        match self.step()? {
            Step::Row(row) => Ok(Some(row)),
            // Only rows of a queue are ever pending.
            Step::Pending | Step::Done => Ok(None),
        }
    }

    /// Receives all remaining rows into memory, so that the connection can run other statements while they are read.
    pub fn buffer(&mut self) -> Result<()> {
        // SAFETY: the call takes only a handle.
        check(unsafe { ffi::dqlitepy_rows_buffer(self.handle) })
    }

    /// Closes the rows, also before the last one. Unlike dropping them, it reports a write that failed.
    pub fn close(mut self) -> Result<()> {
        // SAFETY: no row is borrowed any more.
        check(unsafe { ffi::dqlitepy_rows_close(mem::take(&mut self.handle)) })
    }

    pub(crate) fn step(&mut self) -> Result<Step<'_>> {
        // SAFETY: the step ends the validity of the former row, which `&mut self` shows to be no longer borrowed.
        match unsafe { ffi::dqlitepy_rows_step(self.handle) } {
            ffi::ROW => {}
            ffi::MORE => return Ok(Step::Pending),
            ffi::DONE => return Ok(Step::Done),
            code => return Err(last_error(code)),
        }
        let mut raw = vec![RawValue::default(); self.names.len()];
        // SAFETY: there is a place for each column.
        check(unsafe { ffi::dqlitepy_rows_row(self.handle, raw.as_mut_ptr(), raw.len() as u64) })?;
        Ok(Step::Row(Row {
            names: &self.names,
            // SAFETY: the bytes stay until the next step or the close, and the row borrows `self`, which both need.
            values: raw.iter().map(|value| unsafe { ValueRef::from_raw(value) }).collect(),
        }))
    }

    /// Maps the first row and closes the rest, so that success means that a write was applied.
    pub(crate) fn first<T>(mut self, map: impl FnOnce(&Row<'_>) -> Result<T>) -> Result<T> {
        let first = self.next_row()?.map(|row| map(&row));
        self.close()?;
        first.unwrap_or_else(|| Err(Error::no_rows()))
    }

    /// Maps each row. The iterator ends after an error of the statement.
    pub(crate) fn mapped<T>(mut self, mut map: impl FnMut(&Row<'_>) -> Result<T>) -> impl Iterator<Item = Result<T>> {
        std::iter::from_fn(move || self.map_next(&mut map))
    }

    fn map_next<T>(&mut self, map: impl FnOnce(&Row<'_>) -> Result<T>) -> Option<Result<T>> {
        if self.ended {
            return None;
        }
        let next = self.next_row().map(|row| row.map(|row| map(&row)));
        self.ended = !matches!(next, Ok(Some(_)));
        next.unwrap_or_else(|error| Some(Err(error)))
    }
}

impl Iterator for Rows<'_> {
    type Item = Result<Vec<Value>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.map_next(|row| Ok(row.values.iter().map(|&value| value.into()).collect()))
    }
}

impl Drop for Rows<'_> {
    fn drop(&mut self) {
        if self.handle != 0 {
            // SAFETY: no row is borrowed any more.
            unsafe { ffi::dqlitepy_rows_close(self.handle) };
        }
    }
}

impl<'a> Row<'a> {
    /// Converts the value of a column, which is given by its index from 0 or by its name.
    pub fn get<I: RowIndex, T: FromSql>(&self, column: I) -> Result<T> {
        let index = column.index_in(self.names)?;
        let value = self.get_ref(index)?;
        T::from_sql(value).ok_or_else(|| {
            let found = match value {
                ValueRef::Null => "NULL",
                ValueRef::Integer(_) => "an integer",
                ValueRef::Real(_) => "a real",
                ValueRef::Text(_) => "a text",
                ValueRef::Blob(_) => "a blob",
            };
            let (name, wanted) = (&self.names[index], type_name::<T>());
            Error::column(format!("column {name} has {found} that does not fit {wanted}"))
        })
    }

    /// Returns the value of a column without a copy.
    pub fn get_ref<I: RowIndex>(&self, column: I) -> Result<ValueRef<'a>> {
        let (index, count) = (column.index_in(self.names)?, self.values.len());
        let value = self.values.get(index).copied();
        value.ok_or_else(|| {
            Error::column(format!(
                "there is no column {index}; the row has {count}, counted from 0"
            ))
        })
    }

    /// Returns the values of all columns.
    #[must_use]
    pub fn values(&self) -> &[ValueRef<'a>] {
        &self.values
    }
}

/// Selects a column: a `usize` that counts from 0, or a name, whose case is ignored as in SQL.
pub trait RowIndex {
    /// Returns the index among columns with these names.
    fn index_in(&self, names: &[String]) -> Result<usize>;
}

impl RowIndex for usize {
    fn index_in(&self, _: &[String]) -> Result<usize> {
        Ok(*self)
    }
}

impl RowIndex for &str {
    fn index_in(&self, names: &[String]) -> Result<usize> {
        let index = names.iter().position(|name| name.eq_ignore_ascii_case(self));
        index.ok_or_else(|| Error::column(format!("there is no column {self}; the row has {}", names.join(", "))))
    }
}
