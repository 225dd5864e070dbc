//! Binds and runs prepared statements.

use std::ffi::c_int;
use std::marker::PhantomData;
use std::ptr::null_mut;

use crate::call::{c_string, check, output, text_output};
use crate::convert::{ToSql, raw_values};
use crate::error::{Error, Result};
use crate::ffi;
use crate::rows::{Row, Rows};
use crate::value::{Value, ValueRef};

/// A prepared statement. It stays usable after a change of the leader.
#[derive(Debug)]
pub struct Statement<'a> {
    pub(crate) handle: u64,
    connection: PhantomData<&'a ()>,
}

impl<'a> Statement<'a> {
    pub(crate) fn owning(handle: u64) -> Self {
        Self {
            handle,
            connection: PhantomData,
        }
    }

    /// Takes ownership of `handle`, which the library has prepared from the first `used` bytes of `sql`.
    pub(crate) fn new(handle: u64, sql: &str, used: u64) -> Result<Self> {
        if handle == 0 {
            return Err(Error::invalid("the text contains no statement"));
        }
        let statement = Self::owning(handle);
        match sql.get(used as usize..) {
            Some(rest) if is_blank(rest) => Ok(statement),
            _ => Err(Error::invalid(
                "the text contains several statements, which only works without parameters and rows",
            )),
        }
    }

    /// Runs the statement and returns the number of changed rows.
    pub fn execute(&mut self, parameters: &[Value]) -> Result<u64> {
        self.bind_all(parameters)?;
        self.raw_execute()
    }

    /// Runs an INSERT and returns the rowid of the new row, or `None` if it has inserted none.
    ///
    /// An upsert that only updates, and an INSERT into a table WITHOUT ROWID, return `None` too.
    pub fn insert(&mut self, parameters: &[Value]) -> Result<Option<i64>> {
        self.bind_all(parameters)?;
        let (mut rowid, mut has_id) = (0, 0);
        // SAFETY: the place lives through the call.
        check(unsafe { ffi::dqlitepy_statement_exec(self.handle, &raw mut rowid, std::ptr::null_mut()) })?;
        // SAFETY: the place lives through the call.
        check(unsafe { ffi::dqlitepy_statement_has_id(self.handle, &raw mut has_id) })?;
        Ok((has_id != 0).then_some(rowid))
    }

    /// Runs the statement for its rows. Another statement on the connection first receives the unread rows into memory,
    /// and fails if they exceed 64 MiB.
    pub fn query(&mut self, parameters: &[Value]) -> Result<Rows<'a>> {
        self.bind_all(parameters)?;
        self.raw_query()
    }

    /// Runs the statement and maps its first row. Without a row the error is [`NoRows`](crate::ErrorKind::NoRows).
    pub fn query_row<T>(&mut self, parameters: &[Value], map: impl FnOnce(&Row<'_>) -> Result<T>) -> Result<T> {
        self.query(parameters)?.first(map)
    }

    /// Runs the statement and maps each row while it is read.
    pub fn query_map<T, F: FnMut(&Row<'_>) -> Result<T>>(
        &mut self,
        parameters: &[Value],
        map: F,
    ) -> Result<impl Iterator<Item = Result<T>> + use<'a, T, F>> {
        Ok(self.query(parameters)?.mapped(map))
    }

    /// Binds one parameter, by its index from 1 or by its name, such as `":id"`. It stays until it is bound again.
    pub fn bind(&mut self, parameter: impl ParameterIndex, value: impl ToSql) -> Result<()> {
        let (handle, index) = (self.handle, c_index(parameter.index_in(self)?)?);
        // SAFETY: texts and blobs have the given size, and the library copies them.
        check(unsafe {
            match value.to_sql() {
                ValueRef::Null => ffi::dqlitepy_statement_bind_null(handle, index),
                ValueRef::Integer(integer) => ffi::dqlitepy_statement_bind_int64(handle, index, integer),
                ValueRef::Real(real) => ffi::dqlitepy_statement_bind_double(handle, index, real),
                ValueRef::Text(text) => {
                    ffi::dqlitepy_statement_bind_text(handle, index, text.as_ptr().cast(), text.len() as i64)
                }
                ValueRef::Blob(blob) => {
                    ffi::dqlitepy_statement_bind_blob(handle, index, blob.as_ptr().cast(), blob.len() as u64)
                }
            }
        })
    }

    /// Binds a time since 1970 as the text that go-dqlite stores: `2024-01-02 03:04:05.5+00:00`.
    pub fn bind_time(&mut self, parameter: impl ParameterIndex, seconds: i64, nanoseconds: u32) -> Result<()> {
        let index = c_index(parameter.index_in(self)?)?;
        // SAFETY: the function takes any numbers.
        check(unsafe { ffi::dqlitepy_statement_bind_time(self.handle, index, seconds, nanoseconds) })
    }

    /// Fails if names such as `$2` and `$1` first appear in another order than their numbers. SQLite ignores those numbers, so such
    /// a statement takes no sequence of values: write `?2` and `?1`, or [`bind`](Self::bind) each name.
    pub fn check_order(&self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_statement_check_order(self.handle) })
    }

    /// Binds all parameters, or none if their number, their [order](Self::check_order) or one value is refused.
    pub fn bind_all<T: ToSql>(&mut self, values: &[T]) -> Result<()> {
        self.check_order()?;
        let raw = raw_values(values);
        // SAFETY: the values and the bytes that they point to live through the call, which copies them.
        check(unsafe { ffi::dqlitepy_statement_bind_values(self.handle, raw.as_ptr(), raw.len() as u64) })
    }

    /// Sets all parameters to NULL.
    pub fn clear_bindings(&mut self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_statement_clear_bindings(self.handle) })
    }

    /// Runs the statement with the bound values, and returns the number of changed rows.
    pub fn raw_execute(&mut self) -> Result<u64> {
        // SAFETY: `output` passes a writable place, and the other one may be NULL.
        output(|changes| unsafe { ffi::dqlitepy_statement_exec(self.handle, null_mut(), changes) }).map(count)
    }

    /// Runs the statement with the bound values for its rows.
    pub fn raw_query(&mut self) -> Result<Rows<'a>> {
        // SAFETY: `output` passes a writable place. Rows may outlive their statement.
        output(|rows| unsafe { ffi::dqlitepy_statement_query(self.handle, rows) }).and_then(Rows::new)
    }

    /// Keeps the bound values as one set for [`run_batch`](Self::run_batch).
    pub fn add_batch(&mut self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_statement_add_batch(self.handle) })
    }

    /// Runs the statement for all sets that were kept, or for none of them, and returns the number of changed rows. The sets
    /// are used up in either case.
    pub fn run_batch(&mut self) -> Result<u64> {
        // SAFETY: `output` passes a writable place.
        output(|changes| unsafe { ffi::dqlitepy_statement_exec_batch(self.handle, changes) }).map(count)
    }

    /// Forgets the sets that were kept.
    pub fn clear_batch(&mut self) -> Result<()> {
        // SAFETY: the function takes any number.
        check(unsafe { ffi::dqlitepy_statement_reset(self.handle) })
    }

    /// Returns the highest index of a parameter.
    pub fn parameter_count(&self) -> Result<usize> {
        // SAFETY: `output` passes a writable place.
        output(|count| unsafe { ffi::dqlitepy_statement_parameter_count(self.handle, count) }).map(|n| n as usize)
    }

    /// Returns the index of a parameter whose name is given with its first character, such as `":id"`.
    pub fn parameter_index(&self, name: &str) -> Result<usize> {
        let name = c_string(name, "the parameter's name")?;
        // SAFETY: the string lives through the call, and `output` passes a writable place.
        output(|index| unsafe { ffi::dqlitepy_statement_parameter_index(self.handle, name.as_ptr(), index) })
            .map(|index| index as usize)
    }

    /// Returns the name of the parameter with this index from 1, or `None` if it has none.
    pub fn parameter_name(&self, index: usize) -> Result<Option<String>> {
        let index = c_index(index)?;
        // SAFETY: the function writes NULL or a string for us to free.
        let name = unsafe { text_output(|name| ffi::dqlitepy_statement_parameter_name(self.handle, index, name)) }?;
        Ok(Some(name).filter(|name| !name.is_empty()))
    }
}

impl Drop for Statement<'_> {
    fn drop(&mut self) {
        // SAFETY: the handle belongs to this value and is not used afterwards.
        unsafe { ffi::dqlitepy_statement_finalize(self.handle) };
    }
}

/// Selects a parameter: a `usize` that counts from 1, or a name with its first character.
pub trait ParameterIndex {
    /// Returns the index in this statement.
    fn index_in(&self, statement: &Statement<'_>) -> Result<usize>;
}

impl ParameterIndex for usize {
    fn index_in(&self, _: &Statement<'_>) -> Result<usize> {
        Ok(*self)
    }
}

impl ParameterIndex for &str {
    fn index_in(&self, statement: &Statement<'_>) -> Result<usize> {
        statement.parameter_index(self)
    }
}

fn c_index(index: usize) -> Result<c_int> {
    c_int::try_from(index).map_err(|_| Error::invalid(format!("there is no parameter {index}")))
}

/// Converts a number of changed rows, which is never negative.
pub(crate) fn count(changes: i64) -> u64 {
    changes.try_into().unwrap_or(0)
}

/// Whether a text has only white space, semicolons and comments.
fn is_blank(mut sql: &str) -> bool {
    loop {
        sql = sql.trim_start_matches(|c: char| c.is_ascii_whitespace() || c == ';');
        let (comment, end) = match sql.split_at_checked(2) {
            Some(("--", comment)) => (comment, "\n"),
            Some(("/*", comment)) => (comment, "*/"),
            _ => return sql.is_empty(),
        };
        sql = comment.split_once(end).map_or("", |(_, rest)| rest);
    }
}
