//! Connects the log store (`raft_log`) to vendor/glue/storage/log_*.c.
//!
//! The C code passes only pointers that are valid during the call, so they are declared as references.

mod directory;
mod requests;
pub(crate) mod running;
mod start;

use std::ffi::c_char;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::slice;
use std::sync::Arc;
use std::thread::JoinHandle;

use parking_lot::Mutex;

use super::boundary::caught;
use super::write_text;
use crate::raft_log::entries::LogEntry;
use crate::raft_log::{Append, Job, Loaded, LogStore, Queue};
use directory::Directory;
use running::RunningLog;

struct Log {
    path: PathBuf,
    directory: Arc<Directory>,
    store: Arc<LogStore>,
    running: Arc<RunningLog>,
    loaded: Mutex<Option<Loaded>>,
    /// None until the start. Only the holder of the loop lock uses it.
    queue: Mutex<Option<Queue<Request>>>,
    /// The running job of each `Lane`.
    jobs: [Mutex<Option<Job>>; 3],
    recorder: Mutex<Option<JoinHandle<()>>>,
}

/// Has the layout of `struct raft_buffer`.
#[derive(Clone, Copy)]
#[repr(C)]
struct Piece {
    start: *const u8,
    size: usize,
}

impl Piece {
    fn of(bytes: &[u8]) -> Self {
        Self {
            start: if bytes.is_empty() {
                std::ptr::null()
            } else {
                bytes.as_ptr()
            },
            size: bytes.len(),
        }
    }

    fn bytes(&self) -> &[u8] {
        match self.size {
            0 => &[],
            // SAFETY: the bytes of a buffer from C live as long as the buffer.
            size => unsafe { slice::from_raw_parts(self.start, size) },
        }
    }
}

/// Has the layout of `struct raft_entry`.
#[repr(C)]
struct Entry {
    term: u64,
    kind: u16,
    is_local: bool,
    data: Piece,
    /// The allocation that holds the data.
    batch: *const u8,
}

/// A `struct raft_io_append` with its entries.
struct Request {
    request: *mut std::ffi::c_void,
    entries: *const Entry,
    count: usize,
    is_refused: bool,
}

impl Append for Request {
    fn is_refused(&self) -> bool {
        self.is_refused
    }

    fn entries(&self) -> impl Iterator<Item = LogEntry<'_>> {
        // SAFETY: raft keeps the entries unchanged until the request has ended.
        let entries = unsafe { slice::from_raw_parts(self.entries, self.count) };
        entries.iter().map(|it| LogEntry {
            term: it.term,
            kind: it.kind as u8,
            data: it.data.bytes(),
        })
    }
}

const REASON_SIZE: usize = 256;

/// A buffer for one of raft's error messages.
type Reason = [c_char; REASON_SIZE];

/// The result code of an operation of the log store.
#[repr(C)]
enum Outcome {
    Done,
    Failed,
    NoMemory,
    NoSpace,
    Damaged,
    Cancelled,
}

/// Runs `body`, and writes the message of a failure to `reason`.
#[inline]
fn reported(reason: &mut Reason, body: impl FnOnce() -> io::Result<()>) -> Outcome {
    let panicked = || {
        Err(io::Error::other(
            "a bug in libdqlitepy caused a panic; please report it",
        ))
    };
    let Err(error) = caught(body).unwrap_or_else(panicked) else {
        return Outcome::Done;
    };
    write_text(&error.to_string(), reason);
    match error.kind() {
        ErrorKind::OutOfMemory => Outcome::NoMemory,
        ErrorKind::StorageFull => Outcome::NoSpace,
        ErrorKind::InvalidData => Outcome::Damaged,
        ErrorKind::Interrupted => Outcome::Cancelled,
        _ => Outcome::Failed,
    }
}
