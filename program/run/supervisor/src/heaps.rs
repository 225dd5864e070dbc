//! Keeps freed memory from adding up in the C library.

/// glibc spreads threads over eight heaps for each core, and each heap keeps the memory of its largest request, even after
/// `malloc_trim`. Requests run on changing threads, so the process would grow until every heap has had a large one.
#[allow(unsafe_code)]
pub(super) fn limit() {
    #[cfg(target_env = "gnu")]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none()
        && !std::env::var("GLIBC_TUNABLES").is_ok_and(|it| it.contains("arena_max"))
    {
        // SAFETY: the call takes no pointers.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 2) };
    }
}
