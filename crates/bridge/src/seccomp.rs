//! Tells whether the process may make optional system calls, such as mincore and sched_setattr.

/// Filters such as systemd's `@system-service` kill a process for a call that they do not list, and no process can read its own.
pub(crate) fn has_seccomp_filter() -> bool {
    // SAFETY: this request takes no argument, and changes nothing.
    unsafe { libc::prctl(libc::PR_GET_SECCOMP) > 0 }
}
