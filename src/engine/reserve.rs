//! Wraps the emergency memory reserve (vendor/glue/node/memory_reserve.c), which serves small allocations when malloc fails.

use std::ptr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;
use std::time::Duration;

use crate::engine::sys;
use crate::error::{Error, Kind};

/// The maximum size of an allocation that may use all of the emergency memory reserve. Larger allocations may use only its first
/// half, and those of 1 MiB or more cannot use it.
const SMALL: usize = 64 << 10;

/// The largest alignment, in bytes, that a block from the reserve can satisfy.
pub(crate) const ALIGNMENT: usize = 128;

/// The size of the test allocation that checks whether memory is available again. It is roughly the heap memory that a new thread
/// needs.
const PROBE: usize = 256 << 10;

/// The retry interval of a small allocation while both malloc and the emergency reserve are exhausted.
const PAUSE: Duration = Duration::from_millis(1);
/// The maximum number of retries of a small allocation while memory is exhausted. After that the process aborts.
const PAUSES: u32 = 2_000;

/// Returns true if the process is out of memory: the emergency reserve is in use and malloc still fails. New API calls must then
/// be refused.
#[inline(always)]
pub(crate) fn is_short() -> bool {
    // SAFETY: a number that C changes by atomic operations only.
    let used = unsafe { AtomicU32::from_ptr(&raw mut sys::glue_reserve_used) };
    used.load(Ordering::Relaxed) != 0 && !has_come_back()
}

/// Returns the number of allocations that have failed in this process.
pub(super) fn failures() -> u32 {
    // SAFETY: a number that C changes by atomic operations only.
    unsafe { AtomicU32::from_ptr(&raw mut sys::glue_failed_allocations) }.load(Ordering::Relaxed)
}

/// Builds the `Error` for a failed startup from `reason`, the message of dqlite's C code. If an allocation failed during startup,
/// returns an out-of-memory error instead, because dqlite often misreports that failure as a damaged file. `before` is the value of
/// `failures()` before startup.
pub(super) fn explain_failed_start(reason: String, before: u32) -> Error {
    if failures() == before {
        let is_about_files = reason.contains("raft_start(): io:");
        let error = Error::internal(reason);
        return match is_about_files {
            true => error.with("dqlitepy doctor examines the directory"),
            false => error,
        };
    }
    Error::new(
        Kind::NoMemory,
        "too little memory: a node holds its log, and in memory mode its databases, in memory. Raise the limit of the process (ulimit -v, \
         LimitAS), or free memory, and start again with the same files",
    )
}

/// Returns true if memory is available again, which it tests by allocating `PROBE` bytes.
#[cold]
pub(crate) fn has_come_back() -> bool {
    // SAFETY: any size is allowed.
    unsafe { sys::glue_memory_has(PROBE) }
}

/// Returns false if there is no memory for this thread's thread-local variables. The caller must then not use any, because libc
/// allocates them on first use and aborts the process if that fails.
#[inline(always)]
pub(crate) fn thread_is_ready() -> bool {
    // SAFETY: it may be called at any time.
    unsafe { sys::glue_thread_is_ready() }
}

/// Allocates from the emergency reserve after malloc has failed. If the reserve has no room, an allocation of at most `SMALL`
/// bytes is retried for about two seconds. Returns NULL on failure.
#[cold]
pub(crate) fn take(size: usize) -> *mut u8 {
    if size > SMALL {
        // SAFETY: any size is allowed.
        return unsafe { sys::glue_reserve_take(size, 50) }.cast();
    }
    for _ in 0..PAUSES {
        // SAFETY: any size is allowed.
        let block = unsafe {
            let block = sys::glue_reserve_take(size, 100);
            if block.is_null() { libc::malloc(size) } else { block }
        };
        if !block.is_null() {
            return block.cast();
        }
        thread::sleep(PAUSE);
    }
    ptr::null_mut()
}

/// Returns true if the block comes from the emergency reserve rather than malloc. Only this library can free such a block.
pub(crate) fn holds(block: *const u8) -> bool {
    // SAFETY: only the address counts.
    unsafe { sys::glue_reserve_is_ours(block.cast()) }
}

/// Calls malloc, and returns NULL if it fails. Never uses the library's emergency memory reserve, because the application must be
/// able to release the block with libc's `free`.
pub(crate) fn host_malloc(size: usize) -> *mut u8 {
    // SAFETY: any size is allowed.
    unsafe { sys::glue_host_malloc(size) }.cast()
}
