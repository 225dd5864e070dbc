//! Exports the functions that open SQL sessions and run statements and transactions on them.

use std::ffi::{c_char, c_int, c_uint};
use std::sync::Arc;
use std::time::Duration;

use crate::client::{Connector, WakeSlot};
use crate::db::{ForeignKeyMode, Mode, SharedSession};
use crate::error::{Error, Result};
use crate::ffi::guard::{guard, guard_always_on, guard_code, guard_on, guard_release, guard_value, last_of, with};
use crate::ffi::{alloc, args, dqlitepy_handle, object, ret, rows_handle};
use crate::handle;
use crate::limits::{self, Timeout};
use crate::node::Node;
use crate::tls;

/// Opens a session on a running node. A session is a connection to the leader with one database open. The database is created if
/// it does not exist.
///
/// Each session has its own transaction, temporary tables and settings. A process may have any number of sessions. If several
/// threads use one session, their calls run one at a time. When the node is stopped or its handle is destroyed, its sessions end.
/// Running calls then end as described for dqlitepy_node_stop, and later calls return DQLITEPY_SHUTDOWN.
///
/// @param node a running node
/// @param db_name NUL-terminated UTF-8 name of 1 to 200 bytes. It must not contain '/', ':', '?' or a control character, and must
///   not end with -wal or -journal
/// @param session_out receives the session, which the caller closes with dqlitepy_session_close; 0 on failure
/// @note Blocks until the leader has answered, for the node's timeout at most. The session uses the same timeout.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE (the node does not run), DQLITEPY_NOLEADER,
///   DQLITEPY_SHUTDOWN, DQLITEPY_STOPPED, DQLITEPY_TIMEOUT, DQLITEPY_RETRY or DQLITEPY_INTERNAL
///
/// # Safety
/// `db_name` is NULL or a NUL-terminated string, `session_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_open(
    node: dqlitepy_handle,
    db_name: *const c_char,
    session_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        node,
        with(unsafe { args::out(session_out, "session_out") }, |out| {
            // SAFETY: the caller's promise.
            let name = unsafe { args::text(db_name, "db_name") }?;
            *out = handle::insert(object::<Node>(node)?.open_session(name, Arc::default())?)?;
            Ok(())
        }),
    )
}

/// Opens a session on a remote cluster, which needs no node in this process. The session finds the leader through any of the
/// addresses, and finds it again after a change of leader.
///
/// @param addresses_csv NUL-terminated UTF-8 list of members such as "10.0.0.1:9001,10.0.0.2:9001"
/// @param db_name as for dqlitepy_session_open
/// @param session_out receives the session, which the caller closes with dqlitepy_session_close; 0 on failure
/// @note Blocks until the leader has answered, 30 s at most (dqlitepy_set_default_timeout).
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOLEADER, DQLITEPY_TIMEOUT, DQLITEPY_RETRY or DQLITEPY_INTERNAL
///
/// # Safety
/// The strings are NULL or NUL-terminated, `session_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_open_addresses(
    addresses_csv: *const c_char,
    db_name: *const c_char,
    session_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out(session_out, "session_out") }, |out| {
        // SAFETY: the caller's promise.
        let (csv, name) = unsafe {
            (
                args::text(addresses_csv, "addresses_csv")?,
                args::text(db_name, "db_name")?,
            )
        };
        let connector = Arc::new(Connector::of_list(csv)?.secured(tls::of_process()?));
        let wake = Arc::new(WakeSlot::default());
        *out = handle::insert(SharedSession::open(
            name,
            connector,
            wake,
            Timeout::new(&limits::NODE_CALL),
        )?)?;
        Ok(())
    }))
}

/// Closes a session. An open transaction is rolled back.
///
/// Calls of other threads end with DQLITEPY_SHUTDOWN, or DQLITEPY_UNKNOWN if they may have changed something. The
/// caller still has to finalize the session's statements and close its rows. Rows that have arrived can still be read,
/// but every call that needs a node fails.
///
/// @param session the session
/// @note Blocks until the interrupted calls have returned, except in a callback of such a call.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID (not a session)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_close(session: dqlitepy_handle) -> c_int {
    guard_release(session, || {
        handle::remove::<SharedSession>(session)?.close();
        Ok(())
    })
}

/// Executes any number of SQL statements. Result rows are discarded.
///
/// Outside a transaction, these rules apply:
///
/// - Each statement is committed on its own. After an error, the earlier statements stay applied.
/// - If another session has locked the database, the statement is retried (see dqlitepy_session_set_busy_timeout).
/// - If the leader changes during a statement, the call waits for the next leader and applies the statement exactly once.
///
/// @param session the session
/// @param sql UTF-8 without a NUL inside
/// @param sql_size the length of `sql` in bytes; negative: `sql` ends with a NUL
/// @param last_insert_id_out receives the rowid of the last INSERT or REPLACE; 0 if there was no such statement or on failure;
///   may be NULL.
///   It is also 0 after an upsert that only updates, and for a table WITHOUT ROWID
/// @param rows_affected_out receives the number of rows changed by the last INSERT, REPLACE, UPDATE or DELETE; 0 if there was no
///   such statement or on failure; may be NULL
/// @note Blocks until a majority has the change, for the session's timeout at most (dqlitepy_session_set_timeout).
/// @return DQLITEPY_OK, DQLITEPY_SQL + SQLite's primary code, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_MISUSE (too
///   many rows of this session are unread), DQLITEPY_NOLEADER, DQLITEPY_SHUTDOWN, DQLITEPY_TIMEOUT, DQLITEPY_UNKNOWN,
///   DQLITEPY_RETRY, DQLITEPY_TRANSACTION_LOST, DQLITEPY_SETTINGS_LOST, DQLITEPY_INTERRUPTED or DQLITEPY_INTERNAL
///
/// # Safety
/// `sql` is NULL or as described above, the other pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_exec(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    last_insert_id_out: *mut i64,
    rows_affected_out: *mut i64,
) -> c_int {
    guard_on(
        session,
        with(
            // SAFETY: the caller's promise.
            Ok(unsafe { args::Numbers::new(last_insert_id_out, rows_affected_out) }),
            |out| {
                // SAFETY: the caller's promise.
                let sql = unsafe { args::text_of(sql, sql_size, "sql") }?;
                object::<SharedSession>(session)?
                    .exec(sql)
                    .map(|changes| out.set(changes))
            },
        ),
    )
}

/// Executes one SQL statement and returns its rows.
///
/// The first rows have arrived when the function returns. A write is final once its rows have been read up to DQLITEPY_DONE or
/// closed without an error. Another statement on the session first receives the remaining rows into memory. It does
/// not run if they end with an error, which it returns, or exceed 64 MiB, which gives DQLITEPY_MISUSE. Calls that run no statement
/// return DQLITEPY_MISUSE while more rows are to come. A ROLLBACK runs even after an error among the rows. If they are too many or
/// too late, it closes the connection: they end with SQLITE_ABORT_ROLLBACK, and ROLLBACK TO loses the whole transaction.
///
/// @param session the session
/// @param sql as for dqlitepy_session_exec. Several statements are an error. A text without a statement gives no rows and no
///   columns
/// @param sql_size as for dqlitepy_session_exec
/// @param rows_out receives the rows, which the caller closes with dqlitepy_rows_close; 0 on failure
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec
///
/// # Safety
/// `sql` is NULL or as described above, `rows_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_query(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    rows_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(rows_out, "rows_out") }, |out| {
            // SAFETY: the caller's promise.
            let sql = unsafe { args::text_of(sql, sql_size, "sql") }?;
            *out = rows_handle(object::<SharedSession>(session)?.query(sql)?)?;
            Ok(())
        }),
    )
}

/// Prepares the first statement in `sql`.
///
/// The statement stays usable after a change of the leader: it is prepared again when it is needed. A session caches its recent
/// statements, so preparing the same text again needs no round trip.
///
/// @param session the session
/// @param sql as for dqlitepy_session_exec
/// @param sql_size as for dqlitepy_session_exec
/// @param statement_out receives the statement, which the caller releases with dqlitepy_statement_finalize; 0 on
///   failure, and for a text of blanks and comments
/// @param tail_out receives how many bytes belong to this statement, so that the next one can be prepared; may be NULL
/// @note Blocks until the leader has answered, for the session's timeout at most.
/// @return as dqlitepy_session_exec, never DQLITEPY_UNKNOWN
///
/// # Safety
/// `sql` is NULL or as described above, the other pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_prepare(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    statement_out: *mut dqlitepy_handle,
    tail_out: *mut u64,
) -> c_int {
    guard_on(
        session,
        with(
            // SAFETY: the caller's promise.
            unsafe {
                let tail_out = args::optional_out(tail_out);
                args::out(statement_out, "statement_out").map(|out| (out, tail_out))
            },
            |(out, tail_out)| {
                // SAFETY: the caller's promise.
                let sql = unsafe { args::text_of(sql, sql_size, "sql") }?;
                let (statement, tail) = object::<SharedSession>(session)?.prepare(sql)?;
                *out = statement.map_or(Ok(0), handle::insert)?;
                args::set(tail_out, tail as u64);
                Ok(())
            },
        ),
    )
}

/// Begins a transaction.
///
/// With DQLITEPY_IMMEDIATE or DQLITEPY_EXCLUSIVE, the call waits for another session's write transaction to end (see
/// dqlitepy_session_set_busy_timeout). In a deferred transaction, a write fails if another session has written since the
/// transaction's first read. The code is DQLITEPY_SQL + 5 (extended code 517). Begin the transaction again in that case.
///
/// dqlitepy_session_set_read_mode can let the node of this process answer reads. A DQLITEPY_READ_ONLY transaction then reads one
/// state of that node's own copy, without the leader. The node may end the transaction at its memory limit,
/// because it keeps the pages that others replace while the transaction is open. Writes in the transaction
/// fail with DQLITEPY_SQL + 8. The SQL equivalent of DQLITEPY_READ_ONLY is BEGIN READ ONLY.
///
/// @param session the session
/// @param mode DQLITEPY_DEFERRED, DQLITEPY_IMMEDIATE, DQLITEPY_EXCLUSIVE or DQLITEPY_READ_ONLY
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_begin(session: dqlitepy_handle, mode: c_int) -> c_int {
    guard_on(session, || {
        let mode = transaction_mode(mode)?;
        object::<SharedSession>(session)?.begin(mode)
    })
}

pub(super) fn transaction_mode(mode: c_int) -> Result<Mode> {
    match mode {
        ret::DQLITEPY_DEFERRED => Ok(Mode::Deferred),
        ret::DQLITEPY_IMMEDIATE => Ok(Mode::Immediate),
        ret::DQLITEPY_EXCLUSIVE => Ok(Mode::Exclusive),
        ret::DQLITEPY_READ_ONLY => Ok(Mode::ReadOnly),
        unknown => Err(Error::invalid(format!(
            "mode {unknown} is none of the kinds of transaction"
        ))),
    }
}

/// Commits the transaction.
///
/// @param session the session
/// @note Blocks as dqlitepy_session_exec.
/// @return DQLITEPY_OK: a majority has applied the transaction. DQLITEPY_UNKNOWN: the outcome is unknown. Call
///   dqlitepy_session_rollback, and check whether the transaction was applied before you repeat it. Any other code: the
///   transaction was not applied. After DQLITEPY_TRANSACTION_LOST, call dqlitepy_session_rollback. After DQLITEPY_SQL + 5
///   (SQLITE_BUSY), commit again or roll back
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_commit(session: dqlitepy_handle) -> c_int {
    guard_on(session, || object::<SharedSession>(session)?.commit())
}

/// Rolls back the transaction. It also succeeds if the transaction was lost with its connection, before or during this call.
///
/// @param session the session
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec; DQLITEPY_SQL + 1 without a transaction. DQLITEPY_TRANSACTION_LOST: it is rolled back, but may
///   have read a commit that is lost (docs/concepts/commits.md)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_rollback(session: dqlitepy_handle) -> c_int {
    guard_always_on(session, || object::<SharedSession>(session)?.rollback())
}

/// Sets a savepoint. Outside a transaction it begins one, which ends when the savepoint is released.
///
/// @param session the session
/// @param name NUL-terminated UTF-8 of any content; it needs no quotes
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec
///
/// # Safety
/// `name` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_savepoint(session: dqlitepy_handle, name: *const c_char) -> c_int {
    guard_on(session, || {
        // SAFETY: the caller's promise.
        let name = unsafe { args::text(name, "name") }?;
        object::<SharedSession>(session)?.savepoint(name)
    })
}

/// Releases a savepoint and all later savepoints, and keeps their changes. If the savepoint began the transaction, releasing it
/// commits the transaction.
///
/// @param session the session
/// @param name as for dqlitepy_session_savepoint
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec, or as dqlitepy_session_commit if it commits
///
/// # Safety
/// `name` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_release(session: dqlitepy_handle, name: *const c_char) -> c_int {
    guard_on(session, || {
        // SAFETY: the caller's promise.
        let name = unsafe { args::text(name, "name") }?;
        object::<SharedSession>(session)?.release(name)
    })
}

/// Rolls back the changes made since a savepoint. The savepoint itself stays set.
///
/// @param session the session
/// @param name as for dqlitepy_session_savepoint
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec
///
/// # Safety
/// `name` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_rollback_to(session: dqlitepy_handle, name: *const c_char) -> c_int {
    guard_on(session, || {
        // SAFETY: the caller's promise.
        let name = unsafe { args::text(name, "name") }?;
        object::<SharedSession>(session)?.rollback_to(name)
    })
}

/// Tells whether the session is inside a transaction. A transaction that was lost (DQLITEPY_TRANSACTION_LOST) still counts until
/// the caller rolls it back.
///
/// @param session the session
/// @param inside_out receives 1 or 0
/// @note Does not block, even during a call of another thread.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
///
/// # Safety
/// `inside_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_in_transaction(session: dqlitepy_handle, inside_out: *mut c_int) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        session,
        with(unsafe { args::out(inside_out, "inside_out") }, |out| {
            *out = object::<SharedSession>(session)?.in_transaction()?.into();
            Ok(())
        }),
    )
}

/// Interrupts another thread's running call on the session. It also interrupts the reading of rows.
///
/// The interrupted call returns DQLITEPY_INTERRUPTED if nothing was changed, and DQLITEPY_UNKNOWN if something may have been
/// changed. Inside a transaction it returns DQLITEPY_TRANSACTION_LOST, because the interruption closes the connection. The next
/// call opens a new connection. A statement that runs on a node of this process stops at once.
///
/// @param session the session
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_interrupt(session: dqlitepy_handle) -> c_int {
    guard_always_on(session, || object::<SharedSession>(session)?.interrupt())
}

/// Sets the timeout of later calls on the session. While reading rows, the timeout applies to each call separately.
///
/// @param session the session
/// @param msecs milliseconds; 0: the value of dqlitepy_set_default_timeout (default: 30000)
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_timeout(session: dqlitepy_handle, msecs: c_uint) -> c_int {
    guard_always_on(session, || object::<SharedSession>(session)?.set_timeout(msecs))
}

/// Sets how long the session keeps retrying while another session holds the database lock. The session retries BEGIN, and
/// statements outside a transaction.
///
/// In each attempt, the leader also waits for the lock before it reports that the database is locked
/// (dqlitepy_node_set_busy_timeout). `PRAGMA busy_timeout` limits the total of the retries and the leader's waits. This function
/// and that PRAGMA override each other, so the one used last applies.
///
/// @param session the session
/// @param msecs milliseconds (default: 10000); 0: one attempt
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_busy_timeout(session: dqlitepy_handle, msecs: c_uint) -> c_int {
    guard_always_on(session, || {
        let time = Duration::from_millis(msecs.into());
        object::<SharedSession>(session)?.set_busy_timeout(time)
    })
}

/// Sets the session's read mode, which decides whether the leader or the local node answers later reads.
///
/// With DQLITEPY_READ_LINEARIZABLE or DQLITEPY_READ_BOUNDED, the node of this process answers from its own copy of the database,
/// even if it is not the leader. In every mode a session sees its own writes. Writes still go to the leader, and so do reads that
/// depend on the connection (temporary tables, last_insert_rowid(), PRAGMA). Transactions also run on the leader, except for
/// DQLITEPY_READ_ONLY ones (see dqlitepy_session_begin).
///
/// A read also goes to the leader if the local copy is not fresh enough. That happens when the node has just started, is cut off,
/// lags behind or is a spare (holds no data). With DQLITEPY_READ_LOCAL_ONLY such a read returns DQLITEPY_STALE instead.
///
/// Sessions that were opened by address always read from the leader. docs/using/reads.md helps to choose a mode.
///
/// @param session the session
/// @param mode DQLITEPY_READ_LEADER (default), DQLITEPY_READ_LINEARIZABLE or DQLITEPY_READ_BOUNDED, optionally combined with the
///   flag DQLITEPY_READ_LOCAL_ONLY. The environment variable DQLITEPY_READ_MODE sets another default
/// @param max_age_ms for DQLITEPY_READ_BOUNDED: the maximum age of the data when a read begins, in milliseconds; otherwise
///   ignored
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOTFOUND
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_read_mode(session: dqlitepy_handle, mode: c_int, max_age_ms: c_uint) -> c_int {
    guard_always_on(session, || {
        let (mode, local_only) = args::read_mode(mode, max_age_ms)?;
        object::<SharedSession>(session)?.set_read_mode(mode, local_only)
    })
}

/// Waits until the session's database has changed.
///
/// Every transaction that changes a database gives it a higher version, which is the same on all members of the cluster. To
/// follow a database, pass 0 as `since` in the first call. After each call, read the data that you need, then pass the returned
/// version to the next call. This way you miss no change, even if the leader changes or the node restarts. After the node has
/// received a snapshot, or while the database does not exist, a call may return although the database has not changed.
///
/// The node of this process reports a change once it has applied it. From then on, reads in every read mode see the change. Other
/// threads can use the session while this call waits.
///
/// If a session has no node of its own, or one that is shared, is a spare or was removed, the leader tells it of each change. Only a
/// leader of version 0.10 is polled, every 50 ms. The session's first call with each such leader may then return although the database
/// has not changed, and its versions may be higher than those of the members.
///
/// @param session the session
/// @param since the version that the caller knows; 0 returns at once unless the database was never written to
/// @param version_out receives the new version, larger than `since`; 0 on failure
/// @note Blocks until the database changes. When the session's timeout expires, the call asks the leader for the version, as
///   dqlitepy_session_database_version does. dqlitepy_queue_session_await_change does not block.
/// @return DQLITEPY_OK, DQLITEPY_TIMEOUT (no change), DQLITEPY_INTERRUPTED, or as dqlitepy_session_database_version
///
/// # Safety
/// `version_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_await_change(
    session: dqlitepy_handle,
    since: u64,
    version_out: *mut u64,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(version_out, "version_out") }, |out| {
            *out = object::<SharedSession>(session)?.await_change(since)?;
            Ok(())
        }),
    )
}

/// Returns the current version of the session's database, a number that grows with each change (see
/// dqlitepy_session_await_change). The version covers every write that was acknowledged before the call.
///
/// @param session the session
/// @param version_out receives the version; 0 on failure
/// @note Blocks until the leader has answered, 3 s at most. Other calls on the session run meanwhile.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_SHUTDOWN or DQLITEPY_STOPPED. DQLITEPY_NOLEADER if no
///   leader confirms the version, or if the node has not caught up. DQLITEPY_MISUSE if the session is closed, or if the call
///   would have to ask a leader that runs go-dqlite
///
/// # Safety
/// `version_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_database_version(session: dqlitepy_handle, version_out: *mut u64) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(version_out, "version_out") }, |out| {
            *out = object::<SharedSession>(session)?.database_version()?;
            Ok(())
        }),
    )
}

/// Limits the size of the rows that one statement may return.
///
/// A query with a larger result fails with DQLITEPY_SQL + 18 (SQLITE_TOOBIG). It fails either at once or at the step that exceeds
/// the limit. The session stays usable. Its transaction stays open only if both of these conditions hold:
///
/// - The remaining rows can be read within the session's timeout.
/// - No single message exceeds the limit. The server sends rows in messages of about 64 KiB, or of one larger row.
///
/// Otherwise the query fails with DQLITEPY_TRANSACTION_LOST.
///
/// If the RETURNING rows of a write are too large, the call returns DQLITEPY_UNKNOWN. The error message says whether the write
/// was applied.
///
/// @param session the session
/// @param bytes the limit, for the rows as the protocol encodes them; 0 (default): none
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_max_result(session: dqlitepy_handle, bytes: u64) -> c_int {
    guard_always_on(session, || object::<SharedSession>(session)?.set_max_result(bytes))
}

/// Lets dqlitepy_session_prepare return a SELECT without asking a leader on another host, which saves a round trip.
///
/// Inside a transaction, the same holds for INSERT, UPDATE and DELETE without RETURNING, wherever the leader is.
/// The statement's first run then reports the errors in its text. This suits drivers that prepare and run in one call.
///
/// @param session the session
/// @param deferred not 0: allow it; 0 (default): always check the text
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_deferred_prepare(session: dqlitepy_handle, deferred: c_int) -> c_int {
    guard_always_on(session, || {
        object::<SharedSession>(session)?.set_deferred_prepare(deferred != 0)
    })
}

/// Chooses which statements of a session run without foreign keys, so that a migration keeps the rows that refer to a table.
///
/// The mode applies from the next call, also inside a transaction, and outlasts a change of the leader. When
/// DQLITEPY_FOREIGN_KEYS_OFF ends, the session has the foreign keys that its PRAGMAs have set. A leader of go-dqlite cannot switch
/// them inside a transaction. There, a DROP TABLE that has to keep other rows and would change them fails with DQLITEPY_SQL + 19.
/// See docs/using/sql.md.
///
/// While foreign keys are on only by default, PRAGMA foreign_keys = OFF inside a transaction suspends them until ON or the
/// transaction's end. If such a transaction has changed anything, its commit reads all child tables. If it finds new orphans, it
/// fails with DQLITEPY_SQL + 19 and leaves the transaction open. A leader of go-dqlite cannot suspend foreign keys, so there a
/// change that could run their actions fails with that code.
///
/// Unless a PRAGMA has switched them on, ALTER TABLE RENAME runs without foreign keys too. Reading PRAGMA foreign_keys,
/// setting it to OFF and then to ON only restores the default, and does not count as switching them on. After a DROP TABLE
/// that has kept rows, COMMIT can still fail for a deferred foreign key, and so can an INSERT whose rows refer to each other.
///
/// @param session the session
/// @param mode DQLITEPY_FOREIGN_KEYS_DEFAULT, or another constant with that prefix
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_foreign_keys(session: dqlitepy_handle, mode: c_int) -> c_int {
    guard_always_on(session, || {
        object::<SharedSession>(session)?.set_foreign_keys(match mode {
            ret::DQLITEPY_FOREIGN_KEYS_DEFAULT => ForeignKeyMode::Default,
            ret::DQLITEPY_FOREIGN_KEYS_KEEP_ROWS => ForeignKeyMode::KeepRows,
            ret::DQLITEPY_FOREIGN_KEYS_OFF => ForeignKeyMode::Off,
            ret::DQLITEPY_FOREIGN_KEYS_AT_COMMIT => ForeignKeyMode::AtCommit { is_strict: false },
            ret::DQLITEPY_FOREIGN_KEYS_AT_COMMIT_STRICT => ForeignKeyMode::AtCommit { is_strict: true },
            ret::DQLITEPY_FOREIGN_KEYS_FIXED => ForeignKeyMode::Fixed,
            ret::DQLITEPY_FOREIGN_KEYS_POOLED => ForeignKeyMode::Pooled,
            _ => return Err(Error::invalid(format!("the foreign key mode is 0 to 6, not {mode}"))),
        })
    })
}

/// Lets the session's transactions survive a lost leader.
///
/// The session records a transaction's statements, their values and a hash of their results. If the leader is lost and the
/// transaction is known not to be committed, the session runs it again on the next leader. If every result is the same, the call
/// continues. Otherwise it returns DQLITEPY_TRANSACTION_LOST. The session also avoids SQLITE_BUSY_SNAPSHOT if the
/// transaction's reads are unchanged. A transaction that had the write lock continues only if nobody has committed since.
/// See docs/concepts/failover.md.
///
/// @param session a session without an open transaction
/// @param max_bytes the limit of the record, such as DQLITEPY_REPLAY_LIMIT; a larger transaction is not replayed. 0 switches
///   replay off, which is the default unless the environment variable DQLITEPY_REPLAY is set
/// @note Blocks only while another thread uses the session.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_TIMEOUT or DQLITEPY_MISUSE (the session has a transaction or
///   unread rows)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_replay(session: dqlitepy_handle, max_bytes: u64) -> c_int {
    guard_on(session, || object::<SharedSession>(session)?.set_replay(max_bytes))
}

/// Returns the address of the leader that the session is connected to. It connects first if necessary.
///
/// @param session the session
/// @param address_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Blocks as dqlitepy_session_open.
/// @return as dqlitepy_session_open
///
/// # Safety
/// `address_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_leader(session: dqlitepy_handle, address_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out_text(address_out, "address_out") }, |out| {
            *out = alloc::handed_over(object::<SharedSession>(session)?.leader()?.into_bytes())?;
            Ok(())
        }),
    )
}

/// Returns the error message of the session's last failed call. Calls on the session's statements and rows count too. It does not
/// matter which thread made the call.
///
/// Prefer dqlitepy_handle_last_error, which takes a handle of any type.
///
/// @param session the session
/// @note Does not block.
/// @return a copy, which the caller frees with dqlitepy_free; NULL if no call has failed yet or the handle is not a
///   session
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_last_error(session: dqlitepy_handle) -> *mut c_char {
    guard_value(std::ptr::null_mut(), || {
        let last = last_of::<SharedSession>(session)?;
        Ok(last.map_or(std::ptr::null_mut(), |last| {
            alloc::into_c_string(last.text.into_bytes())
        }))
    })
}

/// Returns the code of the session's last failed call.
///
/// Prefer dqlitepy_handle_error_code, which takes a handle of any type.
///
/// @param session the session
/// @note Does not block.
/// @return the code; DQLITEPY_OK if no call has failed yet; DQLITEPY_NOTFOUND or DQLITEPY_INVALID if the handle is not a
///   session
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_error_code(session: dqlitepy_handle) -> c_int {
    guard_code(|| {
        let last = last_of::<SharedSession>(session)?;
        Ok(last.map_or(ret::DQLITEPY_OK, |last| last.code))
    })
}

/// Returns SQLite's extended result code of the session's last failed call, such as 2067 for a UNIQUE constraint.
///
/// Prefer dqlitepy_handle_sqlite_code, which takes a handle of any type.
///
/// @param session the session
/// @note Does not block.
/// @return the code; 0 if the error did not come from SQLite, no call has failed yet, or the handle is not a session
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_sqlite_code(session: dqlitepy_handle) -> c_int {
    guard_value(0, || {
        let last = last_of::<SharedSession>(session)?;
        Ok(last.map_or(0, |last| last.sqlite_code))
    })
}
