//! Exposes the `upkeep` module to the C glue code.
//!
//! The glue holds the loop lock and passes only pointers that are valid for the call, which makes the references sound.

use dqlitepy_core::upkeep::growth::{self, Growth, Occasion};
use dqlitepy_core::upkeep::silent_clients::{ClientStep, Contact};
use dqlitepy_core::upkeep::{guessed_locks, old_readers};

use crate::boundary::or_fail_node;

// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_measure(growth: &mut Growth, data: u64, allowance: u64) {
    or_fail_node(|| growth.measure(data, allowance));
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_count_entry(growth: &mut Growth, size: u64) -> bool {
    or_fail_node(|| growth.count_entry(size))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_is_worth_tidying(growth: &Growth) -> bool {
    or_fail_node(|| growth.is_worth_tidying())
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_has_shrunk(growth: &Growth) -> bool {
    or_fail_node(|| growth.has_shrunk())
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_note_memory_returned(growth: &mut Growth) {
    or_fail_node(|| growth.note_memory_returned());
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_is_snapshot_due(growth: &Growth, occasion: &Occasion) -> bool {
    or_fail_node(|| growth.is_snapshot_due(occasion))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_note_snapshot_begun(growth: &mut Growth) {
    or_fail_node(|| growth.note_snapshot_begun());
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_note_snapshot_written(growth: &mut Growth, index: u64) {
    or_fail_node(|| growth.note_snapshot_written(index));
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_note_restored(growth: &mut Growth, index: u64) {
    or_fail_node(|| growth.note_restored(index));
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_trailing_entries(
    growth: &Growth,
    snapshot: u64,
    configured: Option<&u32>,
    is_tight: bool,
) -> u32 {
    or_fail_node(|| growth.trailing_entries(snapshot, configured.copied(), is_tight))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_trailing_bytes(data: u64, allowance: u64, is_in_files: bool) -> u64 {
    or_fail_node(|| growth::trailing_bytes(data, allowance, is_in_files))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_may_free_later(members_catch_up: bool, surplus: u64) -> bool {
    or_fail_node(|| growth::may_free_later(members_catch_up, surplus))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_checks_readers(before: u64, now: u64) -> bool {
    or_fail_node(|| old_readers::is_check_due(before, now))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_readers_keep_much(kept: u64) -> bool {
    or_fail_node(|| old_readers::keep_much(kept))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_ends_reader(began: u64, oldest: u64, now: u64) -> bool {
    or_fail_node(|| old_readers::must_end(began, oldest, now))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_guess_is_overdue(age: u64, round_trip: u64) -> bool {
    or_fail_node(|| guessed_locks::is_overdue(age, round_trip))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_guess_prolongs_wait(holder_guesses: bool, waiter_guesses: bool) -> bool {
    or_fail_node(|| guessed_locks::prolongs_wait(holder_guesses, waiter_guesses))
}

#[unsafe(no_mangle)]
extern "C" fn glue_upkeep_judge_client(contact: &Contact, silent_since: &mut u64, now: u64) -> ClientStep {
    or_fail_node(|| contact.judge(silent_since, now))
}
