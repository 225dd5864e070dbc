//! Turns the results of the page store into codes and messages for C.

use std::ffi::{c_char, c_int};
use std::ptr::NonNull;

use dqlitepy_core::store::{Fault, Result};

use crate::boundary::{caught, write_text};

/// The size in bytes of the glue's buffers for error messages.
const REASON_SIZE: usize = 600;

/// A C buffer of `REASON_SIZE` bytes for the message of a failure.
pub(super) type Reason = Option<NonNull<c_char>>;

/// The result code of a store operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(C)]
pub(super) enum Outcome {
    Done,
    WouldBlock,
    NoMemory,
    Damaged,
    DiskFull,
    WriteFailed,
    /// An error after which the node must stop.
    Fatal,
    Malformed,
    Refused,
}

impl Outcome {
    fn of(fault: &Fault) -> Self {
        match fault {
            Fault::WouldBlock => Self::WouldBlock,
            Fault::NoMemory => Self::NoMemory,
            Fault::DamagedPage(_) | Fault::DamagedNode | Fault::DamagedEntry => Self::Damaged,
            Fault::DiskFull => Self::DiskFull,
            Fault::Write(_) | Fault::Peer(_) => Self::WriteFailed,
            Fault::Sync(_) => Self::Fatal,
            Fault::Malformed(_) => Self::Malformed,
            Fault::Refused(_) => Self::Refused,
        }
    }
}

/// Returns SQLite's result code for a fault. The code is never SQLITE_IOERR, because clients take that to mean that a write's
/// outcome is unknown.
pub(super) fn sqlite_code(fault: &Fault) -> c_int {
    const NOMEM: c_int = 7;
    const CORRUPT: c_int = 11;
    const FULL: c_int = 13;
    match fault {
        Fault::NoMemory => NOMEM,
        Fault::DiskFull | Fault::Write(_) | Fault::Sync(_) | Fault::Refused(_) => FULL,
        Fault::WouldBlock
        | Fault::DamagedPage(_)
        | Fault::DamagedNode
        | Fault::DamagedEntry
        | Fault::Malformed(_)
        | Fault::Peer(_) => CORRUPT,
    }
}

/// Runs `body` and converts its result to a code for C. After a panic or any error but `WouldBlock`, writes a message to
/// `reason`.
#[inline]
pub(super) fn reported(reason: Reason, body: impl FnOnce() -> Result<()>) -> Outcome {
    let (outcome, message) = match caught(body) {
        Some(Ok(())) => return Outcome::Done,
        Some(Err(Fault::WouldBlock)) => return Outcome::WouldBlock,
        Some(Err(fault)) => (Outcome::of(&fault), fault.to_string()),
        None => (
            Outcome::Fatal,
            "a bug in libdqlitepy caused a panic; please report it".into(),
        ),
    };
    if let Some(reason) = reason {
        // SAFETY: see `Reason`.
        write_text(&message, unsafe { reason.cast::<[c_char; REASON_SIZE]>().as_mut() });
    }
    outcome
}
