//! Exposes the undo records (`pages::Undo`) to the C glue code in vendor/glue/gateway/version_requests.c. They hold old versions
//! of changed pages, so that readers can see an earlier state of a database.

use std::ffi::{CStr, c_char, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{ptr, slice};

use super::{callbacks, sys};
use crate::engine::boundary::or_fail_node;
use crate::pages::{self, Current, Page, Position, Undo};

const _: () = assert!(sys::GLUE_MOST_FETCHED == pages::MOST_FETCHED);

pub(super) static FUNCTIONS: sys::glue_undo_functions = sys::glue_undo_functions {
    open: Some(open),
    keep: Some(keep),
    forget: Some(forget),
    describe: Some(describe),
    fetch: Some(fetch),
};

/// Calls `body` with the node's undo records, the database's name and a function that looks up its current pages. If `body`
/// panics, all undo records are discarded and the result is None.
///
/// # Safety
/// `database` comes from the glue, which holds the loop lock during the call.
unsafe fn with<T>(
    database: *const sys::glue_database,
    body: impl FnOnce(&mut Undo, &[u8], Current) -> Option<T>,
) -> Option<T> {
    // SAFETY: the caller's promise; see `callbacks`.
    let (database, callbacks, name) =
        unsafe { (*database, callbacks((*database).data), CStr::from_ptr((*database).name)) };
    let current = |numbers: &[u32]| {
        let mut found = vec![ptr::null::<c_void>(); numbers.len()];
        // SAFETY: both lists have this length. Pages have 4096 bytes, and do not change or move while the loop lock is held.
        unsafe {
            sys::glue_vfs_find_pages(
                database.vfs,
                database.name,
                numbers.as_ptr(),
                numbers.len(),
                found.as_mut_ptr(),
            );
            found.iter().map(|page| page.cast::<Page>().as_ref()).collect()
        }
    };
    let mut undo = callbacks.undo.lock();
    catch_unwind(AssertUnwindSafe(|| body(&mut undo, name.to_bytes(), &current))).unwrap_or_else(|_| {
        undo.forget(None);
        None
    })
}

unsafe extern "C" fn open(database: *const sys::glue_database, applied: u64) -> sys::glue_record {
    let open = |undo: &mut Undo, name: &[u8], _: Current| undo.open(name, applied).map(|it| (it.lineage, it.oldest));
    // SAFETY: the glue calls this.
    let (lineage, oldest) = unsafe { with(database, open) }.unwrap_or_default();
    sys::glue_record { lineage, oldest }
}

unsafe extern "C" fn keep(
    database: *const sys::glue_database,
    index: u64,
    numbers: *const u64,
    pages: *const *const c_void,
    count: usize,
) {
    // SAFETY: the glue passes `count` numbers and as many pages of 4096 bytes; without any the pointers may be NULL.
    unsafe {
        let numbers = if count == 0 {
            &[]
        } else {
            slice::from_raw_parts(numbers, count)
        };
        let first = numbers.iter().rposition(|number| *number == 1);
        let first = first.and_then(|at| (*pages.add(at)).cast::<Page>().as_ref());
        let budget = &callbacks((*database).data).budget;
        with(database, |undo, name, current| {
            undo.get(name)?;
            undo.set_allowance(budget.undo_allowance());
            undo.keep(name, index, numbers, first, current);
            Some(())
        });
    }
}

unsafe extern "C" fn forget(data: *mut c_void, database: *const c_char) {
    or_fail_node(|| {
        // SAFETY: see `callbacks`; the glue passes a string or NULL.
        let (callbacks, database) =
            unsafe { (callbacks(data), (!database.is_null()).then(|| CStr::from_ptr(database))) };
        callbacks.undo.lock().forget(database.map(CStr::to_bytes));
    });
}

unsafe extern "C" fn describe(
    database: *const sys::glue_database,
    since: u64,
    now: *const sys::glue_version,
    room: *mut u8,
) -> usize {
    // SAFETY: the glue calls this with a version and with room of this size.
    unsafe {
        let sys::glue_version { lineage, index, term } = *now;
        let now = Position {
            lineage,
            index,
            term,
            ..Position::default()
        };
        let room = slice::from_raw_parts_mut(room, ROOM);
        with(database, |undo, name, current| {
            Some(pages::describe(undo.get(name)?, since, now, current, room))
        })
        .unwrap_or(0)
    }
}

unsafe extern "C" fn fetch(
    database: *const sys::glue_database,
    index: u64,
    first: u32,
    count: u32,
    room: *mut u8,
) -> usize {
    // SAFETY: the glue calls this with room of this size.
    unsafe {
        let room = slice::from_raw_parts_mut(room, ROOM);
        with(database, |undo, name, current| {
            Some(pages::fetch(undo.get(name)?, index, first, count, current, room))
        })
        .unwrap_or(0)
    }
}

const ROOM: usize = sys::GLUE_LARGEST_PAGE_ANSWER as usize;
