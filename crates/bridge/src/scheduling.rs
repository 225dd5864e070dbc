//! Asks the kernel to run the event loop soon after it wakes.
//!
//! A commit wakes the loops of all members several times under the write lock. On a busy host, each would first wait for the time
//! slice of a worker process.

use crate::seccomp::has_seccomp_filter;

/// The shortest slice that the kernel accepts.
const SLICE_NS: u64 = 100_000;

/// Shortens the calling thread's time slice. Since Linux 6.12 such a thread preempts others when it wakes, but gets no larger
/// share of the processor. Older kernels ignore the slice, and a failure is harmless.
#[unsafe(no_mangle)]
extern "C" fn glue_shorten_time_slice() {
    // SAFETY: the struct has only integers.
    let mut found: libc::sched_attr = unsafe { std::mem::zeroed() };
    let size = size_of_val(&found);
    // SAFETY: the kernel writes at most `size` bytes.
    if has_seccomp_filter() || unsafe { libc::syscall(libc::SYS_sched_getattr, 0, &raw mut found, size, 0) } != 0 {
        return;
    }
    // The flag gives the threads for long statements the usual slice, but would also take a raised priority from them.
    if found.sched_policy == libc::SCHED_OTHER.cast_unsigned() && found.sched_nice >= 0 {
        (found.sched_runtime, found.sched_flags) = (SLICE_NS, libc::SCHED_FLAG_RESET_ON_FORK as u64);
        // SAFETY: the kernel reads as many bytes as it has put into the field `size`.
        unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const found, 0) };
    }
}
