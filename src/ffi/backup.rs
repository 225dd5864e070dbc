//! Exports the functions that dump, load and restore databases.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::path::Path;
use std::sync::Arc;

use crate::db::{Restore, SharedSession};
use crate::error::{Error, Result};
use crate::ffi::guard::guard_on;
use crate::ffi::queue::submit;
use crate::ffi::{args, dqlitepy_handle, object};
use crate::memory;
use crate::queue::{Outcome, Work};

/// Reports the progress of a long operation.
///
/// The callback runs on the thread that made the call, 50 times a second at most, and at the end with `done` equal
/// to `total`. It must not throw. It may interrupt or close the operation's session. Calls that would wait for that session, such as
/// statements, return DQLITEPY_MISUSE.
///
/// @param data the pointer that was given with the callback
/// @param done how much is done, in a unit that the operation names
/// @param total how much there is; 0 while that is unknown
/// @return 0 to continue, another value to cancel the operation
pub type dqlitepy_progress_callback = Option<unsafe extern "C" fn(data: *mut c_void, done: u64, total: u64) -> c_int>;

/// Runs `call` on the session, passing it the C callback `progress` as a closure. Records any error in the session.
///
/// # Safety
/// `progress` is NULL or safe to call with `data` until this returns.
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
    call(&session, &mut report)
}

/// Writes a copy of the session's database to a file that any SQLite can open.
///
/// The copy is the database at one moment after the call began: everything that was committed until then, and nothing of an open
/// transaction. It is a single file, readable by its owner only. A file of that name is replaced only when the copy is complete,
/// on the disk, and has passed the check of dqlitepy_session_restore; a failure leaves the old file.
/// A symbolic link is followed. A FIFO, a device, a descriptor such as /dev/stdout, and a node's own file are refused.
///
/// @param session the session, whose other calls wait until the copy is done
/// @param path NUL-terminated UTF-8 path
/// @param progress reports progress in bytes; may be NULL
/// @param data passed to `progress`
/// @note Blocks without an overall timeout, but fails if no data arrives within the session's timeout. A leader that runs go-dqlite
///   can send at most 2 GiB. Such a leader also needs extra memory equal to the database's size.
/// @return DQLITEPY_OK, DQLITEPY_INVALID (path), DQLITEPY_NOTFOUND, DQLITEPY_MISUSE, DQLITEPY_NOLEADER,
///   DQLITEPY_SHUTDOWN, DQLITEPY_TIMEOUT, DQLITEPY_RETRY, DQLITEPY_INTERRUPTED (by `progress` or
///   dqlitepy_session_interrupt), DQLITEPY_SQL + SQLite's code, or DQLITEPY_INTERNAL (a full disk, for example)
///
/// # Safety
/// `path` is NULL or a NUL-terminated string, `progress` NULL or safe to call with `data` until this returns.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_dump(
    session: dqlitepy_handle,
    path: *const c_char,
    progress: dqlitepy_progress_callback,
    data: *mut c_void,
) -> c_int {
    guard_on(session, || {
        // SAFETY: the caller's promise.
        let path = Path::new(unsafe { args::text(path, "path") }?);
        // SAFETY: the caller's promise.
        unsafe { watched(session, progress, data, |session, report| session.dump(path, report)) }
    })
}

/// Flag for dqlitepy_session_restore: allows restoring into a database that already has tables, and replaces them.
pub const DQLITEPY_RESTORE_REPLACE: c_uint = 1;
/// Flag for dqlitepy_session_restore: allows emptying the database first if the file is too large to restore in one commit. Other
/// sessions then see an empty database until the restore is done. Requires DQLITEPY_RESTORE_REPLACE and `safety_copy`.
pub const DQLITEPY_RESTORE_EMPTY_FIRST: c_uint = 2;

/// Replaces the session's database with the complete content of a SQLite file.
///
/// The file is checked first and never written. It may have virtual tables, statistics, and collations or modules that this library
/// lacks. If the file has a non-empty WAL or its page size is not 4096, a temporary copy is made. The copy is placed beside the
/// file if possible, and otherwise in the system's temporary directory. The WAL is merged and the page size is converted in that
/// copy. Other sessions see the old database or the new one, even if the leader fails. After such a failure the restore continues
/// with the next leader.
///
/// A file of any size can be restored into a database without tables. A database with tables is replaced in one commit, which may
/// exceed neither the leader's memory limit nor 480 MiB. These two limits do not apply if every member stores its databases on
/// disk (DQLITEPY_STORAGE_FILE). A file that would exceed a member's memory limit is refused with DQLITEPY_SQL + 13 before
/// anything changes. If the leader runs go-dqlite, the file is restored row by row, with the
/// restrictions of dqlitepy_session_load_file. Such a restore is atomic only if the old and the new content together are no
/// larger than 480 MiB.
///
/// @param session the session, whose other calls wait until the restore is done
/// @param path NUL-terminated UTF-8 path
/// @param flags 0, or DQLITEPY_RESTORE_... joined with |
/// @param safety_copy NULL, or the NUL-terminated UTF-8 path of a file that does not exist. A database with tables is copied
///   there first, and nobody can write between the copy and the restore
/// @param progress reports bytes, first of the safety copy and then of the file (rows if the leader runs go-dqlite); may be NULL
/// @param data passed to `progress`
/// @note Blocks without an overall timeout; each step has the session's timeout. Writers wait as for any transaction. The leader
///   needs about four times the size of a commit in free memory.
/// @return the codes of dqlitepy_session_dump, and also:
///   DQLITEPY_MISUSE if a transaction is open, or this process has locked the file through another SQLite;
///   DQLITEPY_MISUSE if the database has tables and DQLITEPY_RESTORE_REPLACE is missing;
///   DQLITEPY_INVALID if the file is empty, damaged or not a database;
///   DQLITEPY_INVALID if `safety_copy` exists;
///   DQLITEPY_INVALID if a member that runs an older version would be unable to start with the file's schema;
///   DQLITEPY_SQL + 18 if the file is too large;
///   DQLITEPY_UNKNOWN if the file may have been restored, or the database was emptied but the file was not restored
///
/// # Safety
/// As for dqlitepy_session_dump; `safety_copy` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_restore(
    session: dqlitepy_handle,
    path: *const c_char,
    flags: c_uint,
    safety_copy: *const c_char,
    progress: dqlitepy_progress_callback,
    data: *mut c_void,
) -> c_int {
    guard_on(session, || {
        if flags > DQLITEPY_RESTORE_REPLACE | DQLITEPY_RESTORE_EMPTY_FIRST || flags == DQLITEPY_RESTORE_EMPTY_FIRST {
            return Err(Error::invalid(format!(
                "{flags} is no valid combination of DQLITEPY_RESTORE_ flags"
            )));
        }
        // SAFETY: the caller's promise.
        let text = |path, name| unsafe { args::text(path, name) }.map(Path::new);
        let restore = Restore {
            source: text(path, "path")?,
            replace: flags & DQLITEPY_RESTORE_REPLACE != 0,
            may_empty_first: flags & DQLITEPY_RESTORE_EMPTY_FIRST != 0,
            safety_copy: (!safety_copy.is_null())
                .then(|| text(safety_copy, "safety_copy"))
                .transpose()?,
        };
        // SAFETY: the caller's promise.
        unsafe {
            watched(session, progress, data, |session, report| {
                session.restore(&restore, report)
            })
        }
    })
}

/// Adds the content of a SQLite file to the session's database, row by row: tables with all rows, indexes, views, triggers,
/// AUTOINCREMENT counters, user_version and application_id. To bring back a backup, use dqlitepy_session_restore.
///
/// The file is checked first and never written. Foreign keys are not checked during the load, and the statistics of ANALYZE are
/// not loaded. Rows are committed in transactions of about 4 MiB, and each index in one transaction. A file with less than 4 MiB
/// of rows is loaded completely or not at all. If loading a larger file fails, the earlier transactions stay committed, and the
/// error message says how much was loaded.
///
/// @param session the session, whose other calls wait until the load is done
/// @param path NUL-terminated UTF-8 path
/// @param progress reports progress in rows; may be NULL
/// @param data passed to `progress`
/// @note Blocks without an overall timeout; each transaction has the session's timeout.
/// @return the codes of dqlitepy_session_dump, and also:
///   DQLITEPY_MISUSE if a transaction is open, or this process has locked the file through another SQLite;
///   DQLITEPY_MISUSE if an object in the file has the same name as one in the database;
///   DQLITEPY_INVALID if the file is damaged, is not a database, or has virtual tables;
///   DQLITEPY_UNKNOWN if the last transaction may have been applied. If earlier transactions stay committed, this code also
///   replaces any code that means "nothing was changed"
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
    guard_on(session, || {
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
/// Statements outside of the script's own transactions are put into transactions of about 4 MiB of SQL. After an error the
/// earlier transactions stay committed, and the message names the line and how many statements were kept. A script that ends
/// inside a transaction is an error, and that transaction is rolled back. Result rows are discarded. The script's settings and
/// temporary tables last only until the script ends. As in sqlite3, foreign keys are not checked and deletes do not cascade,
/// unless the script sets PRAGMA foreign_keys = ON outside a transaction; PRAGMA foreign_key_check lists rows without a parent
/// row.
///
/// @param session the session, whose other calls wait until the script is done
/// @param sql UTF-8
/// @param sql_size bytes of `sql`; negative: `sql` ends with a NUL
/// @param progress reports progress in bytes of the script; may be NULL
/// @param data passed to `progress`
/// @note Blocks without an overall timeout; each statement has the session's timeout.
/// @return as dqlitepy_session_load_file
///
/// # Safety
/// `sql` is NULL or as described above, `progress` NULL or safe to call with `data` until this returns.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_load_script(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    progress: dqlitepy_progress_callback,
    data: *mut c_void,
) -> c_int {
    guard_on(session, || {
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

/// Executes a long SQL script as if each statement were passed to dqlitepy_session_exec, and reports how much has run.
///
/// Unlike dqlitepy_session_load_script, it uses the session's own settings and transaction, and begins and ends no transaction.
/// Inside a transaction, consecutive INSERT, REPLACE, UPDATE and DELETE statements are sent to the leader together, which makes
/// them several times faster. Result rows are discarded. The script ends at its first error.
///
/// @param session the session, whose other calls wait until the script is done
/// @param sql UTF-8 without a NUL inside
/// @param sql_size bytes of `sql`; negative: `sql` ends with a NUL
/// @param progress reports progress in bytes of the script; may be NULL. After a failed statement it is called once more, with
///   the offset at which the last successful statement ends, or 0
/// @param data passed to `progress`
/// @note Blocks without an overall timeout; each statement has the session's timeout.
/// @return as dqlitepy_session_exec
///
/// # Safety
/// `sql` is NULL or as described above, `progress` NULL or safe to call with `data` until this returns.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_exec_script(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    progress: dqlitepy_progress_callback,
    data: *mut c_void,
) -> c_int {
    guard_on(session, || {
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

/// Queues an asynchronous dqlitepy_session_dump.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session, whose later requests wait until the copy is done
/// @param path as for dqlitepy_session_dump. A relative one depends on the working directory at the time when the request runs
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
///
/// # Safety
/// `path` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_dump(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    path: *const c_char,
) -> c_int {
    guard_on([queue, session], || {
        // SAFETY: the caller's promise.
        let path = memory::copy_text(unsafe { args::text(path, "path") }?, "a path")?;
        let session = object::<SharedSession>(session)?;
        let own = Arc::clone(&session);
        let dump = move || own.dump(Path::new(&path), &mut |_, _| true).map(|()| Outcome::Done);
        submit(queue, token, || Ok(Work::Call(Some(session), Box::new(dump))))
    })
}
