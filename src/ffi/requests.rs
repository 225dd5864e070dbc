//! Exports requests, which let a driver run statements and read their results with one foreign call.

use std::ffi::{c_char, c_int, c_uint, c_void};
use std::sync::Arc;
use std::time::Duration;

use crate::db::{Action, Manner, Mode, ResultRows, SharedSession, Wanted};
use crate::error::{Error, Result};
use crate::ffi::guard::{check_memory, guard, guard_always_on, guard_on, with};
use crate::ffi::queue::{complete, submit};
use crate::ffi::{alloc, args, dqlitepy_completion, dqlitepy_handle, object};
use crate::queue::{Outcome, Queue, Work};
use crate::{memory, open};

/// Action of a request: runs its single entry.
pub const DQLITEPY_REQUEST_RUN: c_int = 0;
/// Action of a request: runs its entries as dqlitepy_session_run_whole does.
pub const DQLITEPY_REQUEST_WHOLE: c_int = 1;
/// Action of a request: begins an IMMEDIATE transaction that no statement can commit.
pub const DQLITEPY_REQUEST_BEGIN: c_int = 2;
/// Action of a request: the same for a DEFERRED transaction.
pub const DQLITEPY_REQUEST_BEGIN_DEFERRED: c_int = 3;
/// Action of a request: the same for a read-only transaction.
pub const DQLITEPY_REQUEST_BEGIN_READ_ONLY: c_int = 4;
/// Action of a request: commits. After any failure, send DQLITEPY_REQUEST_ROLLBACK.
pub const DQLITEPY_REQUEST_COMMIT: c_int = 5;
/// Action of a request: ends any transaction, and also succeeds without one. It can fail as dqlitepy_session_rollback.
pub const DQLITEPY_REQUEST_ROLLBACK: c_int = 6;
/// Flag of a request: the answer has only the changes.
pub const DQLITEPY_REQUEST_NO_ROWS: c_int = 16;
/// Flag of DQLITEPY_REQUEST_RUN: the answer has only the first rows of a long result.
pub const DQLITEPY_REQUEST_FIRST_ROWS: c_int = 32;
/// Flag of a request: an entry may hold several statements.
pub const DQLITEPY_REQUEST_SCRIPT: c_int = 64;
/// Flag of a request: statements that leave state in the session are refused with DQLITEPY_MISUSE.
pub const DQLITEPY_REQUEST_SHARED: c_int = 128;

/// Runs statements with their values, or begins or ends a transaction. docs/reference/requests.md has the formats and the rules.
///
/// @param session the session
/// @param number names the call for dqlitepy_session_cancel, and rises from call to call; 0 if it is never cancelled
/// @param how one action, such as DQLITEPY_REQUEST_RUN, plus any flags
/// @param request `size` bytes, which are read only during the call; may be NULL if `size` is 0
/// @param size the number of bytes
/// @param result_out receives the result, also after a failure. After a success `message` is the answer, of `tail` bytes, or NULL for
///   an empty one, and `handle` is 0 unless more rows follow. The caller frees `message` with dqlitepy_free, and closes `handle`
/// @note Blocks as dqlitepy_session_exec.
/// @return as dqlitepy_session_exec. For DQLITEPY_REQUEST_WHOLE as dqlitepy_session_run_whole, and `tail` is then the position of the
///   entry that has failed, from 1, or else 0
///
/// # Safety
/// `request` is NULL or has `size` readable bytes, and `result_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_request(
    session: dqlitepy_handle,
    number: u64,
    how: c_int,
    request: *const c_void,
    size: u64,
    result_out: *mut dqlitepy_completion,
) -> c_int {
    guard_always_on(
        session,
        // SAFETY: the caller's promise.
        with(unsafe { args::out(result_out, "result_out") }, |out| {
            // SAFETY: the caller's promise.
            let request = unsafe { args::bytes(request, size, "request") };
            complete(out, number, request.and_then(|it| run(session, number, how, it)))
        }),
    )
}

fn run(session: dqlitepy_handle, number: u64, how: c_int, request: &[u8]) -> Result<Outcome> {
    let how = manner(how)?;
    if how.action != Action::Rollback {
        check_memory()?;
    }
    let (session, mut failed) = (object::<SharedSession>(session)?, None);
    let answer = session
        .numbered
        .cover(number, || session.request(how, request, &mut failed));
    match (answer, failed) {
        (Err(error), Some(at)) => Ok(Outcome::FailedAt(at, error)),
        (answer, _) => answer.map(Outcome::Answer),
    }
}

/// Returns the next rows after an answer whose `handle` was not 0, in the same format.
///
/// @param rows that handle, which the caller still closes with dqlitepy_rows_close
/// @param number as for dqlitepy_session_request
/// @param result_out as for dqlitepy_session_request. Its `handle` is `rows` if still more follow, and otherwise 0
/// @note Blocks as dqlitepy_rows_step, but not if dqlitepy_queue_rows_more has completed since the last answer.
/// @return DQLITEPY_OK, or an error of dqlitepy_rows_step
///
/// # Safety
/// `result_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_rows_answer(
    rows: dqlitepy_handle,
    number: u64,
    result_out: *mut dqlitepy_completion,
) -> c_int {
    guard_always_on(
        rows,
        // SAFETY: the caller's promise.
        with(unsafe { args::out(result_out, "result_out") }, |out| {
            let packed = object::<ResultRows>(rows).and_then(|it| it.session().numbered.cover(number, || it.pack()));
            complete(out, number, packed.map(|it| next_rows(it, rows)))
        }),
    )
}

fn next_rows((bytes, has_more): (Vec<u8>, bool), rows: dqlitepy_handle) -> Outcome {
    Outcome::NextRows(bytes, if has_more { rows } else { 0 })
}

/// Queues an asynchronous dqlitepy_rows_answer, whose `result_out` is the queue's result.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param rows as for dqlitepy_rows_answer
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_queue_rows_answer(queue: dqlitepy_handle, token: u64, rows: dqlitepy_handle) -> c_int {
    guard_on([queue, rows], || {
        let found = object::<ResultRows>(rows)?;
        let session = Arc::clone(found.session());
        let pack = move || found.pack().map(|it| next_rows(it, rows));
        submit(queue, token, || Ok(Work::Call(Some(session), Box::new(pack))))
    })
}

/// Cancels the session's calls whose numbers are at most `number`, also those that have not begun.
///
/// A running call ends as after dqlitepy_session_interrupt, and a later one returns DQLITEPY_INTERRUPTED without running. Calls with a
/// higher number or with 0 are not affected, so a cancellation may also come too late.
///
/// @param session the session
/// @param number a number for dqlitepy_session_request or dqlitepy_rows_answer
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_session_cancel(session: dqlitepy_handle, number: u64) -> c_int {
    guard_always_on(session, || {
        let session = object::<SharedSession>(session)?;
        session.numbered.cancel(number, session.wake());
        Ok(())
    })
}

/// Tells a driver whether to repeat a transaction, by the rules of dqlitepy_session_run_transaction.
///
/// Call it after DQLITEPY_TRANSACTION_LOST and the DQLITEPY_REQUEST_ROLLBACK that follows, unless the user has cancelled a call.
///
/// @param session the session
/// @param attempts how often the transaction has run
/// @param elapsed_ms the milliseconds since its first attempt began
/// @param repeat_out receives 1 or 0
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_NOTFOUND or DQLITEPY_INVALID
///
/// # Safety
/// `repeat_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_session_may_repeat(
    session: dqlitepy_handle,
    attempts: c_uint,
    elapsed_ms: u64,
    repeat_out: *mut c_int,
) -> c_int {
    guard_always_on(
        session,
        // SAFETY: the caller's promise.
        with(unsafe { args::out(repeat_out, "repeat_out") }, |out| {
            let elapsed = Duration::from_millis(elapsed_ms);
            *out = object::<SharedSession>(session)?.may_repeat(attempts, elapsed).into();
            Ok(())
        }),
    )
}

/// Queues an asynchronous dqlitepy_session_request, whose `result_out` is the queue's result. Cancel it with dqlitepy_queue_cancel.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param session the session
/// @param how as for dqlitepy_session_request
/// @param request as for dqlitepy_session_request
/// @param size the number of bytes
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `request` is NULL or has `size` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_request(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    how: c_int,
    request: *const c_void,
    size: u64,
) -> c_int {
    guard_on([queue, session], || {
        // SAFETY: the caller's promise.
        let (how, request) = (manner(how)?, unsafe { args::bytes(request, size, "request") }?);
        submit(queue, token, || work_of(session, how, request))
    })
}

fn work_of(session: dqlitepy_handle, how: Manner, request: &[u8]) -> Result<Work> {
    let session = object(session)?;
    Ok(Work::Request(session, how, memory::copy(request, "a request")?))
}

/// As dqlitepy_queue_session_request, but copies the answer to `room` if the call answers the request itself, the whole answer fits,
/// and no other result waits in the queue. The request then has no result in the queue, and the call counts as a poll.
///
/// @param queue the queue
/// @param token is returned with the result, if that arrives through the queue
/// @param session the session
/// @param how as for dqlitepy_session_request
/// @param request as for dqlitepy_session_request
/// @param size the number of bytes
/// @param room after DQLITEPY_OK, holds the answer's size in 8 bytes, little-endian, and then the answer. The size is 0 if the result
///   arrives through the queue
/// @param room_size the bytes of `room`, 8 or more
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
/// @since 0.11.0
///
/// # Safety
/// `request` is NULL or has `size` readable bytes. `room` is NULL or has `room_size` writable bytes, outside the request.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_request_direct(
    queue: dqlitepy_handle,
    token: u64,
    session: dqlitepy_handle,
    how: c_int,
    request: *const c_void,
    size: u64,
    room: *mut c_void,
    room_size: u64,
) -> c_int {
    guard_on([queue, session], || {
        // SAFETY: the caller's promise.
        let (how, request) = (manner(how)?, unsafe { args::bytes(request, size, "request") }?);
        // SAFETY: the caller's promise.
        let room = unsafe { args::places(room.cast::<u8>(), room_size, "room") }?;
        let Some(most) = room.len().checked_sub(size_of::<u64>()) else {
            return Err(Error::invalid("room has less than the 8 bytes of an answer's size"));
        };
        let fits = |it: &Outcome| matches!(it, Outcome::Answer(it) if it.rest.is_none() && it.bytes.len() <= most);
        let place = object::<Queue>(queue)?.reserve()?;
        let answer = match place.submit_direct(token, work_of(session, how, request)?, fits)? {
            Some(Outcome::Answer(answer)) => answer.bytes,
            _ => Vec::new(),
        };
        for (place, byte) in room
            .iter_mut()
            .zip((answer.len() as u64).to_le_bytes().iter().chain(&answer))
        {
            place.write(*byte);
        }
        Ok(())
    })
}

/// Queues an asynchronous dqlitepy_open. The result's `handle` is the new session.
///
/// A cancellation takes effect when the node has started, and leaves it running. Relative paths depend on the working directory at the
/// time when the request runs.
///
/// @param queue the queue
/// @param token is returned with the result
/// @param uri as for dqlitepy_open
/// @note Does not block.
/// @return as described for dqlitepy_queue_open
///
/// # Safety
/// `uri` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_queue_session_open_uri(
    queue: dqlitepy_handle,
    token: u64,
    uri: *const c_char,
) -> c_int {
    guard_on(queue, || {
        // SAFETY: the caller's promise.
        let uri = unsafe { args::text(uri, "uri") }?;
        submit(queue, token, || Ok(Work::OpenUri(memory::copy_text(uri, "a URI")?)))
    })
}

/// Returns a URI that keeps the present meaning of `uri` when the working directory changes.
///
/// A pool calls this once, because its later sessions would otherwise begin an empty database in another directory.
///
/// @param uri as for dqlitepy_open. Only its syntax is checked
/// @param uri_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOMEM
///
/// # Safety
/// `uri` is NULL or a NUL-terminated string, and `uri_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_absolute_uri(uri: *const c_char, uri_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out_text(uri_out, "uri_out") }, |out| {
        // SAFETY: the caller's promise.
        let uri = unsafe { args::text(uri, "uri") }?;
        *out = alloc::handed_over(open::absolute(uri)?.into_bytes())?;
        Ok(())
    }))
}

fn manner(how: c_int) -> Result<Manner> {
    let wrong = || Error::invalid(format!("{how} is not an action of a request with flags that suit it"));
    let rows = how & (DQLITEPY_REQUEST_NO_ROWS | DQLITEPY_REQUEST_FIRST_ROWS);
    let (script, shared) = (how & DQLITEPY_REQUEST_SCRIPT, how & DQLITEPY_REQUEST_SHARED);
    let action = match (how & !(rows | script | shared), how) {
        (DQLITEPY_REQUEST_RUN, _) => Action::Run,
        (DQLITEPY_REQUEST_WHOLE, _) => Action::Whole,
        (_, DQLITEPY_REQUEST_BEGIN) => Action::Begin(Mode::Immediate),
        (_, DQLITEPY_REQUEST_BEGIN_DEFERRED) => Action::Begin(Mode::Deferred),
        (_, DQLITEPY_REQUEST_BEGIN_READ_ONLY) => Action::Begin(Mode::ReadOnly),
        (_, DQLITEPY_REQUEST_COMMIT) => Action::Commit,
        (_, DQLITEPY_REQUEST_ROLLBACK) => Action::Rollback,
        _ => return Err(wrong()),
    };
    let rows = match rows {
        0 => Wanted::All,
        DQLITEPY_REQUEST_NO_ROWS => Wanted::None,
        DQLITEPY_REQUEST_FIRST_ROWS if action == Action::Run => Wanted::First,
        _ => return Err(wrong()),
    };
    Ok(Manner {
        action,
        rows,
        is_script: script != 0,
        is_shared: shared != 0,
    })
}
