//! Exports the functions for connection pools and servers, which run other programs' SQL on shared sessions.

use std::ffi::{c_char, c_int};
use std::mem::MaybeUninit;

use crate::client::ClusterId;
use crate::db::{PreparedStatement, ResultRows, SharedSession, statements};
use crate::ffi::guard::{check_memory, guard, guard_always_on, guard_on, with};
use crate::ffi::{alloc, args, dqlitepy_handle, object, rows, rows_handle, statement};
use crate::{handle, memory};

/// Flag of dqlitepy_session_state: a transaction is open, or is lost and awaits its ROLLBACK.
pub const DQLITEPY_STATE_TRANSACTION: c_int = 1;
/// Flag of dqlitepy_session_state: there are temporary objects, attached databases or settings that the saved text cannot restore.
pub const DQLITEPY_STATE_TEMPORARY: c_int = 2;
/// Flag of dqlitepy_session_state: last_insert_rowid(), changes() or total_changes() may be other than 0.
pub const DQLITEPY_STATE_COUNTERS: c_int = 4;
/// Flag of dqlitepy_session_state: the latest PRAGMA foreign_keys has said OFF, even if SQLite has ignored it.
pub const DQLITEPY_STATE_FOREIGN_KEYS_OFF: c_int = 8;
/// Flag of dqlitepy_session_state: do not repeat the lost transaction automatically. An operator or the limit for idle transactions
/// has ended it, or two leaders have failed while they ran it.
pub const DQLITEPY_STATE_STOPPED: c_int = 16;

/// Flag of dqlitepy_sql_classify: the statement may return rows. A change has this flag only with RETURNING.
pub const DQLITEPY_SQL_ROWS: c_int = 1;
/// Flag of dqlitepy_sql_classify: the text reads last_insert_rowid(), changes(), total_changes() or pragma_data_version.
pub const DQLITEPY_SQL_COUNTERS: c_int = 2;

/// The changes of one statement of dqlitepy_session_exec_writes.
#[repr(C)]
#[derive(Clone, Copy, Default)]
pub struct dqlitepy_changes {
    /// 1 if the statement has succeeded. Otherwise all members are 0.
    pub has_succeeded: c_int,
    /// 1 if the statement has inserted a row that has a rowid.
    pub has_id: c_int,
    /// The value of last_insert_rowid() after the statement, if `has_id` is 1.
    pub last_insert_id: i64,
    /// The number of rows that the statement has changed.
    pub rows_affected: i64,
}

/// Prepares a session for its next user: rolls back, and discards temporary objects, attached databases, the settings of PRAGMAs,
/// and the values of last_insert_rowid(), changes() and total_changes().
///
/// Statement handles and the settings made by functions of this header stay. See docs/using/bindings.md.
///
/// @param session the session
/// @note Blocks only to roll back a transaction, and while another thread uses the session.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_TIMEOUT, DQLITEPY_SHUTDOWN, DQLITEPY_STOPPED,
///   DQLITEPY_MISUSE (rows are still arriving), or DQLITEPY_TRANSACTION_LOST and DQLITEPY_INTERRUPTED as for
///   dqlitepy_session_rollback. After a failure the session is not reset
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_reset(session: dqlitepy_handle) -> c_int {
    guard_on(session, || object::<SharedSession>(session)?.resume(""))
}

/// Reports the state that statements have left in a session.
///
/// @param session the session
/// @param flags_out receives a sum of DQLITEPY_STATE_TRANSACTION, DQLITEPY_STATE_TEMPORARY, DQLITEPY_STATE_COUNTERS,
///   DQLITEPY_STATE_FOREIGN_KEYS_OFF and DQLITEPY_STATE_STOPPED; may be NULL
/// @param saved_out receives a text of at most 2,048 bytes for dqlitepy_session_resume, which the caller frees with dqlitepy_free;
///   NULL on failure. The text of a new session is empty
/// @note Blocks only while another thread uses the session.
/// @return as dqlitepy_session_reset
///
/// # Safety
/// Both pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_state(
    session: dqlitepy_handle,
    flags_out: *mut c_int,
    saved_out: *mut *mut c_char,
) -> c_int {
    guard_always_on(session, || {
        // SAFETY: the caller's promise.
        let (flags, saved) = unsafe { (args::optional_out(flags_out), args::out_text(saved_out, "saved_out")?) };
        check_memory()?;
        let state = object::<SharedSession>(session)?.state()?;
        *saved = alloc::handed_over(state.saved.into_bytes())?;
        let all = [
            (state.in_transaction, DQLITEPY_STATE_TRANSACTION),
            (state.has_temporary_state, DQLITEPY_STATE_TEMPORARY),
            (state.has_counters, DQLITEPY_STATE_COUNTERS),
            (state.foreign_keys_off, DQLITEPY_STATE_FOREIGN_KEYS_OFF),
            (state.was_stopped, DQLITEPY_STATE_STOPPED),
        ];
        args::set(
            flags,
            all.iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| flag).sum(),
        );
        Ok(())
    })
}

/// Resets a session, and lets it continue another one as if that had lost its connection without replay.
///
/// PRAGMAs and last_insert_rowid() are restored. Lost counters and temporary state cause DQLITEPY_SETTINGS_LOST once. If a
/// transaction was open, statements fail until ROLLBACK.
///
/// @param session the session
/// @param saved a text of dqlitepy_session_state, from any process. A forged one can do no more than SQL on this session
/// @note Blocks as dqlitepy_session_reset.
/// @return as dqlitepy_session_reset; DQLITEPY_INVALID also if the text is malformed
///
/// # Safety
/// `saved` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_resume(session: dqlitepy_handle, saved: *const c_char) -> c_int {
    guard_on(session, || {
        // SAFETY: the caller's promise.
        let saved = unsafe { args::text(saved, "saved") }?;
        object::<SharedSession>(session)?.resume(saved)
    })
}

/// Returns the id of the cluster that a session has used, for dqlitepy_session_set_used_cluster.
///
/// @param session the session
/// @param id_out receives the id, which the caller frees with dqlitepy_free. It receives NULL on failure, until the session has
///   reached a cluster with an id or was given one, and always if a node or a data directory names the session's cluster
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND or DQLITEPY_NOMEM
/// @since 0.11.0
///
/// # Safety
/// `id_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_used_cluster(session: dqlitepy_handle, id_out: *mut *mut c_char) -> c_int {
    guard_always_on(session, || {
        // SAFETY: the caller's promise.
        let out = unsafe { args::out_text(id_out, "id_out") }?;
        check_memory()?;
        if let Some(id) = object::<SharedSession>(session)?.connector().used_cluster() {
            *out = alloc::handed_over(id.to_string().into_bytes())?;
        }
        Ok(())
    })
}

/// Lets a session accept only the given cluster, and those that were recovered or restored from it.
///
/// A pool calls this before a session's first statement, so that no new session follows another project that has taken the
/// addresses. A session that has used a cluster stays with that one. dqlitepy_session_open_addresses connects at once, so give it
/// the entry "used=ID" in its list instead.
///
/// @param session the session, such as one of dqlitepy_open
/// @param id NUL-terminated, a result of dqlitepy_session_used_cluster from any process
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID (also if a node or a data directory names the session's cluster)
/// @since 0.11.0
///
/// # Safety
/// `id` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_set_used_cluster(session: dqlitepy_handle, id: *const c_char) -> c_int {
    guard_on(session, || {
        let session = object::<SharedSession>(session)?;
        // SAFETY: the caller's promise.
        let id = ClusterId::parse(unsafe { args::text(id, "id") }?)?;
        session.connector().set_used_cluster(id)
    })
}

/// Provides a spare session, on which reads can run while this session is busy or inside another thread's transaction.
///
/// The spare session gets the original's cluster, certificate, PRAGMAs, restriction, fence, timeout, replay, column descriptions and
/// limit of results. Both share one read mode. The spare session sees the original's commits in every mode, and waits for a write of
/// unknown outcome. Interrupting or closing the original ends the calls of both.
///
/// Each call gives the spare session the original's last_insert_rowid(). Its queries fail with DQLITEPY_MISUSE if they name changes(),
/// total_changes() or pragma_data_version. An idle original lends its connection to a spare session that has none, and takes it back at
/// its own next call. If the connection is in use then, the original continues as after a lost connection.
///
/// @param session the session
/// @param earlier a spare session from an earlier call, or 0. This call never closes it
/// @param spare_out receives `earlier` if that still has the session's settings, and otherwise a new session, which the caller
///   closes with dqlitepy_session_close. It receives 0 on failure, and if the session has temporary objects or attached databases
/// @note Does not block, even during a call of another thread. The spare session connects at its first statement.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_NOMEM, DQLITEPY_SHUTDOWN or DQLITEPY_STOPPED
///
/// # Safety
/// `spare_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_spare(
    session: dqlitepy_handle,
    earlier: dqlitepy_handle,
    spare_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(spare_out, "spare_out") }, |out| {
            let session = object::<SharedSession>(session)?;
            *out = match object::<SharedSession>(earlier) {
                Ok(spare) if session.matches(&spare) => earlier,
                _ => session.open_spare()?.map_or(Ok(0), handle::insert)?,
            };
            if let Ok(spare) = object::<SharedSession>(*out) {
                session.equip(&spare);
            }
            Ok(())
        }),
    )
}

/// Lets the leader end the open transaction for another writer, if every change in it has failed.
///
/// A driver that begins transactions implicitly calls this after a failed first change, because its user may never roll back. The offer
/// lasts until a change succeeds. The leader ends the transaction once it has been idle for 2 s while another writer waits. Repeat the
/// call before a statement if a second has passed: it fails once shorter pauses add up to 2 s.
///
/// @param session the session
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec; roll back after a failure. DQLITEPY_MISUSE without such a transaction
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_offer_lock(session: dqlitepy_handle) -> c_int {
    guard_on(session, || object::<SharedSession>(session)?.offer_lock())
}

/// Tells a driver what the first statement of a text does, without compiling it.
///
/// @param sql the text
/// @param sql_size its size in bytes, or a negative number if it ends with a NUL
/// @param keyword_out receives the statement's keyword behind any WITH clause, in capitals, such as "SELECT" or "REPLACE". It is empty
///   if the text has no known one. The caller frees it with dqlitepy_free; NULL on failure
/// @param flags_out receives a sum of DQLITEPY_SQL_ROWS and DQLITEPY_SQL_COUNTERS; may be NULL
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOMEM
///
/// # Safety
/// `sql` is NULL or readable for its size, and the other pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_sql_classify(
    sql: *const c_char,
    sql_size: i64,
    keyword_out: *mut *mut c_char,
    flags_out: *mut c_int,
) -> c_int {
    guard(|| {
        // SAFETY: the caller's promise.
        let (flags, keyword) = unsafe {
            (
                args::optional_out(flags_out),
                args::out_text(keyword_out, "keyword_out"),
            )
        };
        // SAFETY: the caller's promise.
        let first = statements(unsafe { args::text_of(sql, sql_size, "sql") }?).next();
        *keyword? = alloc::handed_over(first.as_ref().map_or("", |it| it.keyword()).into())?;
        if let Some(it) = first {
            let has_counters = !it.spare && it.counters().next().is_some();
            args::set(
                flags,
                c_int::from(it.rows) * DQLITEPY_SQL_ROWS + c_int::from(has_counters) * DQLITEPY_SQL_COUNTERS,
            );
        }
        Ok(())
    })
}

/// Runs any statement with its bound values, as dqlitepy_statement_query does, and also counts its changes for
/// dqlitepy_rows_changes. The result of a statement without rows has no columns.
///
/// @param statement the statement
/// @param rows_out receives the rows, which the caller closes with dqlitepy_rows_close; 0 on failure
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_statement_exec
///
/// # Safety
/// `rows_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_statement_run(statement: dqlitepy_handle, rows_out: *mut dqlitepy_handle) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        statement,
        with(unsafe { args::out(rows_out, "rows_out") }, |out| {
            *out = rows_handle(statement::statement(statement, PreparedStatement::run)?)?;
            Ok(())
        }),
    )
}

/// Returns the changes of dqlitepy_statement_run, after the last row. Success proves that the statement has succeeded, even if a
/// step has failed because of dqlitepy_session_set_max_result.
///
/// @param rows the rows
/// @param last_insert_id_out as for dqlitepy_statement_exec; may be NULL
/// @param rows_affected_out receives the number of rows that this INSERT, UPDATE or DELETE has changed; 0 for other statements;
///   may be NULL
/// @param has_id_out receives 1 if the statement has inserted a row that has a rowid, and otherwise 0; may be NULL
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, the error that has ended the rows, or DQLITEPY_MISUSE (rows are still
///   arriving, another function has returned them, or a statement with RETURNING ran on a leader of go-dqlite)
///
/// # Safety
/// The pointers are NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_changes(
    rows: dqlitepy_handle,
    last_insert_id_out: *mut i64,
    rows_affected_out: *mut i64,
    has_id_out: *mut c_int,
) -> c_int {
    guard_always_on(rows, || {
        // SAFETY: the caller's promise.
        let (numbers, has_id) = unsafe {
            (
                args::Numbers::new(last_insert_id_out, rows_affected_out),
                args::optional_out(has_id_out),
            )
        };
        let changes = rows::rows(rows, ResultRows::changes)?;
        numbers.set(changes);
        args::set(has_id, changes.rowid.is_some().into());
        Ok(())
    })
}

/// Prepares a write for dqlitepy_session_exec_writes without asking the leader. Its run reports the errors in its text.
///
/// Prefer dqlitepy_session_prepare_unchecked, unless you need to know whether the text is such a write.
///
/// @param session the session
/// @param sql as for dqlitepy_session_exec
/// @param sql_size as for dqlitepy_session_exec
/// @param statement_out receives the statement, which the caller ends with dqlitepy_statement_finalize. It receives 0 unless the
///   text is one INSERT, UPDATE or DELETE of at most 64 KiB without RETURNING; use dqlitepy_session_prepare then
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_NOMEM, DQLITEPY_SHUTDOWN or DQLITEPY_STOPPED
///
/// # Safety
/// As for dqlitepy_session_prepare.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_prepare_write(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    statement_out: *mut dqlitepy_handle,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_on(
        session,
        with(unsafe { args::out(statement_out, "statement_out") }, |out| {
            // SAFETY: the caller's promise.
            let sql = unsafe { args::text_of(sql, sql_size, "sql") }?;
            *out = object::<SharedSession>(session)?
                .prepare_write(sql)?
                .map_or(Ok(0), handle::insert)?;
            Ok(())
        }),
    )
}

/// Runs writes with their bound values in the open transaction, and stops at the first error.
///
/// The effect is that of dqlitepy_statement_exec for each, but 64 KiB of them share one round trip unless the leader runs go-dqlite.
///
/// @param session the session
/// @param statements `count` different statements of dqlitepy_session_prepare_write on this session
/// @param count the number of statements
/// @param changes_out receives `count` entries, also after a failure. The error belongs to the first that has not succeeded
/// @note Blocks as dqlitepy_session_exec, with one timeout for all statements.
/// @return as dqlitepy_statement_exec; DQLITEPY_MISUSE also without a transaction, or for another kind of statement
///
/// # Safety
/// `statements` is NULL or has `count` readable entries, and `changes_out` is NULL or has `count` writable ones.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_exec_writes(
    session: dqlitepy_handle,
    statements: *const dqlitepy_handle,
    count: u64,
    changes_out: *mut dqlitepy_changes,
) -> c_int {
    guard_always_on(session, || {
        // SAFETY: the caller's promise.
        let places = unsafe { args::places(changes_out, count, "changes_out") }?;
        places.fill(MaybeUninit::new(dqlitepy_changes::default()));
        check_memory()?;
        // SAFETY: the caller's promise.
        let handles = unsafe { args::list(statements, count, "statements") }?;
        let session = object::<SharedSession>(session)?;
        let writes = memory::collect(handles.iter().map(|it| object::<PreparedStatement>(*it)), "statements")?;
        let mut places = places.iter_mut();
        session.exec_writes(&writes, |changes| {
            if let Some(place) = places.next() {
                place.write(dqlitepy_changes {
                    has_succeeded: 1,
                    has_id: changes.rowid.is_some().into(),
                    last_insert_id: changes.rowid.unwrap_or(0),
                    rows_affected: changes.rows_affected,
                });
            }
        })
    })
}
