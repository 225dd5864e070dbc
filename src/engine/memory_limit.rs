//! Exposes a node's memory budget to the C glue code. The C files that call these functions declare and document them.
//!
//! The declarations have hidden visibility, so the library does not export the functions. The argument `node` points to the
//! node's `Callbacks`. It is NULL if the C engine runs without a Rust node, as in benches/engine.rs. There is no memory limit in
//! that case.

use std::ffi::c_char;

use libsqlite3_sys as ffi;

use super::boundary::{caught, or_default};
use super::{Callbacks, sqlite_heap, sys, write_text};
use crate::memory::{Budget, Refusal, StatementMemory};

type Node<'a> = Option<&'a Callbacks>;

/// A C buffer that receives the error message when an operation is refused because of the memory limit.
type Reason = [c_char; sys::GLUE_ERRMSG_SIZE as usize];

/// While SQLite's heap is smaller, statements save the time to ask for the budget.
const SMALL_HEAP: u64 = 8 << 20;
/// A connection may always keep a page cache of this size, which suffices for lookups by key.
const SMALL_CACHE: u64 = 256 << 10;

/// Calls `body` with the node's memory budget. Returns None if `node` is NULL or `body` panics.
fn with<T>(node: Node, body: impl FnOnce(&Budget) -> T) -> Option<T> {
    let budget = &node?.storage.budget;
    caught(|| body(budget))
}

fn admits(node: Node, reason: &mut Reason, check: impl FnOnce(&Budget) -> Result<(), Refusal>) -> bool {
    let refuse = |refusal: Refusal| write_text(&refusal.to_string(), reason);
    with(node, |budget| check(budget).map_err(refuse).is_ok()).unwrap_or(true)
}

// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_data(node: Node) -> u64 {
    with(node, Budget::data).unwrap_or(0)
}

#[unsafe(no_mangle)]
extern "C" fn glue_budget_log_allowance(node: Node) -> u64 {
    with(node, Budget::log_allowance).flatten().unwrap_or(u64::MAX)
}

#[unsafe(no_mangle)]
extern "C" fn glue_budget_started(node: Node, last_index: u64) {
    with(node, |budget| budget.started(last_index));
    if let Some(node) = node {
        node.storage.store.expect_replay(last_index);
    }
}

/// False: `reason` says why it does not fit.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_admits_snapshot(node: Node, size: u64, reason: &mut Reason) -> bool {
    admits(node, reason, |budget| budget.admit_snapshot(size))
}

#[unsafe(no_mangle)]
extern "C" fn glue_budget_images_fit(node: Node) -> bool {
    let fits = |budget: &Budget| {
        let replaced = || node.map_or(0, |node| node.storage.store.surplus());
        budget.spare().is_none_or(|spare| replaced() <= spare)
    };
    with(node, fits).unwrap_or(true)
}

#[unsafe(no_mangle)]
extern "C" fn glue_budget_spare(node: Node) -> u64 {
    with(node, Budget::spare).flatten().unwrap_or(u64::MAX)
}

/// False: readers may not keep so many bytes, and a warning was logged.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_admits_readers(node: Node, kept: u64) -> bool {
    with(node, |budget| budget.admits_readers(kept)).unwrap_or(true)
}

/// `growing` is the connection if the statement may add to its temporary tables, and otherwise NULL.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_budget_begin_statement(node: Node, growing: *mut ffi::sqlite3, taken: u64) {
    with(node, |budget| {
        let Some(allowance) = budget.statement_allowance() else {
            return;
        };
        let mut held = 0;
        // Many small statements can fill a temporary table in memory, so what the connection keeps of its pages counts too.
        if !growing.is_null() && sqlite_heap::total() > allowance {
            // SAFETY: the glue passes an open connection.
            unsafe {
                ffi::sqlite3_db_release_memory(growing);
                held = cache_size(growing);
            }
        }
        sqlite_heap::begin_statement(StatementMemory::new(allowance, taken, held));
    });
}

/// Empties the page cache after a statement if memory is short. Each idle connection would otherwise keep up to 2 MiB.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_budget_trim_cache(node: Node, conn: *mut ffi::sqlite3) {
    with(node, |budget| {
        let heap = sqlite_heap::total();
        let is_short = heap > SMALL_HEAP && budget.statement_allowance().is_some_and(|allowed| heap > allowed / 4);
        // SAFETY: the glue passes an open connection whose statement has ended.
        unsafe {
            if is_short && cache_size(conn) > SMALL_CACHE {
                ffi::sqlite3_db_release_memory(conn);
            }
        }
    });
}

/// Returns the bytes in a connection's page caches.
///
/// # Safety
/// The connection is open.
unsafe fn cache_size(conn: *mut ffi::sqlite3) -> u64 {
    let (mut bytes, mut unused) = (0, 0);
    // SAFETY: the caller's promise, and the outputs are writable.
    unsafe { ffi::sqlite3_db_status(conn, ffi::SQLITE_DBSTATUS_CACHE_USED, &mut bytes, &mut unused, 0) };
    bytes.cast_unsigned().into()
}

/// True: an allocation was refused.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_end_statement(taken: &mut u64) -> bool {
    or_default(|| {
        sqlite_heap::end_statement().is_some_and(|statement| {
            *taken = statement.taken();
            statement.was_refused()
        })
    })
}

#[unsafe(no_mangle)]
extern "C" fn glue_budget_explain_statement(node: Node, reason: &mut Reason) {
    admits(node, reason, |budget| Err(budget.refuse_statement()));
}

/// Whether this thread's statement may build an answer of this size.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_admits_answer(size: u64) -> bool {
    or_default(|| {
        let fits = sqlite_heap::take(size);
        sqlite_heap::give_back(if fits { size } else { 0 });
        fits
    })
}
