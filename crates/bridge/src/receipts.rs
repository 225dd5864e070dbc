//! Exposes the `receipts` module to the C glue code. A receipt is the result of a write, stored in the write's log entry so that
//! a client that has lost the response can ask for the result later.
//!
//! vendor/glue/rust_functions.h declares the functions as hidden, so the library does not export them. The glue holds the event
//! loop's lock during each call and passes only pointers that are valid for the call, which makes the references in the
//! signatures sound.

use std::alloc::{Layout, alloc};
use std::ffi::c_void;
use std::ptr::{self, NonNull};
use std::slice;

use crate::boundary::{or_default, or_fail_node};
use dqlitepy_core::receipts::{Outcome, Question, Receipt, Standing, Table, trailer_size, write_trailer};

/// A nullable byte slice.
#[repr(C)]
#[derive(Clone, Copy)]
struct Bytes {
    start: *const u8,
    size: usize,
}

impl Bytes {
    /// Borrows the bytes. Returns None if `start` is NULL.
    ///
    /// # Safety
    /// `start` is NULL, or points to `size` bytes that stay as they are while the result is used.
    unsafe fn get<'a>(self) -> Option<&'a [u8]> {
        // SAFETY: the caller's promise.
        (!self.start.is_null()).then(|| unsafe { slice::from_raw_parts(self.start, self.size) })
    }
}

/// A `Receipt` in the form that C can read.
#[repr(C)]
struct RawReceipt {
    writer: u64,
    request: u64,
    last_rowid: i64,
    changes: u64,
    code: u32,
    payload: Bytes,
}

impl RawReceipt {
    fn get(&self) -> Receipt<'_> {
        Receipt {
            writer: self.writer,
            request: self.request,
            last_rowid: self.last_rowid,
            changes: self.changes,
            code: self.code,
            // SAFETY: the glue keeps the payload of a receipt as long as the receipt.
            payload: unsafe { self.payload.get() },
        }
    }
}

/// NULL: memory is short.
// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_receipts_new() -> Option<Box<Table>> {
    or_default(|| {
        // SAFETY: the layout is not empty, and it is the one that Box frees. Box::new would abort if memory is short.
        unsafe {
            let place = NonNull::new(alloc(Layout::new::<Table>()).cast::<Table>())?;
            place.write(Table::default());
            Some(Box::from_raw(place.as_ptr()))
        }
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_receipts_free(table: Option<Box<Table>>) {
    or_default(|| {
        drop(table);
    });
}

/// Returns the size of the bytes that follow an entry's pages, and writes them unless `out` is NULL.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_receipts_encode(receipts: *const RawReceipt, count: usize, out: *mut u8) -> usize {
    or_fail_node(|| {
        let receipts = || {
            // SAFETY: the glue passes `count` receipts, at least one.
            unsafe { slice::from_raw_parts(receipts, count) }
                .iter()
                .map(RawReceipt::get)
        };
        let size = trailer_size(receipts());
        if !out.is_null() {
            // SAFETY: the glue has asked for the size before, and passes so much room.
            write_trailer(receipts(), unsafe { slice::from_raw_parts_mut(out, size) });
        }
        size
    })
}

/// This entry was applied. Without a command, a snapshot has replaced all entries up to it.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_receipts_note(table: &mut Table, index: u64, command: Bytes) {
    or_fail_node(|| {
        // SAFETY: the glue passes the bytes of an entry, or NULL.
        match unsafe { command.get() } {
            Some(command) => table.note(index, command),
            None => table.skip_to(index),
        }
    });
}

/// The kind of an `Outcome`. The answer to OUTCOME carries these numbers.
#[derive(Default)]
#[repr(C)]
enum RawOutcome {
    #[default]
    NotYet = 0,
    Applied = 1,
    NotApplied = 2,
    Forgotten = 3,
}

/// Sets the question's fence for GLUE_NOT_YET, and `found` for GLUE_APPLIED. `command` returns an entry of `log` if it is in
/// memory, with a size of 0 if it is no command.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_receipts_outcome(
    table: &Table,
    question: &mut Question,
    node: &Standing,
    command: unsafe extern "C" fn(log: *mut c_void, index: u64) -> Bytes,
    log: *mut c_void,
    found: &mut RawReceipt,
) -> RawOutcome {
    or_fail_node(|| {
        /// A placeholder command that carries no write results. It is used for log entries that are not commands, such as
        /// membership changes.
        const NO_COMMAND: &[u8] = &[0; 8];
        // SAFETY: the glue passes a function for this log, whose entries stay while the caller has the loop lock.
        let command =
            |index| unsafe { command(log, index).get() }.map(|bytes| if bytes.is_empty() { NO_COMMAND } else { bytes });
        match table.outcome(question, node, command) {
            Outcome::NotYet { fence } => {
                question.fence = fence;
                RawOutcome::NotYet
            }
            Outcome::Applied(receipt) => {
                *found = RawReceipt {
                    writer: receipt.writer,
                    request: receipt.request,
                    last_rowid: receipt.last_rowid,
                    changes: receipt.changes,
                    code: receipt.code,
                    payload: Bytes {
                        start: receipt.payload.map_or(ptr::null(), <[u8]>::as_ptr),
                        size: receipt.payload.unwrap_or_default().len(),
                    },
                };
                RawOutcome::Applied
            }
            Outcome::NotApplied => RawOutcome::NotApplied,
            Outcome::Forgotten => RawOutcome::Forgotten,
        }
    })
}
