//! Logs failed snapshots, because dqlite's C code does not log them.

use std::ffi::{CStr, c_char, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;

use super::callbacks::callbacks;
use crate::log;

pub(super) unsafe extern "C" fn failed(data: *mut c_void, reason: *const c_char) {
    // SAFETY: see `callbacks`; the glue passes a string.
    let (callbacks, reason) = unsafe { (callbacks(data), CStr::from_ptr(reason)) };
    let failures = callbacks.snapshot_failures.fetch_add(1, Ordering::Relaxed) + 1;
    // The engine tries again with every commit.
    if failures.is_power_of_two() {
        let _ = catch_unwind(AssertUnwindSafe(|| {
            log::warn(format_args!(
                "the node at {} could not take a snapshot (failure {failures}): {}. Its log grows until one succeeds; check \
                 its disk space and memory",
                callbacks.address,
                reason.to_string_lossy()
            ));
        }));
    }
}
