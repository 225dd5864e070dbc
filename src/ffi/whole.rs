//! Exports the two ways in which transactions share their replication: whole transactions and pipelined commits.

use std::ffi::{c_char, c_int};
use std::iter;
use std::mem::MaybeUninit;

use crate::db::{PreparedStatement, ResultRows, SharedSession, without_rows};
use crate::ffi::guard::{check_memory, guard_always_on, guard_on, with};
use crate::ffi::{args, dqlitepy_handle, object};
use crate::{handle, memory};

/// Prepares a statement without asking the leader, as for dqlitepy_session_run_whole. Its run reports the errors in its text.
///
/// @param session the session
/// @param sql exactly one statement; otherwise as for dqlitepy_session_exec
/// @param sql_size as for dqlitepy_session_exec
/// @param statement_out receives the statement, which the caller ends with dqlitepy_statement_finalize; 0 on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_NOMEM, DQLITEPY_SHUTDOWN or DQLITEPY_STOPPED
///
/// # Safety
/// As for dqlitepy_session_prepare.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_prepare_unchecked(
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    statement_out: *mut dqlitepy_handle,
) -> c_int {
    guard_on(
        session,
        // SAFETY: the caller's promise.
        with(unsafe { args::out(statement_out, "statement_out") }, |out| {
            // SAFETY: the caller's promise.
            let sql = unsafe { args::text_of(sql, sql_size, "sql") }?;
            *out = handle::insert(object::<SharedSession>(session)?.prepare_unchecked(sql)?)?;
            Ok(())
        }),
    )
}

/// Runs statements with their bound values as one transaction: all or none, and exactly once across a failover.
///
/// The transaction need not wait until earlier commits are durable, and takes one round trip for up to 64 KiB of statements and of
/// results. With DDL, a PRAGMA, a savepoint or a leader of go-dqlite, the statements are sent one by one. A list that only reads takes no
/// write lock. The limit of dqlitepy_session_set_max_result applies to all results together.
///
/// @param session a session without a transaction. It has none afterwards either
/// @param statements `count` statements of this session, as from dqlitepy_session_prepare_unchecked
/// @param count the number of statements
/// @param rows_out receives `count` results as of dqlitepy_statement_run, which are wholly in memory. The caller closes each with
///   dqlitepy_rows_close. All are 0 on failure; may be NULL
/// @param failed_out receives the position, from 0, of the statement that has caused the error, or else -1; may be NULL
/// @note Blocks as dqlitepy_session_exec, with one timeout for all statements.
/// @return DQLITEPY_OK: committed once. DQLITEPY_UNKNOWN: perhaps committed. DQLITEPY_MISUSE: a transaction is open, or a statement
///   begins or ends one, and nothing has run. Otherwise as dqlitepy_session_exec, and nothing was changed
///
/// # Safety
/// `statements` is NULL or has `count` readable entries. `rows_out` is NULL or has `count` writable ones elsewhere, and `failed_out` is
/// NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_run_whole(
    session: dqlitepy_handle,
    statements: *const dqlitepy_handle,
    count: u64,
    rows_out: *mut dqlitepy_handle,
    failed_out: *mut i64,
) -> c_int {
    guard_always_on(session, || {
        // SAFETY: the caller's promise.
        let mut position = unsafe { args::optional_out(failed_out) };
        args::set(position.as_deref_mut(), -1);
        // SAFETY: the caller's promise.
        let places = unsafe { args::places(rows_out, if rows_out.is_null() { 0 } else { count }, "rows_out") }?;
        places.fill(MaybeUninit::new(0));
        check_memory()?;
        // SAFETY: the caller's promise.
        let handles = unsafe { args::list(statements, count, "statements") }?;
        let session = object::<SharedSession>(session)?;
        let all = handles.iter().map(|it| object::<PreparedStatement>(*it)?.with_values());
        let (all, mut failed, mut made) = (memory::collect(all, "statements")?, None, Vec::new());
        memory::reserve(&mut made, places.len(), "results")?;
        let results = session.run_whole(&all, &mut failed);
        args::set(position, failed.map_or(-1, |at| at as i64));
        let mut wanted = results?.into_iter().take(places.len());
        if let Err(error) = wanted.try_for_each(|rows| handle::insert(rows).map(|it| made.push(it))) {
            for rows in made {
                drop(handle::remove::<ResultRows>(rows));
            }
            return Err(without_rows(true, error));
        }
        for (place, rows) in iter::zip(places, made) {
            place.write(rows);
        }
        Ok(())
    })
}

/// Lets BEGIN IMMEDIATE take the write lock before earlier commits are durable, so that transactions share their replication.
///
/// A write's count and rowid are then final only when COMMIT has succeeded. A host that is cut off can lose more open transactions,
/// and the lock no longer implies that another process sees all earlier commits. Leaders of go-dqlite make the session wait as usual.
///
/// @param session the session
/// @param is_on 0 switches it off, which is the default unless the environment variable DQLITEPY_PIPELINED_COMMITS says yes
/// @note Blocks only while another thread uses the session.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_TIMEOUT, DQLITEPY_SHUTDOWN, DQLITEPY_STOPPED, or DQLITEPY_MISUSE
///   inside a transaction
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_set_pipelined_commits(session: dqlitepy_handle, is_on: c_int) -> c_int {
    guard_on(session, || {
        object::<SharedSession>(session)?.set_pipelined_commits(is_on != 0)
    })
}
