//! Holds the page store's VFS and C functions as they are, around a `Storage` with a simulated disk and without a memory limit.

#[path = "storage.rs"]
mod storage;
#[allow(non_camel_case_types, non_upper_case_globals)]
mod sys {
    include!(concat!(env!("OUT_DIR"), "/bindings.rs"));
}

use std::ffi::c_char;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

pub(crate) use dqlitepy_bridge::boundary;

use crate::pages::{Seen, SharedState};

struct Callbacks {
    storage: Arc<storage::Storage>,
}

fn write_text(text: &str, to: *mut c_char, size: usize) {
    let length = text.len().min(size - 1);
    // SAFETY: the glue passes a buffer of `size` bytes.
    unsafe {
        to.copy_from(text.as_ptr().cast(), length);
        to.add(length).write(0);
    }
}

// These replace src/engine/visit/shared_state.rs, and keep the state on the heap.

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
