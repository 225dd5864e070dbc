//! Lets the library call a Rust closure on the caller's thread, without a panic unwinding through C.

use std::any::Any;
use std::ffi::{c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::call::check;
use crate::error::Result;
use crate::ffi;

pub(crate) struct Callback<F> {
    closure: F,
    panic: Option<Box<dyn Any + Send>>,
}

impl<F> Callback<F> {
    /// Makes a call whose argument points to a `Callback<F>` during the call. A panic of the closure continues after it.
    pub(crate) fn during(closure: F, call: impl FnOnce(*mut c_void) -> c_int) -> Result<()> {
        let mut callback = Self { closure, panic: None };
        let code = call((&raw mut callback).cast());
        callback.panic.map_or_else(|| check(code), |panic| resume_unwind(panic))
    }

    /// Runs the closure, and returns 1 to cancel the library's call if it returns false or panics.
    ///
    /// # Safety
    /// `data` is the pointer of a running `during` with the same `F`, on this thread.
    pub(crate) unsafe fn invoke(data: *mut c_void, run: impl FnOnce(&mut F) -> bool) -> c_int {
        // SAFETY: the caller's promise; `during` does not touch the value meanwhile.
        let callback = unsafe { &mut *data.cast::<Self>() };
        if callback.panic.is_none() {
            match catch_unwind(AssertUnwindSafe(|| run(&mut callback.closure))) {
                Ok(continues) => return c_int::from(!continues),
                Err(panic) => callback.panic = Some(panic),
            }
        }
        1
    }
}

/// Makes a call that takes a progress callback and its data. Both are valid during the call, on this thread.
pub(crate) fn with_progress<F: FnMut(u64, u64) -> bool>(
    progress: F,
    call: impl FnOnce(ffi::ProgressCallback, *mut c_void) -> c_int,
) -> Result<()> {
    unsafe extern "C" fn report<F: FnMut(u64, u64) -> bool>(data: *mut c_void, done: u64, total: u64) -> c_int {
        // SAFETY: the library passes the data that it got with this function, on the thread that made the call.
        unsafe { Callback::<F>::invoke(data, |progress| progress(done, total)) }
    }
    Callback::during(progress, |data| call(Some(report::<F>), data))
}
