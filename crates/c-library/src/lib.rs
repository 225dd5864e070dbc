//! Holds the differences between glibc and musl for all Rust code. vendor/glue/c_library.h does so for C.

use std::ffi::{CString, c_int};
use std::fs::{File, Metadata};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::thread::RawPthread;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

/// Whether the preloaded library of `dqlitepy run` exists. It depends on glibc's streams and dynamic linker.
pub const CAN_PRELOAD: bool = cfg!(target_env = "gnu");

/// The flag of `dlopen` with which a library prefers its own symbols to global ones.
#[cfg(target_env = "gnu")]
pub const RTLD_DEEPBIND: Option<c_int> = Some(libc::RTLD_DEEPBIND);
/// musl has no such flag.
#[cfg(not(target_env = "gnu"))]
pub const RTLD_DEEPBIND: Option<c_int> = None;

/// The kernel's mask of the access mode. musl's includes `O_PATH`, so such a descriptor would look like a writer.
pub const O_ACCMODE: c_int = libc::O_WRONLY | libc::O_RDWR;

/// Keeps statx from asking a file system's server. The crates libc and rustix have this flag only for glibc.
pub const AT_STATX_DONT_SYNC: u32 = 0x4000;

/// Converts `f_type` of `statfs`, which is unsigned in musl, to the type of constants such as `TMPFS_MAGIC`.
pub fn file_system(f_type: impl Into<i128>) -> i64 {
    f_type.into() as i64
}

/// Returns when an open file was created, since the Unix epoch, if its file system records that time. `found` describes the file.
pub fn birth(file: &File, found: &Metadata) -> Option<Duration> {
    find_birth(file.as_raw_fd(), Path::new(""), found)
}

/// Like `birth`, for the result of `symlink_metadata`.
pub fn birth_at(path: &Path, found: &Metadata) -> Option<Duration> {
    find_birth(libc::AT_FDCWD, path, found)
}

/// With musl, the standard library does not call statx, and `Metadata::created` always fails.
fn find_birth(at: c_int, path: &Path, found: &Metadata) -> Option<Duration> {
    const STATX_BTIME: u32 = 0x800;
    /// The kernel's `struct statx`, which the crate libc does not declare for musl.
    #[derive(Default)]
    #[repr(C)]
    struct Statx {
        mask: u32,
        _before: [u32; 19],
        seconds: i64,
        nanoseconds: u32,
        _after: [u64; 20],
    }
    const _: () = assert!(size_of::<Statx>() == 256);

    if cfg!(target_env = "gnu") {
        #[allow(clippy::disallowed_methods)]
        return found.created().ok()?.duration_since(UNIX_EPOCH).ok();
    }
    let (path, mut out) = (CString::new(path.as_os_str().as_bytes()).ok()?, Statx::default());
    let flags = libc::AT_EMPTY_PATH | libc::AT_SYMLINK_NOFOLLOW;
    // SAFETY: the path is a string, and `out` has the size that the kernel writes.
    let code = unsafe { libc::syscall(libc::SYS_statx, at, path.as_ptr(), flags, STATX_BTIME, &raw mut out) };
    let seconds = out.seconds.try_into().ok()?;
    (code == 0 && out.mask & STATX_BTIME != 0).then(|| Duration::new(seconds, out.nanoseconds))
}

/// Returns an id of the calling thread, which is a pointer in musl. Unlike `thread::current`, this also works while the thread is
/// exiting and runs the host program's thread-local destructors.
#[inline]
pub fn this_thread() -> RawPthread {
    // SAFETY: it takes nothing and cannot fail.
    unsafe { libc::pthread_self() as _ }
}

/// Returns the free pages of malloc's heaps to the kernel. By itself, glibc shrinks a heap only at its end. musl needs no call.
pub fn trim_heaps() {
    // SAFETY: the call has no preconditions.
    #[cfg(target_env = "gnu")]
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Keeps freed memory from adding up in a program whose requests run on changing threads. glibc spreads threads over eight heaps
/// for each core, and each heap keeps the memory of its largest request, even after `malloc_trim`. musl has one heap.
pub fn limit_heaps() {
    #[cfg(target_env = "gnu")]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none()
        && !std::env::var("GLIBC_TUNABLES").is_ok_and(|it| it.contains("arena_max"))
    {
        // SAFETY: the call takes no pointers.
        unsafe { libc::mallopt(libc::M_ARENA_MAX, 2) };
    }
}
