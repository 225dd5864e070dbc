//! Holds the functions through which the glue reaches src/pages, and the records that they keep for each node.

#[path = "../../../src/engine/boundary.rs"]
pub(crate) mod boundary;
#[path = "../../../src/engine/pages.rs"]
mod pages;
#[path = "../../../src/engine/sys.rs"]
mod sys;
#[path = "../../../src/engine/undo.rs"]
mod undo;

use std::cell::{RefCell, RefMut};
use std::ffi::c_void;
use std::sync::atomic::Ordering::SeqCst;

use crate::pages::{Histories, Seen, SharedState, Undo};

/// Has the interface of the library's mutex.
#[derive(Default)]
struct Mutex<T>(RefCell<T>);

impl<T> Mutex<T> {
    fn lock(&self) -> RefMut<'_, T> {
        self.0.borrow_mut()
    }
}

/// Simulated nodes have no memory limit.
#[derive(Default)]
struct Budget;

impl Budget {
    fn undo_allowance(&self) -> Option<u64> {
        None
    }
}

#[derive(Default)]
struct Callbacks {
    budget: Budget,
    histories: Mutex<Histories>,
    undo: Mutex<Undo>,
}

/// # Safety
/// `data` comes from `new_page_records`.
unsafe fn callbacks<'a>(data: *mut c_void) -> &'a Callbacks {
    // SAFETY: that memory is never freed.
    unsafe { &*data.cast::<Callbacks>() }
}

#[unsafe(no_mangle)]
extern "C" fn new_page_records() -> *mut c_void {
    Box::into_raw(Box::<Callbacks>::default()).cast()
}

#[unsafe(no_mangle)]
extern "C" fn undo_functions() -> &'static sys::glue_undo_functions {
    &undo::FUNCTIONS
}

#[unsafe(no_mangle)]
extern "C" fn page_functions() -> &'static sys::glue_page_functions {
    &pages::FUNCTIONS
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
extern "C" fn glue_publisher_publish(state: &SharedState, applied: u64, lease_ms: u64, now: u64) {
    state.publish(applied, lease_ms, now);
}

#[unsafe(no_mangle)]
extern "C" fn look_at_shared_state(state: &SharedState, has_ended: bool, now: u64) -> u64 {
    state.owner.store((!has_ended).into(), SeqCst);
    match state.look(now) {
        Seen::Current(index) => index,
        Seen::Changing | Seen::Unknown => 0,
    }
}
