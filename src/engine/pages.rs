//! Exposes the `pages` module to the C glue code in vendor/glue/gateway/page_requests.c: tracking which pages have changed, and
//! validating the pages that a client commits.

use std::ffi::{CStr, c_char, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{ptr, slice};

use super::{callbacks, sys};
use crate::engine::boundary::or_fail_node;
use crate::pages::{Commit, Version};

pub(super) static FUNCTIONS: sys::glue_page_functions = sys::glue_page_functions {
    note: Some(note),
    forget: Some(forget),
    list: Some(list),
    check: Some(check),
};

unsafe extern "C" fn note(data: *mut c_void, database: *const c_char, index: u64, numbers: *const u64, count: usize) {
    // SAFETY: see `callbacks`; the glue passes a string and `count` numbers, at least one.
    let (callbacks, database, numbers) = unsafe {
        (
            callbacks(data),
            CStr::from_ptr(database),
            slice::from_raw_parts(numbers, count),
        )
    };
    let mut histories = callbacks.histories.lock();
    if catch_unwind(AssertUnwindSafe(|| histories.note(database.to_bytes(), index, numbers))).is_err() {
        histories.forget(None);
    }
}

unsafe extern "C" fn forget(data: *mut c_void, database: *const c_char) {
    or_fail_node(|| {
        // SAFETY: see `callbacks`; the glue passes a string or NULL.
        let (callbacks, database) =
            unsafe { (callbacks(data), (!database.is_null()).then(|| CStr::from_ptr(database))) };
        callbacks.histories.lock().forget(database.map(CStr::to_bytes));
    });
}

unsafe extern "C" fn list(
    data: *mut c_void,
    database: *const c_char,
    lineage: u64,
    index: u64,
    numbers: *mut u32,
    count: *mut usize,
) -> u64 {
    // SAFETY: see `callbacks`; the glue passes a string, a count of at least 1, and as many initialised numbers.
    let (callbacks, database, numbers, count) = unsafe {
        let numbers = slice::from_raw_parts_mut(numbers, *count);
        (callbacks(data), CStr::from_ptr(database), numbers, &mut *count)
    };
    let since = Version { lineage, index };
    let listed = catch_unwind(AssertUnwindSafe(|| {
        callbacks.histories.lock().list(database.to_bytes(), since, numbers)
    }));
    let (lineage, listed) = listed.unwrap_or_default();
    *count = listed;
    lineage
}

unsafe extern "C" fn check(
    raw: *mut sys::glue_page_commit,
    first: u64,
    bytes: *const u8,
    size: usize,
) -> *const c_char {
    // SAFETY: the glue passes a whole struct, and NULL or `size` readable bytes.
    let (raw, bytes) = unsafe {
        (
            &mut *raw,
            (!bytes.is_null()).then(|| slice::from_raw_parts(bytes, size)),
        )
    };
    let mut commit = Commit {
        old_size: raw.old_size,
        size: raw.size,
        last: raw.last,
        count: raw.count,
    };
    let checked = catch_unwind(AssertUnwindSafe(|| match bytes {
        Some(bytes) => commit.add(first, bytes),
        None => commit.finish(),
    }));
    (raw.size, raw.last, raw.count) = (commit.size, commit.last, commit.count);
    let refusal = checked.unwrap_or(Err(c"the check of the pages failed")).err();
    refusal.map_or(ptr::null(), CStr::as_ptr)
}
