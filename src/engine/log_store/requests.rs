//! Exposes the log store's `Queue`, which needs the loop lock, and its jobs, which run on the threads for the disk.

use std::ffi::{c_int, c_void};
use std::io::{self, ErrorKind};
use std::{ptr, slice};

use super::{Entry, Log, Outcome, Piece, Reason, Request, reported};
use crate::engine::boundary::{or_default, or_fail_node};
use crate::engine::lz4;
use crate::engine::store::failures;
use crate::raft_log::trailer::Content;
use crate::raft_log::{Job, NewSnapshot, Queue, Step};

#[derive(Default)]
#[repr(C)]
enum Kind {
    #[default]
    Wait,
    Write,
    Prepare,
    Snapshot,
    OtherJob,
    Closed,
}

/// The glue's next action. `fd`, `offset` and `size` describe a write, and `lane` belongs to a job.
#[derive(Default)]
#[repr(C)]
struct NextStep {
    kind: Kind,
    fd: c_int,
    offset: usize,
    size: usize,
    lane: usize,
}

/// A snapshot to store.
#[repr(C)]
struct Snapshot {
    term: u64,
    index: u64,
    id: u64,
    trailing: u64,
    configuration_index: u64,
    configuration: Piece,
    pieces: *const Piece,
    count: usize,
    is_compressed: bool,
}

#[inline]
fn with_queue<T: Default>(log: &Log, body: impl FnOnce(&mut Queue<Request>) -> T) -> T {
    or_fail_node(|| log.queue.lock().as_mut().map(body).unwrap_or_default())
}

/// If `body` fails, the node must not continue.
#[inline]
fn vital(
    log: &Log,
    reason: &mut Reason,
    body: impl FnOnce(&mut Queue<Request>) -> Result<(), &'static str>,
) -> Outcome {
    reported(reason, || {
        body(log.queue.lock().as_mut().ok_or(ErrorKind::NotConnected)?).map_err(io::Error::other)
    })
}

// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_queue_append(
    log: &Log,
    request: *mut c_void,
    entries: *const Entry,
    count: usize,
    is_refused: bool,
    reason: &mut Reason,
) -> Outcome {
    reported(reason, || {
        let mut queue = log.queue.lock();
        Ok(queue.as_mut().ok_or(ErrorKind::NotConnected)?.append(Request {
            request,
            entries,
            count,
            is_refused,
        })?)
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_queue_truncate(log: &Log, index: u64, reason: &mut Reason) -> Outcome {
    vital(log, reason, |queue| queue.truncate(index))
}

#[unsafe(no_mangle)]
extern "C" fn glue_queue_snapshot(log: &Log, index: u64, replaces_log: bool) {
    with_queue(log, |queue| queue.snapshot(index, replaces_log));
}

#[unsafe(no_mangle)]
extern "C" fn glue_queue_close(log: &Log, cancelled: c_int) {
    log.store.cancel_snapshot();
    with_queue(log, |queue| queue.close(cancelled));
}

/// Returns the next append that has ended, or NULL.
#[unsafe(no_mangle)]
extern "C" fn glue_queue_take_ended(log: &Log, status: &mut c_int) -> *mut c_void {
    with_queue(log, Queue::take_ended).map_or(ptr::null_mut(), |(append, result)| {
        *status = result;
        append.request
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_queue_next_step(log: &Log) -> NextStep {
    with_queue(log, |queue| {
        let mut step = NextStep::default();
        if queue.wants_to_write() {
            log.running.notice_removals();
        }
        queue.refuses_commands = log.store.refuses_commands();
        match queue.next_step() {
            None => {}
            Some(Step::Closed) => step.kind = Kind::Closed,
            Some(Step::Write { offset, size }) => {
                (step.kind, step.offset, step.size) = (Kind::Write, offset, size);
                step.fd = queue.file().and_then(|file| file.descriptor()).unwrap_or(-1);
            }
            Some(Step::Run(job)) => {
                step.kind = match job {
                    Job::Prepare(..) => Kind::Prepare,
                    Job::Snapshot => Kind::Snapshot,
                    _ => Kind::OtherJob,
                };
                step.lane = job.lane() as usize;
                *log.jobs[step.lane].lock() = Some(job);
            }
        }
        step
    })
}

/// Lowers `size` to the number of bytes to write.
#[unsafe(no_mangle)]
extern "C" fn glue_queue_fill(log: &Log, buffer: *mut u8, size: &mut usize, reason: &mut Reason) -> Outcome {
    // SAFETY: the glue passes so many initialised bytes, which no write is using.
    let buffer = unsafe { slice::from_raw_parts_mut(buffer, *size) };
    vital(log, reason, |queue| queue.fill(buffer).map(|filled| *size = filled))
}

#[unsafe(no_mangle)]
extern "C" fn glue_queue_write_ended(log: &Log, buffer: &Piece, status: c_int) {
    with_queue(log, |queue| {
        queue.write_ended(buffer.bytes(), status, &log.store.recorder);
        log.running.note_write();
    });
}

#[unsafe(no_mangle)]
extern "C" fn glue_queue_job_ended(log: &Log, lane: usize, status: c_int, reason: &mut Reason) -> Outcome {
    vital(log, reason, |queue| {
        if log.store.has_lost_files() {
            log.running.wake();
        }
        queue.job_ended(
            log.jobs[lane].lock().take().ok_or("a job of the log has ended twice")?,
            status,
        )
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_files_run_job(log: &Log, lane: usize, reason: &mut Reason) -> Outcome {
    reported(reason, || {
        log.store
            .run(log.jobs[lane].lock().as_mut().ok_or(ErrorKind::InvalidInput)?)
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_files_store_snapshot(log: &Log, snapshot: &Snapshot, reason: &mut Reason) -> Outcome {
    reported(reason, || {
        // SAFETY: the glue passes so many buffers.
        let pieces = (0..snapshot.count).map(|at| unsafe { &*snapshot.pieces.add(at) }.bytes());
        let mut content = Content::default();
        pieces.clone().for_each(|piece| content.add(piece));
        let Snapshot {
            term,
            index,
            id,
            trailing,
            configuration_index,
            ..
        } = *snapshot;
        let configuration = snapshot.configuration.bytes();
        let new = NewSnapshot {
            term,
            index,
            id,
            configuration,
            configuration_index,
            content,
            trailing,
        };
        log.store.store_snapshot(&new, |draft| match snapshot.is_compressed {
            true => lz4::compress(pieces, |bytes| draft.write([bytes])),
            false => draft.write(pieces),
        })
    })
}

/// Reports the errno of a failed write to a segment.
#[unsafe(no_mangle)]
extern "C" fn glue_files_write_failed(log: &Log, code: c_int) {
    or_default(|| {
        failures::report(
            &log.path,
            "appending to",
            "the log",
            &io::Error::from_raw_os_error(code),
        );
    });
}
