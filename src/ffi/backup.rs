//! Whole databases out and in.

use std::ffi::{c_char, c_int, c_void};
use std::path::Path;
use std::sync::Arc;

use crate::db::SharedSession;
use crate::error::Result;
use crate::ffi::guard::guard;
use crate::ffi::{args, dqlitepy_handle, object};

/// Reports the progress of a long operation.
///
/// The callback runs on the thread that made the call, about ten times a second at most, and at the end with `done` equal
/// to `total`. It must not throw, and must not use the session that is at work except for dqlitepy_session_interrupt.
///
/// @param data the pointer that was given with the callback
/// @param done how much is done, in a unit that the operation names
/// @param total how much there is; 0 while that is unknown
/// @return 0 to continue, another value to cancel the operation
/// @since 0.2.0
pub type dqlitepy_progress_callback = Option<unsafe extern "C" fn(data: *mut c_void, done: u64, total: u64) -> c_int>;

/// # Safety
/// `progress` is NULL or good to be called with `data` until this returns.
unsafe fn watched(
    session: dqlitepy_handle,
    progress: dqlitepy_progress_callback,
    data: *mut c_void,
    call: impl FnOnce(&SharedSession, &mut dyn FnMut(u64, u64) -> bool) -> Result<()>,
) -> Result<()> {
    let session: Arc<SharedSession> = object(session)?;
    let mut report = |done, total| match progress {
        // SAFETY: the caller's promise.
        Some(progress) => unsafe { progress(data, done, total) == 0 },
        None => true,
    };
    call(&session, &mut report).inspect_err(|error| session.note(error))
}

/// Writes a copy of the session's database to a file that any SQLite can open.
///
/// The copy is the database at one moment after the call began: everything that was committed until then, and nothing of
/// an open transaction. It is a single file, readable by its owner only, and limited to 2 GiB. A file of that name is
/// replaced only when the copy is complete, checked and on the disk; a failure leaves the old one.
///
/// @param session the session, whose other calls wait until the copy is done
/// @param path NUL-terminated UTF-8 path
/// @param progress counts bytes; may be NULL
/// @param data passed to `progress`
/// @note Blocks without a limit on the whole, but fails when nothing arrives for the session's timeout. The leader needs
///   as much memory as the database has.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (path), DQLITEPY_NOTFOUND, DQLITEPY_MISUSE, DQLITEPY_NOLEADER,
///   DQLITEPY_SHUTDOWN, DQLITEPY_TIMEOUT, DQLITEPY_RETRY, DQLITEPY_INTERRUPTED (by `progress` or
///   dqlitepy_session_interrupt), DQLITEPY_SQL + SQLite's code, or DQLITEPY_INTERNAL (a full disk, for example)
/// @since 0.2.0
///
/// # Safety
/// `path` is NULL or a NUL-terminated string, `progress` NULL or good to be called with `data` until this returns.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_dump(
    session: dqlitepy_handle,
    path: *const c_char,
    progress: dqlitepy_progress_callback,
    data: *mut c_void,
) -> c_int {
    guard(|| {
        // SAFETY: the caller's promise.
        let path = Path::new(unsafe { args::text(path, "path") }?);
        // SAFETY: the caller's promise.
        unsafe { watched(session, progress, data, |session, report| session.dump(path, report)) }
    })
}

/// Loads a SQLite file into the session's database: tables with all rows, indexes, views, triggers, AUTOINCREMENT
/// counters, user_version and application_id.
///
/// The file is checked first and never written. Foreign keys are not checked during the load, and the statistics of
/// ANALYZE are not loaded. Rows are committed in transactions of about 4 MiB, and each index in one transaction. A file
/// with less than 4 MiB of rows is loaded completely or not at all. Of a larger one, the transactions before a failure
/// stay, and the message says how much that is.
///
/// @param session the session, whose other calls wait until the load is done
/// @param path NUL-terminated UTF-8 path
/// @param progress counts rows; may be NULL
/// @param data passed to `progress`
/// @note Blocks without a limit on the whole; each transaction has the session's timeout.
/// @return as dqlitepy_session_dump; DQLITEPY_MISUSE also if a transaction is open, the database already has an object of
///   the same name, or this process has locked the file through another SQLite; DQLITEPY_INVALID also if the file is
///   damaged, is no database, or has virtual tables; DQLITEPY_UNKNOWN if the last transaction may have been applied, or
///   if transactions stay where another code would say that nothing was changed
/// @since 0.2.0
///
/// # Safety
/// As for dqlitepy_session_dump.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_load_file(
    session: dqlitepy_handle,
    path: *const c_char,
    progress: dqlitepy_progress_callback,
    data: *mut c_void,
) -> c_int {
    guard(|| {
        // SAFETY: the caller's promise.
        let path = Path::new(unsafe { args::text(path, "path") }?);
        // SAFETY: the caller's promise.
        unsafe {
            watched(session, progress, data, |session, report| {
                session.load_file(path, report)
            })
        }
    })
}

/// Runs a SQL script, such as the output of sqlite3's .dump.
///
/// Statements outside of the script's own transactions are put into transactions of about 4 MiB of SQL. After an error
/// the transactions before it stay, and the message names the line and how many statements were kept. A script that ends
/// inside a transaction is an error, and that transaction is rolled back. Rows are dropped. Settings and temporary tables
/// of the script end with it. As in sqlite3, foreign keys are not checked and delete no rows, unless the script sets
/// PRAGMA foreign_keys = ON outside a transaction; PRAGMA foreign_key_check lists rows without a parent row.
///
/// @param session the session, whose other calls wait until the script is done
/// @param sql UTF-8
/// @param sql_size bytes of `sql`; negative: `sql` ends with a NUL
/// @param progress counts bytes of the script; may be NULL
/// @param data passed to `progress`
/// @note Blocks without a limit on the whole; each statement has the session's timeout.
/// @return as dqlitepy_session_load_file
/// @since 0.2.0
///
/// # Safety
/// `sql` is NULL or as said, `progress` NULL or good to be called with `data` until this returns.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_load_script(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    progress: dqlitepy_progress_callback,
    data: *mut c_void,
) -> c_int {
    guard(|| {
        // SAFETY: the caller's promise.
        let sql = unsafe { args::text_of(sql, sql_size, "sql") }?;
        // SAFETY: the caller's promise.
        unsafe {
            watched(session, progress, data, |session, report| {
                session.load_script(sql, report)
            })
        }
    })
}

/// Executes a long SQL script as if each statement were passed to dqlitepy_session_exec, and reports how far it came.
///
/// Unlike dqlitepy_session_load_script, it uses the session's own settings and transaction, and begins and ends no
/// transaction. Inside a transaction, consecutive INSERT, REPLACE, UPDATE and DELETE statements share requests, which makes
/// them several times faster. Rows are dropped. The script ends at its first error.
///
/// @param session the session, whose other calls wait until the script is done
/// @param sql UTF-8 without a NUL inside
/// @param sql_size bytes of `sql`; negative: `sql` ends with a NUL
/// @param progress counts bytes of the script; may be NULL. After a failed statement it is called once more, with the
///   offset at which the last successful statement ends, or 0
/// @param data passed to `progress`
/// @note Blocks without a limit on the whole; each statement has the session's timeout.
/// @return as dqlitepy_session_exec
/// @since 0.2.0
///
/// # Safety
/// `sql` is NULL or as said, `progress` NULL or good to be called with `data` until this returns.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_exec_script(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    progress: dqlitepy_progress_callback,
    data: *mut c_void,
) -> c_int {
    guard(|| {
        // SAFETY: the caller's promise.
        let sql = unsafe { args::text_of(sql, sql_size, "sql") }?;
        // SAFETY: the caller's promise.
        unsafe {
            watched(session, progress, data, |session, report| {
                session.exec_script(sql, report)
            })
        }
    })
}
