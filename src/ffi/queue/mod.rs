//! Exports the non-blocking request queue API. Each function copies the caller's arguments before it returns.
//!
//! This file has the queue itself. `sessions`, `statements` and `rows` submit requests, and `completions` converts their results.

mod completions;

// The header has the functions in this order.
mod sessions;

mod statements;

mod rows;

use std::ffi::c_int;

use crate::error::{Error, Kind, Result};
use crate::ffi::guard::{guard, guard_always_on, guard_release, remove_with_error, with};
use crate::ffi::{args, dqlitepy_completion, dqlitepy_handle, object};
use crate::handle;
use crate::queue::{Outcome, Queue, Work};
use completions::write;

pub(super) use completions::complete;
pub(super) use statements::text_and_values;

/// Reserves a slot in the queue, then submits the request that the closure `work` creates.
pub(super) fn submit(queue: dqlitepy_handle, token: u64, work: impl FnOnce() -> Result<Work>) -> Result<()> {
    let place = object::<Queue>(queue)?.reserve()?;
    place.submit(token, work()?)
}

/// Submits a blocking call that needs no session.
pub(super) fn submit_call(
    queue: dqlitepy_handle,
    token: u64,
    call: impl FnOnce() -> Result<Outcome> + Send + 'static,
) -> Result<()> {
    submit(queue, token, || Ok(Work::Call(None, Box::new(call))))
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
/// A short SELECT may be answered in the call that submits it, if its session has no transaction, no unfinished request and no
/// running call, and this process has the pages and has compiled the text. That call waits for nothing, and leaves the statement to
/// a thread after 1 ms. A queue spends at most 2 ms in this way between two polls. The result arrives like any other, so poll right
/// after submitting, and return to the event loop regularly.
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
