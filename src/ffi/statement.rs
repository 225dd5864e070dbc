//! Exports the functions that operate on prepared statements.

use std::ffi::{c_char, c_double, c_int, c_uint, c_void};

use crate::db::{PreparedStatement, Value};
use crate::error::Result;
use crate::ffi::guard::{guard_always_on, guard_on, guard_release, with};
use crate::ffi::session::transaction_mode;
use crate::ffi::{alloc, args, dqlitepy_handle, dqlitepy_value, object, ret, rows_handle};
use crate::handle;

/// Runs `call` on the statement behind `handle`, and stores any error as the last error of its session.
pub(super) fn statement<T>(handle: dqlitepy_handle, call: impl FnOnce(&PreparedStatement) -> Result<T>) -> Result<T> {
    let statement = object::<PreparedStatement>(handle)?;
    // The guard cannot find the session if another thread has finalized the statement meanwhile.
    call(&statement).inspect_err(|error| statement.session().note(error))
}

fn bind(handle: dqlitepy_handle, index: c_int, value: Value<'_>) -> Result<()> {
    statement(handle, |statement| statement.bind(index.into(), value))
}

/// Returns the number of parameters: the highest index that can be bound.
///
/// @param statement the statement
/// @param count_out receives the number
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
///
/// # Safety
/// `count_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_parameter_count(
    statement: dqlitepy_handle,
    count_out: *mut c_int,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        statement,
        with(unsafe { args::out(count_out, "count_out") }, |out| {
            let count = self::statement(statement, |statement| Ok(statement.parameter_count()))?;
            *out = c_int::try_from(count).unwrap_or(c_int::MAX);
            Ok(())
        }),
    )
}

/// Returns the index of a named parameter.
///
/// @param statement the statement
/// @param name NUL-terminated UTF-8 name including its prefix, such as ":id", "@id" or "$id"
/// @param index_out receives the index; 0 on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND (statement or name) or DQLITEPY_INVALID
///
/// # Safety
/// `name` is NULL or a NUL-terminated string, `index_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_parameter_index(
    statement: dqlitepy_handle,
    name: *const c_char,
    index_out: *mut c_int,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        statement,
        with(unsafe { args::out(index_out, "index_out") }, |out| {
            // SAFETY: the caller's promise.
            let name = unsafe { args::text(name, "name") }?;
            let index = self::statement(statement, |statement| statement.parameter_index(name))?;
            *out = c_int::try_from(index).unwrap_or(c_int::MAX);
            Ok(())
        }),
    )
}

/// Returns the name of a parameter, including its prefix (":", "@" or "$").
///
/// @param statement the statement
/// @param index counts from 1
/// @param name_out receives a string, which the caller frees with dqlitepy_free; NULL for a plain "?" or a numbered
///   parameter
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID (no such index)
///
/// # Safety
/// `name_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_parameter_name(
    statement: dqlitepy_handle,
    index: c_int,
    name_out: *mut *mut c_char,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        statement,
        with(unsafe { args::out_text(name_out, "name_out") }, |out| {
            self::statement(statement, |statement| {
                if let Some(name) = statement.parameter_name(index.into())? {
                    *out = alloc::handed_over(name.as_bytes().to_vec())?;
                }
                Ok(())
            })
        }),
    )
}

/// Checks that a statement suits a sequence of values, whose first value is meant for the lowest number.
///
/// SQLite takes `$2`, `:2` and `@2` for names, and gives them their indexes in the order of their first appearance. So in
/// `SET a = $2 WHERE id = $1`, index 1 is `$2`. A driver calls this function before it binds its caller's sequence by index.
/// Requests, and the functions that take SQL together with values, make this check themselves.
///
/// @param statement the statement
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID (such names first appear in another order than their numbers)
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_check_order(statement: dqlitepy_handle) -> c_int {
    guard_on(statement, || {
        self::statement(statement, |statement| statement.check_order())
    })
}

/// Binds NULL to a parameter. A parameter that was never bound is NULL, too.
///
/// Bound values stay until they are bound again or cleared.
///
/// @param statement the statement
/// @param index counts from 1
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND, DQLITEPY_INVALID (no such index) or DQLITEPY_MISUSE (another thread uses the
///   statement)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_bind_null(statement: dqlitepy_handle, index: c_int) -> c_int {
    guard_on(statement, || bind(statement, index, Value::Null))
}

/// Binds an integer.
///
/// @param statement the statement
/// @param index counts from 1
/// @param value the integer
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_bind_int64(statement: dqlitepy_handle, index: c_int, value: i64) -> c_int {
    guard_on(statement, || bind(statement, index, Value::Integer(value)))
}

/// Binds a double. Infinities are kept; NaN becomes NULL, as always in SQLite.
///
/// @param statement the statement
/// @param index counts from 1
/// @param value the double
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_bind_double(statement: dqlitepy_handle, index: c_int, value: c_double) -> c_int {
    guard_on(statement, || bind(statement, index, Value::Real(value)))
}

/// Binds a boolean, which SQLite stores as the integer 0 or 1.
///
/// @param statement the statement
/// @param index counts from 1
/// @param value 0 for false, any other value for true
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_bind_bool(statement: dqlitepy_handle, index: c_int, value: c_int) -> c_int {
    guard_on(statement, || {
        bind(statement, index, Value::Boolean(u64::from(value != 0)))
    })
}

/// Binds a text.
///
/// @param statement the statement
/// @param index counts from 1
/// @param text UTF-8, which is copied. A NUL inside is refused: bind a blob and write CAST(? AS TEXT)
/// @param size bytes of `text`; negative: `text` ends with a NUL
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null; DQLITEPY_SQL + 18 for more than 1000000000 bytes
///
/// # Safety
/// `text` is as described above, or NULL with a size of 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_bind_text(
    statement: dqlitepy_handle,
    index: c_int,
    text: *const c_char,
    size: i64,
) -> c_int {
    guard_on(statement, || {
        let text = match u64::try_from(size) {
            // SAFETY: the caller's promise.
            Ok(size) => unsafe { args::parameter(text.cast(), size, index) }?,
            // SAFETY: the caller's promise.
            Err(_) => unsafe { args::text(text, "text") }?.as_bytes(),
        };
        bind(statement, index, Value::Text(text))
    })
}

/// Binds a blob.
///
/// @param statement the statement
/// @param index counts from 1
/// @param data `size` bytes, which are copied; may be NULL for an empty blob
/// @param size the number of bytes
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null; DQLITEPY_SQL + 18 for more than 1000000000 bytes
///
/// # Safety
/// `data` points to `size` readable bytes, or is NULL with a size of 0.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_bind_blob(
    statement: dqlitepy_handle,
    index: c_int,
    data: *const c_void,
    size: u64,
) -> c_int {
    guard_on(statement, || {
        // SAFETY: the caller's promise.
        let data = unsafe { args::parameter(data, size, index) }?;
        bind(statement, index, Value::Blob(data))
    })
}

/// Binds a point in time as the text that go-dqlite stores: "2024-01-02 03:04:05.5+00:00". To store a number, bind an
/// integer.
///
/// @param statement the statement
/// @param index counts from 1
/// @param seconds seconds since 1970, negative for earlier times. The year must be between 0 and 9999
/// @param nanoseconds nanoseconds to add to `seconds`
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null; DQLITEPY_INVALID also for a year outside that range
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_bind_time(
    statement: dqlitepy_handle,
    index: c_int,
    seconds: i64,
    nanoseconds: c_uint,
) -> c_int {
    guard_on(statement, || {
        self::statement(statement, |statement| {
            statement.bind_time(index.into(), seconds, nanoseconds)
        })
    })
}

/// Binds all parameters by their indexes in one call. If any value is invalid, no parameter is changed.
///
/// @param statement the statement
/// @param values `count` values, whose bytes are copied. A DQLITEPY_UNIXTIME value is bound as with dqlitepy_statement_bind_time.
///   A DQLITEPY_ISO8601 value is bound as text
/// @param count the number of parameters of the statement
/// @note Does not block.
/// @return as the functions that bind one value; DQLITEPY_INVALID also if `count` is not the number of parameters
///
/// # Safety
/// `values` points to `count` values, each with `size` readable bytes at `data` if its type has bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_bind_values(
    statement: dqlitepy_handle,
    values: *const dqlitepy_value,
    count: u64,
) -> c_int {
    guard_on(statement, || {
        // SAFETY: the caller's promise.
        let values = unsafe { args::list(values, count, "values") }?;
        // SAFETY: the caller's promise; an index that is no int is refused for the count.
        let read = |(at, value)| unsafe { args::value(value, c_int::try_from(at).unwrap_or(-2) + 1) };
        self::statement(statement, |statement| {
            statement.bind_all(values.iter().enumerate().map(read))
        })
    })
}

/// Sets all parameters to NULL.
///
/// @param statement the statement
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_clear_bindings(statement: dqlitepy_handle) -> c_int {
    guard_always_on(statement, || {
        self::statement(statement, PreparedStatement::clear_bindings)
    })
}

/// Discards the parameter sets added with dqlitepy_statement_add_batch. The currently bound values stay bound. A statement needs
/// no reset between two executions.
///
/// @param statement the statement
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_reset(statement: dqlitepy_handle) -> c_int {
    guard_always_on(statement, || self::statement(statement, PreparedStatement::reset))
}

/// Releases a statement. Rows that it returned can still be read.
///
/// @param statement the statement, whose handle is invalid afterwards
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_finalize(statement: dqlitepy_handle) -> c_int {
    guard_release(statement, || handle::remove::<PreparedStatement>(statement).map(drop))
}

/// Makes each later execution of the statement begin a transaction first, unless one is open. The caller ends that transaction.
///
/// The effect is that of dqlitepy_session_begin before the execution: if BEGIN fails the statement does not run, and if the
/// statement fails the transaction stays open. With a leader on another host, a change of rows saves a round trip. This suits
/// drivers that begin transactions implicitly. The setting also applies to batches and to the requests of a queue.
///
/// @param statement the statement
/// @param mode DQLITEPY_DEFERRED, DQLITEPY_IMMEDIATE, DQLITEPY_EXCLUSIVE, or DQLITEPY_AUTOCOMMIT (default)
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_set_begin(statement: dqlitepy_handle, mode: c_int) -> c_int {
    guard_always_on(statement, || {
        self::statement(statement, |statement| match mode {
            ret::DQLITEPY_AUTOCOMMIT => statement.set_begin(None),
            _ => statement.set_begin(Some(transaction_mode(mode)?)),
        })
    })
}

/// Executes the statement with its bound values. Result rows are discarded.
///
/// @param statement the statement
/// @param last_insert_id_out receives the rowid of the last row that the statement has inserted; may be NULL. It is 0 if there is
///   none, as after an upsert that only updates, and for a table WITHOUT ROWID. A leader of go-dqlite reports an earlier row there
/// @param rows_affected_out receives the number of changed rows, 0 on failure; may be NULL
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec. Also DQLITEPY_MISUSE if the statement's session is closed, or if another thread is using the
///   statement
///
/// # Safety
/// The pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_exec(
    statement: dqlitepy_handle,
    last_insert_id_out: *mut i64,
    rows_affected_out: *mut i64,
) -> c_int {
    guard_on(
        statement,
        with(
            // SAFETY: the caller's promise.
            Ok(unsafe { args::Numbers::new(last_insert_id_out, rows_affected_out) }),
            |out| self::statement(statement, PreparedStatement::exec).map(|changes| out.set(changes)),
        ),
    )
}

/// Tells whether the statement's last dqlitepy_statement_exec has reported a rowid. Only the value 0 needs this question, because a
/// row can have that rowid.
///
/// @param statement the statement
/// @param has_id_out receives 1 if that call has inserted a row that has a rowid, and otherwise 0
/// @note Does not block.
/// @return as dqlitepy_statement_bind_null
/// @since 0.11.0
///
/// # Safety
/// `has_id_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_has_id(statement: dqlitepy_handle, has_id_out: *mut c_int) -> c_int {
    guard_always_on(statement, || {
        // SAFETY: the caller's promise.
        let out = unsafe { args::out(has_id_out, "has_id_out") }?;
        *out = self::statement(statement, PreparedStatement::has_id)?.into();
        Ok(())
    })
}

/// Executes the statement with its bound values and returns its rows, which behave as those of dqlitepy_session_query.
///
/// @param statement the statement
/// @param rows_out receives the rows, which the caller closes with dqlitepy_rows_close; 0 on failure
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_statement_exec
///
/// # Safety
/// `rows_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_query(statement: dqlitepy_handle, rows_out: *mut dqlitepy_handle) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        statement,
        with(unsafe { args::out(rows_out, "rows_out") }, |out| {
            *out = rows_handle(self::statement(statement, PreparedStatement::query)?)?;
            Ok(())
        }),
    )
}

/// Adds the currently bound values as one parameter set for dqlitepy_statement_exec_batch. The values stay bound.
///
/// Beyond 8 MiB, the sets wait in a nameless file in SQLITE_TMPDIR or TMPDIR, or in memory if no file can be written.
///
/// @param statement the statement
/// @note Does not wait for the cluster.
/// @return as dqlitepy_statement_bind_null
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_statement_add_batch(statement: dqlitepy_handle) -> c_int {
    guard_on(statement, || self::statement(statement, PreparedStatement::add_batch))
}

/// Executes the statement once for each set of parameters that dqlitepy_statement_add_batch has added. The batch is atomic. The
/// sets are consumed even if the batch fails.
///
/// If a transaction is open, the batch runs inside a savepoint. Otherwise it runs in a transaction of its own. An empty batch
/// does nothing.
///
/// @param statement a statement that writes
/// @param rows_affected_out receives the number of changed rows of all sets, 0 on failure; may be NULL
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_statement_exec; DQLITEPY_MISUSE also for a statement that only reads
///
/// # Safety
/// `rows_affected_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_exec_batch(
    statement: dqlitepy_handle,
    rows_affected_out: *mut i64,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        statement,
        with(Ok(unsafe { args::optional_out(rows_affected_out) }), |out| {
            let rows = self::statement(statement, PreparedStatement::exec_batch)?;
            args::set(out, rows);
            Ok(())
        }),
    )
}
