//! Catches panics in the functions that C calls. A panic that unwound out of an `extern "C"` function would abort the process.
//!
//! tests/architecture/panics.rs checks that every such function is guarded.

use std::ffi::c_char;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Runs `body`, and returns None if it panics.
#[inline(always)]
pub fn caught<T>(body: impl FnOnce() -> T) -> Option<T> {
    catch_unwind(AssertUnwindSafe(body)).ok()
}

/// Runs `body`, and returns the default value if it panics. Use it for C callbacks that return nothing, or whose default value
/// signals failure.
#[inline(always)]
pub fn or_default<T: Default>(body: impl FnOnce() -> T) -> T {
    caught(body).unwrap_or_default()
}

/// Runs `body`. If it panics, marks the calling thread's node as failed, which stops the node. Use this for C callbacks that cannot
/// report errors. If the thread does not belong to a node, a panic only makes this return `T::default()`.
#[inline(always)]
pub fn or_fail_node<T: Default>(body: impl FnOnce() -> T) -> T {
    caught(body).unwrap_or_else(|| {
        fail_node();
        T::default()
    })
}

#[cold]
fn fail_node() {
    unsafe extern "C" {
        /// Fails the node that owns the calling thread, if there is one. Defined in vendor/glue/node/assertions.c.
        fn glue_fail_node_if_any(what: *const c_char);
    }
    // SAFETY: the argument is a string. The call leaves by longjmp, and the panic has already dropped all values of the body.
    unsafe { glue_fail_node_if_any(c"a bug in libdqlitepy caused a panic; please report it".as_ptr()) };
}

/// Writes as much of `text` as fits into a C buffer, with a NUL at the end and none before it.
pub fn write_text(text: &str, to: &mut [c_char]) {
    let bytes = text.bytes().filter(|byte| *byte != 0).take(to.len().saturating_sub(1));
    for (place, byte) in to.iter_mut().zip(bytes.chain([0])) {
        *place = byte as c_char;
    }
}
