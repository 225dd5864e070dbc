//! Replaces src/engine/visit/shared_state.rs, and keeps the state on the heap.

use std::sync::atomic::Ordering::SeqCst;

use dqlitepy_core::pages::{Seen, SharedState};

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_new() -> &'static SharedState {
    Box::leak(Box::default())
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_locate(_: &SharedState, _: *mut u64) {}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_withdraw(state: &SharedState) {
    state.withdraw();
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_disown(state: &SharedState) {
    state.disown();
}

#[unsafe(no_mangle)]
extern "C" fn glue_publisher_publish(state: &SharedState, applied: u64, valid_until: u64, current_at: u64) {
    state.publish(applied, valid_until, current_at);
}

#[unsafe(no_mangle)]
extern "C" fn shared_state_covers(state: &SharedState, has_ended: bool, since: u64) -> bool {
    state.owner.store((!has_ended).into(), SeqCst);
    state.applied_since(since).is_some()
}

#[unsafe(no_mangle)]
extern "C" fn look_at_shared_state(state: &SharedState, has_ended: bool, now: u64) -> u64 {
    state.owner.store((!has_ended).into(), SeqCst);
    match state.look(now) {
        Seen::Current(index) => index,
        Seen::Changing | Seen::Unknown => 0,
    }
}
