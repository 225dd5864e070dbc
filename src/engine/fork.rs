//! Keeps the library's SQLite usable in a forked child.
//!
//! SQLite's global state cannot be reinitialized, so a fork waits until no thread is changing it. The C glue code and libuv reset
//! their own state in the child.

use std::ffi::{c_char, c_int};
use std::ptr;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use libsqlite3_sys as ffi;

use crate::fork;

/// SQLite's static mutexes: from SQLITE_MUTEX_STATIC_MAIN to SQLITE_MUTEX_STATIC_VFS3.
const MUTEXES: std::ops::Range<c_int> = 2..14;

/// The maximum time that a fork waits for SQLite's static mutexes. They are normally held for microseconds, but a thread that
/// hangs on disk I/O while holding one must not block the host program's fork.
const LONGEST_WAIT: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_micros(100);

static INITIALIZED: Once = Once::new();

/// The pthread id of the thread that is initializing SQLite or forking, or 0. It keeps these two operations from overlapping.
static OWNER: AtomicUsize = AtomicUsize::new(0);

/// True while the `OWNER` thread holds all of `MUTEXES`.
static HOLDS_MUTEXES: AtomicBool = AtomicBool::new(false);

#[used]
// SAFETY: the loader calls the function once and needs no result.
#[unsafe(link_section = ".init_array")]
static AT_LOAD: extern "C" fn() = watch_forks;

extern "C" fn watch_forks() {
    // SAFETY: the library is never unloaded (-z nodelete), so the pointers stay valid.
    unsafe { libc::pthread_atfork(Some(before_fork), Some(in_parent), Some(in_child)) };
}

/// Runs `initialize` once, and keeps other threads from forking meanwhile. A child forked during the initialization would wait
/// forever for it to finish.
pub(super) fn initialize_once(initialize: impl FnOnce()) {
    while !INITIALIZED.is_completed() {
        if try_to_own() {
            INITIALIZED.call_once(initialize);
            OWNER.store(0, Ordering::Release);
            return;
        }
        sleep(PAUSE);
    }
}

fn this_thread() -> usize {
    // SAFETY: it takes nothing and cannot fail. The forking thread has the same number in the child.
    unsafe { libc::pthread_self() as usize }
}

fn try_to_own() -> bool {
    OWNER
        .compare_exchange(0, this_thread(), Ordering::Acquire, Ordering::Relaxed)
        .is_ok()
}

/// Tries to lock all of SQLite's static mutexes, and returns true on success. On failure it holds none, so SQLite's lock order
/// cannot cause a deadlock.
fn try_to_lock() -> bool {
    // SAFETY: SQLite is initialized, and the numbers are those of static mutexes.
    let is_busy = |id: &c_int| unsafe { ffi::sqlite3_mutex_try(ffi::sqlite3_mutex_alloc(*id)) } != ffi::SQLITE_OK;
    let busy = MUTEXES.into_iter().find(is_busy);
    busy.inspect(|busy| unlock(MUTEXES.start..*busy)).is_none()
}

fn unlock(ids: std::ops::Range<c_int>) {
    for id in ids {
        // SAFETY: this thread took the mutex in `try_to_lock`.
        unsafe { ffi::sqlite3_mutex_leave(ffi::sqlite3_mutex_alloc(id)) };
    }
}

extern "C" fn before_fork() {
    // The first checksum initializes a static of its crate. A child would wait for ever if another thread was doing that.
    std::hint::black_box(super::checksum::checksum(&[0], 0));
    let deadline = Instant::now() + LONGEST_WAIT;
    while Instant::now() < deadline {
        if try_to_own() {
            let is_used = INITIALIZED.is_completed();
            if !is_used || try_to_lock() {
                HOLDS_MUTEXES.store(is_used, Ordering::Relaxed);
                return;
            }
            OWNER.store(0, Ordering::Release);
        }
        if !fork::may_start_node() {
            return;
        }
        sleep(PAUSE);
    }
}

/// Releases the locks taken by `before_fork`. Returns false if `before_fork` gave up without getting them.
fn release() -> bool {
    if OWNER.load(Ordering::Relaxed) != this_thread() {
        return false;
    }
    if HOLDS_MUTEXES.load(Ordering::Relaxed) {
        unlock(MUTEXES);
    }
    OWNER.store(0, Ordering::Release);
    true
}

extern "C" fn in_parent() {
    release();
}

extern "C" fn in_child() {
    if !release() {
        fork::lose_sqlite();
    } else if INITIALIZED.is_completed() {
        // SAFETY: without a buffer it only discards the generator's state, so that random() differs from the parent's.
        unsafe { ffi::sqlite3_randomness(0, ptr::null_mut()) };
        forget_files();
    }
}

/// Makes SQLite in a forked child ignore the parent's open files. SQLite identifies an open file by device and inode, so the
/// child would try to reuse locks and descriptors that only the parent has. To prevent that, SQLite's `stat` and `fstat` are
/// replaced with versions that report different device numbers after each fork.
fn forget_files() {
    type Call = unsafe extern "C" fn();
    type Stat = unsafe extern "C" fn(*const c_char, *mut libc::stat64) -> c_int;
    type Fstat = unsafe extern "C" fn(c_int, *mut libc::stat64) -> c_int;
    // SAFETY: the process has one thread. SQLite casts each function back to the type of the system call with that name.
    unsafe {
        let vfs = ffi::sqlite3_vfs_find(c"unix".as_ptr());
        if let Some(replace) = vfs.as_ref().and_then(|vfs| vfs.xSetSystemCall) {
            replace(vfs, c"stat".as_ptr(), Some(std::mem::transmute::<Stat, Call>(stat)));
            replace(vfs, c"fstat".as_ptr(), Some(std::mem::transmute::<Fstat, Call>(fstat)));
        }
    }
}

unsafe extern "C" fn stat(path: *const c_char, out: *mut libc::stat64) -> c_int {
    // SAFETY: the arguments are SQLite's for this call.
    unsafe { mark_device(libc::stat64(path, out), out) }
}

unsafe extern "C" fn fstat(fd: c_int, out: *mut libc::stat64) -> c_int {
    // SAFETY: the arguments are SQLite's for this call.
    unsafe { mark_device(libc::fstat64(fd, out), out) }
}

/// Changes the device number in a successful `stat` result to a value that differs after each fork, so that SQLite in a child
/// process does not reuse the parent's locks and descriptors. `code` is the return value of `stat`, and is returned unchanged.
///
/// # Safety
/// `out` is the output of a call that returned `code`.
unsafe fn mark_device(code: c_int, out: *mut libc::stat64) -> c_int {
    if code == 0 {
        // SAFETY: the call has filled it. Linux uses only the lower 32 bits.
        unsafe { (*out).st_dev ^= fork::generation() << 32 };
    }
    code
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::os::fd::{AsRawFd, OwnedFd};

    /// Runs `body` in a forked child and returns the child's exit code. `body` must not take locks.
    fn in_forked_child(body: impl FnOnce() -> i32) -> i32 {
        // SAFETY: the child makes system calls only and ends.
        unsafe {
            let pid = libc::fork();
            if pid == 0 {
                libc::alarm(10);
                libc::_exit(body());
            }
            let mut status = 0;
            assert_eq!(libc::waitpid(pid, &mut status, 0), pid);
            assert!(libc::WIFEXITED(status), "{status}");
            libc::WEXITSTATUS(status)
        }
    }

    fn is_open(fd: i32) -> bool {
        // SAFETY: it asks about a number.
        unsafe { libc::fcntl(fd, libc::F_GETFD) >= 0 }
    }

    #[test]
    fn a_child_keeps_none_of_however_many() {
        let files: Vec<OwnedFd> = (0..300).map(|_| File::open("/dev/null").unwrap().into()).collect();
        let copies: Vec<OwnedFd> = files.iter().map(|file| file.try_clone().unwrap()).collect();
        let kept = || {
            files
                .iter()
                .chain(&copies)
                .filter(|file| is_open(file.as_raw_fd()))
                .count()
        };
        assert_eq!(in_forked_child(|| i32::from(kept() > 0)), 0);
        assert_eq!(kept(), 600);
    }

    #[test]
    fn a_child_keeps_what_got_the_number_of_a_closed_one() {
        let (ours, hosts) = (File::open("/dev/null").unwrap(), File::open("/dev/zero").unwrap());
        // SAFETY: as if ours had been closed and the number given to the other one.
        unsafe { libc::dup2(hosts.as_raw_fd(), ours.as_raw_fd()) };
        assert_eq!(in_forked_child(|| i32::from(!is_open(ours.as_raw_fd()))), 0);
    }
}
