//! Lends a stack to a caller whose own is too small for SQLite (vendor/glue/connections/local_requests.c).

mod fibre;

use std::ffi::c_void;

use corosensei::stack::{DefaultStack, Stack};
use parking_lot::Mutex;

use crate::engine::boundary::or_default;
use crate::fork::PerProcess;
use fibre::Fibre;

/// As much as the engine's threads have, so that no statement depends on where it is compiled.
const SIZE: usize = 8 << 20;
/// Callers keep their stack while they wait for the loop lock or the disk, so there are more than can run.
const MOST: usize = 16;

type PooledStack = (DefaultStack, Fibre);

/// Callers take the first free stack, so the later ones are mapped only for concurrent calls. Nobody waits for these locks.
static POOL: PerProcess<[Mutex<Option<PooledStack>>; MOST]> = PerProcess::new();

/// Maps a stack with a guard page.
#[cold]
fn map() -> Option<PooledStack> {
    let stack = DefaultStack::new(SIZE).ok()?;
    let bottom = stack.base().get() - SIZE;
    // A huge page would take 2 MiB for the few KB that most statements use.
    // SAFETY: the range belongs to the stack, and the advice changes no content.
    unsafe { libc::madvise(bottom as *mut c_void, SIZE, libc::MADV_NOHUGEPAGE) };
    Some((stack, Fibre::new(bottom, SIZE)))
}

/// Calls `work(data)` on a stack of the pool. Does nothing if none is free, or if there is no memory for one.
///
/// # Safety
/// `work` accepts `data`, and ends by returning. It calls no code of the host, and the host's signals are blocked: runtimes such
/// as Java's and Go's expect their code on a stack that they know.
// SAFETY: the C code defines no function of this name.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_try_on_pooled_stack(work: unsafe extern "C" fn(*mut c_void), data: *mut c_void) {
    or_default(|| {
        let Some(mut slot) = POOL.get().iter().find_map(Mutex::try_lock) else {
            return;
        };
        if slot.is_none() {
            *slot = map();
        }
        if let Some((stack, fibre)) = slot.as_mut() {
            fibre.start_switch();
            corosensei::on_stack(stack, || {
                fibre.finish_switch();
                // SAFETY: the caller's promise.
                unsafe { work(data) };
                fibre.start_switch();
            });
            fibre.finish_switch();
        }
    });
}
