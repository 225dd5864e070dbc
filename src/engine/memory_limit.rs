//! Lets the glue ask a node's memory budget. vendor/glue/vfs/memory_limit.c declares and documents these functions.
//!
//! It declares them as hidden, so the library does not export them. Their first argument is the `data` of the node's options: its
//! `Callbacks`, or NULL for an engine without the library around it (benches/engine.rs), which has no limit.

use std::ffi::c_char;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::{Callbacks, snapshots, sys, write_text};
use crate::memory::{Budget, Refusal};

type Node<'a> = Option<&'a Callbacks>;

/// The place for the reason of a refusal.
type Reason = [c_char; sys::GLUE_ERRMSG_SIZE as usize];

/// Returns None after a panic, too.
fn with<T>(node: Node, body: impl FnOnce(&Budget) -> T) -> Option<T> {
    let budget = &node?.budget;
    catch_unwind(AssertUnwindSafe(|| body(budget))).ok()
}

fn admits(node: Node, reason: &mut Reason, check: impl FnOnce(&Budget) -> Result<(), Refusal>) -> bool {
    let Some(Err(refusal)) = with(node, check) else {
        return true;
    };
    write_text(&refusal.to_string(), reason.as_mut_ptr(), reason.len());
    false
}

// SAFETY: no other symbol begins with glue_budget_.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_data(node: Node) -> u64 {
    with(node, Budget::data).unwrap_or(0)
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_log_allowance(node: Node) -> u64 {
    with(node, Budget::log_allowance).flatten().unwrap_or(u64::MAX)
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_resized(node: Node, before: u64, after: u64) {
    with(node, |budget| budget.resized(before, after));
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_started(node: Node, last_index: u64) {
    with(node, |budget| budget.started(last_index));
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_admits_write(node: Node, written: u64, growth: u64, reason: &mut Reason) -> bool {
    admits(node, reason, |budget| budget.admit_write(written, growth))
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_admits_entry(node: Node, index: u64, growth: u64, reason: &mut Reason) -> bool {
    admits(node, reason, |budget| budget.admit_entry(index, growth))
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_admits_snapshot(node: Node, size: u64, stored: bool, reason: &mut Reason) -> bool {
    admits(node, reason, |budget| {
        if stored {
            budget.admit_stored_snapshot(size)
        } else {
            budget.admit_snapshot(size)
        }
    })
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_images_fit(node: Node) -> bool {
    let replaced = snapshots::replaced_bytes();
    replaced == 0 || replaced <= glue_budget_spare(node)
}

// SAFETY: as above.
#[unsafe(no_mangle)]
extern "C" fn glue_budget_spare(node: Node) -> u64 {
    with(node, Budget::spare).flatten().unwrap_or(u64::MAX)
}
