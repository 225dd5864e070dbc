//! Exports the non-blocking request queue API. Each function copies the caller's arguments before it returns.

use std::collections::VecDeque;
use std::ffi::{c_char, c_int};
use std::mem::MaybeUninit;
use std::sync::Arc;

use crate::client::Connector;
use crate::db::{Answer, BoundStatement, PreparedStatement, ResultRows, SharedSession, without_rows};
use crate::error::{Error, Kind, Result};
use crate::ffi::guard::{guard, guard_always_on, guard_on, guard_release, message_of, remove_with_error, with};
use crate::ffi::{alloc, args, dqlitepy_completion, dqlitepy_handle, dqlitepy_value, object, ret, rows_handle};
use crate::handle;
use crate::memory;
use crate::node::Node;
use crate::queue::{Completion, Outcome, Queue, Work};
use crate::tls;

/// Reserves a slot in the queue, then submits the request that the closure `work` creates.
pub(super) fn submit(queue: dqlitepy_handle, token: u64, work: impl FnOnce() -> Result<Work>) -> Result<()> {
    let place = object::<Queue>(queue)?.reserve()?;
    place.submit(token, work()?)
}

/// Opens a queue, which executes requests on threads of the library and collects their results. The caller needs no
/// thread and never blocks.
///
/// One queue serves any number of sessions. The caller gives each request a `token`, which can be any number. The request's
/// result carries the same token. Each submitted request gives exactly one result. Requests on one session, its statements and
/// its rows run in the order of submission. Up to 64 sessions run in parallel. Sessions inside a transaction may exceed that
/// limit.
///
/// A transaction can be submitted without waiting. If one of its statements fails or is cancelled, a COMMIT that was submitted
/// before that result was polled fails with DQLITEPY_TRANSACTION_LOST, and the caller has to roll back. If BEGIN has failed, or the
/// failure has rolled back, the statements that were submitted until then fail with DQLITEPY_SQL + 4, up to the next ROLLBACK.
///
/// All functions dqlitepy_queue_session_..., dqlitepy_queue_statement_... and dqlitepy_queue_rows_... copy their arguments, do
/// not block, and return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, DQLITEPY_FULL, DQLITEPY_SHUTDOWN (the queue was
/// closed) or DQLITEPY_INTERNAL (no thread could be started). The request was submitted only if they return DQLITEPY_OK. A
/// request for closing something is executed even if no thread is available. The `code` in a request's result is what the
/// equivalent blocking function would return.
///
/// @param capacity the maximum number of requests whose results have not been polled yet: 1 to 1048576; 0: 4096
/// @param queue_out receives the queue, which the caller closes with dqlitepy_queue_close; 0 on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_INTERNAL (no file descriptor is left)
///
/// # Safety
/// `queue_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_open(capacity: u64, queue_out: *mut dqlitepy_handle) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out(queue_out, "queue_out") }, |out| {
        *out = handle::insert(Queue::new(capacity)?)?;
        Ok(())
    }))
}

/// Returns a file descriptor that is readable while results are waiting to be polled. Use it with select, poll, epoll, or an
/// event loop such as asyncio or libuv.
///
/// @param queue the queue
/// @param fd_out receives the descriptor, -1 on failure. It belongs to the queue and must not be read, written or closed.
///   Remove it from the event loop before dqlitepy_queue_close
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
///
/// # Safety
/// `fd_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_fd(queue: dqlitepy_handle, fd_out: *mut c_int) -> c_int {
    guard_always_on(
        queue,
        with(
            // SAFETY: the caller's promise.
            unsafe { args::out(fd_out, "fd_out") }.map(|out| {
                *out = -1;
                out
            }),
            |out| {
                *out = object::<Queue>(queue)?.fd();
                Ok(())
            },
        ),
    )
}

/// Fetches the results of finished requests, oldest first.
///
/// @param queue the queue
/// @param completions room for `max` results. The caller frees their messages and closes their handles
/// @param max how many results to fetch at most
/// @param count_out receives how many were fetched; fewer than `max` means that none is left
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
///
/// # Safety
/// `completions` points to `max` writable places, or is NULL; `count_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_poll(
    queue: dqlitepy_handle,
    completions: *mut dqlitepy_completion,
    max: u64,
    count_out: *mut u64,
) -> c_int {
    // SAFETY: the caller's promise.
    guard_always_on(
        queue,
        with(unsafe { args::out(count_out, "count_out") }, |out| {
            // SAFETY: the caller's promise.
            let places = unsafe { args::places(completions, max, "completions") }?;
            let done = object::<Queue>(queue)?.poll(places.len());
            *out = done.len() as u64;
            for (completion, place) in done.into_iter().zip(places) {
                write(completion, place);
            }
            Ok(())
        }),
    )
}

/// Cancels the requests with this token that have not ended. A waiting request never runs; a running one is interrupted
/// as with dqlitepy_session_interrupt.
///
/// Each cancelled request still delivers a result. The result is DQLITEPY_INTERRUPTED, or the request's actual outcome if the
/// cancellation came too late. A request to close a session or rows cannot be cancelled.
///
/// @param queue the queue
/// @param token the token of the requests
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND (no such request, or it has ended) or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_cancel(queue: dqlitepy_handle, token: u64) -> c_int {
    guard_always_on(queue, || match object::<Queue>(queue)?.cancel(token) {
        true => Ok(()),
        false => Err(Error::new(
            Kind::NotFound,
            format!("no request with the token {token} is waiting or running in the queue"),
        )),
    })
}

/// Closes a queue. Waiting requests never run, running ones are cancelled, and results that were not polled are dropped
/// with everything they hold.
///
/// The caller's sessions, statements and rows stay open, unless a request to close them was submitted.
///
/// @param queue the queue
/// @note Blocks until the cancelled requests have ended.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_close(queue: dqlitepy_handle) -> c_int {
    guard_release(queue, || {
        remove_with_error::<Queue>(queue)?.close();
        Ok(())
    })
}

/// Queues an asynchronous dqlitepy_session_open. The result's `handle` is the new session.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param node a running node
/// @param db_name as for dqlitepy_session_open
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `db_name` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_open(
    queue: dqlitepy_handle,
    token: u64,
    node: dqlitepy_handle,
    db_name: *const c_char,
) -> c_int {
    guard_on([queue, node], || {
        // SAFETY: the caller's promise.
        let name = unsafe { args::text(db_name, "db_name") }?;
        submit(queue, token, || {
            Ok(Work::OpenOnNode(object::<Node>(node)?, name.to_owned()))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_open_addresses. The result's `handle` is the new session.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param addresses_csv as for dqlitepy_session_open_addresses
/// @param db_name as for dqlitepy_session_open
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// The strings are NULL or NUL-terminated.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_open_addresses(
    queue: dqlitepy_handle,
    token: u64,
    addresses_csv: *const c_char,
    db_name: *const c_char,
) -> c_int {
    guard_on(queue, || {
        // SAFETY: the caller's promise.
        let csv = unsafe { args::text(addresses_csv, "addresses_csv") }?;
        // SAFETY: the caller's promise.
        let name = unsafe { args::text(db_name, "db_name") }?;
        submit(queue, token, || {
            let connector = Connector::of_list(csv)?.secured(tls::of_process()?);
            Ok(Work::OpenAt(Arc::new(connector), name.to_owned()))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_open_tls. The result's `handle` is the new session.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param addresses_csv as for dqlitepy_session_open_addresses
/// @param db_name as for dqlitepy_session_open
/// @param certificate as for dqlitepy_set_tls, but not NULL
/// @param key as for dqlitepy_set_tls
/// @param pool as for dqlitepy_set_tls
/// @note Blocks only to read the certificate and key files.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// The strings are NULL or NUL-terminated.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_open_tls(
    queue: dqlitepy_handle,
    token: u64,
    addresses_csv: *const c_char,
    db_name: *const c_char,
    certificate: *const c_char,
    key: *const c_char,
    pool: *const c_char,
) -> c_int {
    guard_on(queue, || {
        // SAFETY: the caller's promise.
        let (csv, name, settings) = unsafe {
            (
                args::text(addresses_csv, "addresses_csv")?,
                args::text(db_name, "db_name")?,
                super::tls::settings(certificate, key, pool, std::ptr::null())?,
            )
        };
        submit(queue, token, || {
            let connector = Connector::of_list(csv)?.secured(Some(tls::Tls::new(&settings)?));
            Ok(Work::OpenAt(Arc::new(connector), name.to_owned()))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_close, which runs after the session's earlier requests.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session, whose handle is invalid from now on
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_session_close(queue: dqlitepy_handle, token: u64, session: dqlitepy_handle) -> c_int {
    guard_release([queue, session], || {
        submit(queue, token, || {
            Ok(Work::CloseSession(handle::remove::<SharedSession>(session)?))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_exec. If `values` are given, they are bound to the statement's parameters, and it runs
/// as with dqlitepy_statement_exec.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param sql as for dqlitepy_session_exec. With values it is exactly one statement
/// @param sql_size as for dqlitepy_session_exec
/// @param values `count` values, as many as the statement has parameters; NULL without values
/// @param count the number of values
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `sql` is NULL or as described above; `values` points to `count` values. In each text, blob or ISO8601 value, `data` points to
/// `size` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_exec(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    count: u64,
) -> c_int {
    guard_on([queue, session], || {
        submit(queue, token, || {
            let session = object::<SharedSession>(session)?;
            // SAFETY: the caller's promise.
            match unsafe { text_and_values(&session, sql, sql_size, values, count, 1) }? {
                (text, None) => Ok(Work::Script(session, memory::copy_text(text, "a statement")?)),
                (_, Some(bound)) => Ok(Work::Exec(bound)),
            }
        })
    })
}

/// Queues an asynchronous dqlitepy_session_await_change, which completes when the session's database changes. The result's `tail`
/// member holds the database's new version.
///
/// The request has no time limit and occupies no thread, and other requests on the session run meanwhile. It completes when the
/// database changes or dqlitepy_queue_cancel cancels it. It fails with DQLITEPY_SHUTDOWN when the session's node stops. If the
/// session has no node in this process, the request fails with that code when the session is closed. The request fails with
/// DQLITEPY_MISUSE if it needs to ask the leader for the version and the leader runs go-dqlite.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param since as for dqlitepy_session_await_change
/// @note Does not block.
/// @return as described for dqlitepy_queue_open, also DQLITEPY_MISUSE (the session is closed) and
///   DQLITEPY_STOPPED
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_session_await_change(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    since: u64,
) -> c_int {
    guard_on([queue, session], || {
        let place = object::<Queue>(queue)?.reserve()?;
        place.await_change(token, &*object::<SharedSession>(session)?, since)
    })
}

/// Queues an asynchronous dqlitepy_session_query. If `values` are given, they are bound to the statement's parameters, and it
/// runs as with dqlitepy_statement_query. The result's `handle` refers to the rows.
///
/// The first rows arrive with the result. Reading them does not block: after the last one that has arrived,
/// dqlitepy_rows_step and dqlitepy_rows_fetch return DQLITEPY_MORE, and dqlitepy_queue_rows_more requests the next ones.
/// A later statement on the session first receives the unread rows, as dqlitepy_session_query describes.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param sql one statement, as for dqlitepy_session_query
/// @param sql_size as for dqlitepy_session_exec
/// @param values `count` values, as many as the statement has parameters; NULL without values
/// @param count the number of values
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// As for dqlitepy_queue_session_exec.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_query(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    count: u64,
) -> c_int {
    guard_on([queue, session], || {
        submit(queue, token, || {
            let session = object::<SharedSession>(session)?;
            // SAFETY: the caller's promise.
            match unsafe { text_and_values(&session, sql, sql_size, values, count, 1) }? {
                (text, None) => Ok(Work::Select(session, memory::copy_text(text, "a statement")?)),
                (_, Some(bound)) => Ok(Work::Query(bound)),
            }
        })
    })
}

/// Queues an asynchronous dqlitepy_statement_exec_batch, which executes `sql` once for each set of parameter values.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param sql one statement
/// @param sql_size as for dqlitepy_session_exec
/// @param values `sets` times `columns` values: all values of the first set, then those of the second, and so on
/// @param columns values in a set, 1 or more
/// @param sets the number of sets
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `sql` is NULL or as described above; `values` points to `sets` times `columns` values. In each text, blob or ISO8601 value,
/// `data` points to `size` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_exec_batch(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    columns: u64,
    sets: u64,
) -> c_int {
    guard_on([queue, session], || {
        submit(queue, token, || {
            let session = object::<SharedSession>(session)?;
            // SAFETY: the caller's promise.
            match unsafe { text_and_values(&session, sql, sql_size, values, columns, sets) }? {
                (_, Some(bound)) => Ok(Work::Batch(bound)),
                (_, None) => Err(Error::invalid("a batch needs columns and sets: one value or more")),
            }
        })
    })
}

/// Queues an asynchronous dqlitepy_session_prepare. The result's `handle` is the statement, and its `tail` is the number of SQL
/// bytes consumed.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param sql as for dqlitepy_session_prepare
/// @param sql_size as for dqlitepy_session_exec
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `sql` is NULL or as described for dqlitepy_session_exec.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_prepare(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    sql: *const c_char,
    sql_size: i64,
) -> c_int {
    guard_on([queue, session], || {
        // SAFETY: the caller's promise.
        let sql = unsafe { args::text_of(sql, sql_size, "sql") }?;
        submit(queue, token, || {
            Ok(Work::Prepare(
                object::<SharedSession>(session)?,
                memory::copy_text(sql, "a statement")?,
            ))
        })
    })
}

/// Queues an asynchronous dqlitepy_statement_exec with the currently bound values. The statement can be rebound, submitted again
/// or finalized at once.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param statement the statement
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_statement_exec(
    queue: dqlitepy_handle,
    token: u64,
    statement: dqlitepy_handle,
) -> c_int {
    guard_on([queue, statement], || {
        submit(queue, token, || {
            Ok(Work::Exec(object::<PreparedStatement>(statement)?.with_values()?))
        })
    })
}

/// Queues an asynchronous dqlitepy_statement_query with the currently bound values. The result's `handle` refers to the rows,
/// which behave as those of dqlitepy_queue_session_query.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param statement the statement
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_statement_query(
    queue: dqlitepy_handle,
    token: u64,
    statement: dqlitepy_handle,
) -> c_int {
    guard_on([queue, statement], || {
        submit(queue, token, || {
            Ok(Work::Query(object::<PreparedStatement>(statement)?.with_values()?))
        })
    })
}

/// Queues an asynchronous dqlitepy_statement_exec_batch. This consumes the parameter sets added with
/// dqlitepy_statement_add_batch.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param statement the statement
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_statement_exec_batch(
    queue: dqlitepy_handle,
    token: u64,
    statement: dqlitepy_handle,
) -> c_int {
    guard_on([queue, statement], || {
        submit(queue, token, || {
            Ok(Work::Batch(object::<PreparedStatement>(statement)?.with_batch()?))
        })
    })
}

/// Queues an asynchronous dqlitepy_session_run_whole with the currently bound values. The statements can be rebound or finalized at
/// once.
///
/// The result's `handle` refers to the rows of the first statement, and dqlitepy_rows_next_result gives those of the others. No call
/// on them blocks. After a failure, `tail` is the position of the statement that has caused it, counted from 1, or else 0.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param statements `count` statements of this session, as from dqlitepy_session_prepare_unchecked
/// @param count the number of statements
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `statements` is NULL or has `count` readable entries.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_run_whole(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    statements: *const dqlitepy_handle,
    count: u64,
) -> c_int {
    guard_on([queue, session], || {
        // SAFETY: the caller's promise.
        let handles = unsafe { args::list(statements, count, "statements") }?;
        submit(queue, token, || {
            let all = handles.iter().map(|it| object::<PreparedStatement>(*it)?.with_values());
            Ok(Work::Whole(object(session)?, memory::collect(all, "statements")?))
        })
    })
}

/// Takes the next statement's rows from a result of dqlitepy_queue_session_run_whole. Closing rows discards the later results that
/// were not taken from them.
///
/// @param rows the rows of one statement, which stay open
/// @param next_out receives the next rows, which the caller closes with dqlitepy_rows_close. 0 after the last statement, for other
///   rows, at a second call and on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID, DQLITEPY_NOTFOUND, or DQLITEPY_UNKNOWN if the results were lost for lack of memory
///
/// # Safety
/// `next_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_next_result(rows: dqlitepy_handle, next_out: *mut dqlitepy_handle) -> c_int {
    guard_always_on(
        rows,
        // SAFETY: the caller's promise.
        with(unsafe { args::out(next_out, "next_out") }, |out| {
            let later = std::mem::take(&mut *object::<ResultRows>(rows)?.later.lock());
            *out = first_result(later)?;
            Ok(())
        }),
    )
}

/// Returns a handle for the first result of a committed transaction, which then owns the others.
fn first_result(mut results: VecDeque<ResultRows>) -> Result<dqlitepy_handle> {
    let Some(mut first) = results.pop_front() else {
        return Ok(0);
    };
    *first.later.get_mut() = results;
    handle::insert(first).map_err(|error| without_rows(true, error))
}

/// Requests the next rows of a query after a read has returned DQLITEPY_MORE. The caller can continue reading once this request
/// completes with DQLITEPY_OK.
///
/// The library holds only one response from the node in memory at a time: about 64 KiB of rows, or a single larger row.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param rows the rows
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_rows_more(queue: dqlitepy_handle, token: u64, rows: dqlitepy_handle) -> c_int {
    guard_on([queue, rows], || {
        submit(queue, token, || Ok(Work::LoadRows(object::<ResultRows>(rows)?)))
    })
}

/// Queues an asynchronous dqlitepy_rows_close. Rows that were read to DQLITEPY_DONE can also be closed directly with
/// dqlitepy_rows_close, which then does not block.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param rows the rows, whose handle and borrowed values are invalid from now on
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_rows_close(queue: dqlitepy_handle, token: u64, rows: dqlitepy_handle) -> c_int {
    guard_release([queue, rows], || {
        submit(queue, token, || {
            Ok(Work::CloseRows(handle::remove::<ResultRows>(rows)?))
        })
    })
}

/// Reads the caller's SQL and parameter values. Returns the SQL text and a statement bound to the values. The statement is None
/// if there are no values.
///
/// # Safety
/// As for dqlitepy_queue_session_exec_batch.
pub(super) unsafe fn text_and_values<'a>(
    session: &Arc<SharedSession>,
    sql: *const c_char,
    sql_size: i64,
    values: *const dqlitepy_value,
    columns: u64,
    sets: u64,
) -> Result<(&'a str, Option<BoundStatement>)> {
    // SAFETY: the caller's promise.
    let text = unsafe { args::text_of(sql, sql_size, "sql") }?;
    // SAFETY: the caller's promise.
    let values = unsafe { args::list(values, columns.saturating_mul(sets), "values") }?;
    if values.is_empty() {
        return Ok((text, None));
    }
    // SAFETY: the caller's promise; an index that is no int is more than any statement has.
    let read = |(at, value)| unsafe { args::value(value, c_int::try_from(at).unwrap_or(c_int::MAX - 1) + 1) };
    // Not larger than the list, which lies in memory.
    let sets = values
        .chunks(columns as usize)
        .map(|set| set.iter().enumerate().map(read));
    BoundStatement::of_text(session, text, sets).map(|bound| (text, Some(bound)))
}

/// Writes `completion` to the caller's C struct. Creates a handle for any session, statement or rows in the result.
fn write(completion: Completion, place: &mut MaybeUninit<dqlitepy_completion>) {
    let place = place.write(dqlitepy_completion::default());
    // The place has the error.
    let _ = complete(place, completion.token, completion.outcome);
}

/// Fills a cleared result. Also returns the error that it has written there.
pub(super) fn complete(c: &mut dqlitepy_completion, token: u64, outcome: Result<Outcome>) -> Result<()> {
    c.token = token;
    outcome.and_then(|outcome| fill(c, outcome)).inspect_err(|error| {
        c.code = ret::code(error);
        c.sqlite_code = error.sqlite_code();
        c.message = alloc::into_c_string(message_of(error).into_bytes());
    })
}

fn hand_over(c: &mut dqlitepy_completion, Answer { bytes, rest }: Answer) -> Result<()> {
    let size = bytes.len();
    if size == 0 {
        return Ok(());
    }
    let rows = rest.map_or(Ok(0), rows_handle)?;
    let block = alloc::into_block(bytes);
    if block.is_null() {
        drop(handle::remove::<ResultRows>(rows));
        return Err(without_rows(true, memory::none_for(size, "the answer")));
    }
    (c.message, c.tail, c.handle) = (block, size as u64, rows);
    Ok(())
}

fn fill(c: &mut dqlitepy_completion, outcome: Outcome) -> Result<()> {
    match outcome {
        Outcome::Done => {}
        Outcome::Changed(changes) => {
            (c.last_insert_id, c.tail) = (changes.rowid.unwrap_or(0), changes.rowid.is_some().into());
            c.rows_affected = changes.rows_affected;
        }
        Outcome::Session(session) => c.handle = handle::insert(*session)?,
        Outcome::Prepared(statement, tail) => {
            c.handle = statement.map_or(Ok(0), handle::insert)?;
            c.tail = tail as u64;
        }
        Outcome::Rows(rows) => c.handle = rows_handle(rows)?,
        Outcome::Committed(results) => c.handle = first_result(results.into())?,
        Outcome::FailedAt(position, error) => {
            c.tail = position as u64 + 1;
            return Err(error);
        }
        Outcome::Answer(answer) => hand_over(c, answer)?,
        Outcome::Version(version) => c.tail = version,
    }
    Ok(())
}
