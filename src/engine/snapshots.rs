//! Logs warnings that the engine does not log itself: a snapshot that could not be taken, or a database from a snapshot that
//! fails `PRAGMA quick_check`.
//!
//! The submodules decide when snapshots are taken, and build their content.

mod held_pages;
mod image;
mod schedule;

use std::ffi::{CStr, c_char, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;

use super::callbacks;
use crate::log;

pub(super) use image::replaced_bytes;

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

pub(super) unsafe extern "C" fn unchecked(data: *mut c_void, database: *const c_char, reason: *const c_char) {
    // SAFETY: see `callbacks`; the glue passes two strings.
    let (callbacks, database, reason) = unsafe { (callbacks(data), CStr::from_ptr(database), CStr::from_ptr(reason)) };
    let _ = catch_unwind(AssertUnwindSafe(|| {
        log::warn(format_args!(
            "the node at {} loaded the database {database:?} from a snapshot, and it does not pass quick_check: {reason:?}. \
             Unless its schema needs collations or functions of an application, repair or restore it",
            callbacks.address
        ));
    }));
}
