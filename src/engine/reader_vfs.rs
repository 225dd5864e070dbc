//! Implements the VFS of readers. Its only file shows the pages of the thread's present call, and it opens no temporary files.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::mem::MaybeUninit;
use std::time::{Duration, Instant};
use std::{ptr, slice};

use libsqlite3_sys as ffi;

use super::boundary::{caught, or_default};

pub(super) const NAME: &CStr = c"dqlitepy-reader";

/// The processor's clock needs a system call, so a call reads it only after this fraction of its time.
const FIRST_LOOK: u32 = 10;
/// One instruction can count a whole table, so reads look at the time too.
const READS_BETWEEN_LOOKS: u32 = 32;

/// One state of a database, as a file with a rollback journal. Its change counter must differ between states.
pub(crate) trait Pages {
    /// Returns the file's size in bytes.
    fn size(&self) -> u64;
    /// Fills `into` from one page. Returns false if that has failed.
    fn read(&mut self, position: u64, into: &mut [u8]) -> bool;
}

/// How long a call may take. Nothing can interrupt it earlier.
#[derive(Clone, Copy)]
pub(crate) enum Limit {
    /// Waits for pages or for a processor do not count.
    Processor(Duration),
    Until(Instant),
}

struct Call<'a> {
    pages: &'a mut dyn Pages,
    has_failed: bool,
    reads: u32,
    next_look: Instant,
    /// The processor time that is left at the first look.
    rest: Duration,
    /// The thread's processor time at which the call is late.
    end: Option<Duration>,
}

impl Call<'_> {
    fn has_time(&mut self) -> bool {
        let now = Instant::now();
        if now < self.next_look {
            return true;
        }
        let used = processor_time();
        let left = self.end.get_or_insert(used + self.rest).saturating_sub(used);
        self.next_look = now + left;
        !left.is_zero()
    }
}

/// Returns the processor time of this thread. Without that clock, the time since boot makes calls end earlier.
fn processor_time() -> Duration {
    let mut time = MaybeUninit::<libc::timespec>::zeroed();
    // SAFETY: `time` is writable, and all zeros are valid.
    match unsafe {
        (
            libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, time.as_mut_ptr()),
            time.assume_init(),
        )
    } {
        (0, time) => Duration::new(time.tv_sec as u64, time.tv_nsec as u32),
        _ => crate::sys::since_boot(),
    }
}

thread_local! {
    /// NULL, or the `Call` of a running `with`.
    static CALL: Cell<*mut c_void> = const { Cell::new(ptr::null_mut()) };
}

/// Lets SQLite read `pages` during `work`, which must not panic. Returns false if a read has failed or the time has run out.
pub(super) fn with(pages: &mut dyn Pages, limit: Limit, work: impl FnOnce()) -> bool {
    let (next_look, rest) = match limit {
        Limit::Processor(time) => (Instant::now() + time / FIRST_LOOK, time - time / FIRST_LOOK),
        Limit::Until(end) => (end, Duration::ZERO),
    };
    let mut call = Call {
        pages,
        has_failed: false,
        reads: 0,
        next_look,
        rest,
        end: None,
    };
    CALL.set((&raw mut call).cast());
    work();
    CALL.set(ptr::null_mut());
    !call.has_failed
}

/// Returns false if `method` does, or if an earlier one of this call has.
fn succeeds(method: impl FnOnce(&mut Call<'_>) -> bool) -> bool {
    // SAFETY: `with` keeps the call alive and unused, and SQLite runs one method at a time.
    unsafe { CALL.get().cast::<Call<'_>>().as_mut() }.is_some_and(|call| {
        call.has_failed = call.has_failed || !or_default(|| method(call));
        !call.has_failed
    })
}

/// SQLite's progress handler.
pub(super) extern "C" fn must_stop(_: *mut c_void) -> c_int {
    (!succeeds(|call| call.has_time())).into()
}

/// # Safety
/// It is called once, after SQLite was initialized.
pub(super) unsafe fn install() {
    // SAFETY: the result is NULL or a static structure, whose methods for names and times ignore their VFS. The copy is never freed.
    unsafe {
        if let Some(unix) = ffi::sqlite3_vfs_find(c"unix".as_ptr()).as_ref() {
            let own = ffi::sqlite3_vfs {
                zName: NAME.as_ptr(),
                xOpen: Some(open),
                xDelete: Some(delete),
                xAccess: Some(access),
                xFullPathname: Some(full_name),
                ..*unix
            };
            ffi::sqlite3_vfs_register(Box::leak(Box::new(own)), 0);
        }
    }
}

type Vfs = *mut ffi::sqlite3_vfs;
type File = *mut ffi::sqlite3_file;

extern "C" fn open(_: Vfs, _: *const c_char, file: File, flags: c_int, flags_out: *mut c_int) -> c_int {
    let is_main = succeeds(|_| flags & ffi::SQLITE_OPEN_MAIN_DB != 0);
    // SAFETY: SQLite passes room for a file, and NULL or a place for the flags.
    unsafe {
        (*file).pMethods = if is_main { &raw const METHODS } else { ptr::null() };
        if let Some(out) = flags_out.as_mut() {
            *out = flags;
        }
    }
    if is_main { ffi::SQLITE_OK } else { ffi::SQLITE_CANTOPEN }
}

extern "C" fn delete(_: Vfs, _: *const c_char, _: c_int) -> c_int {
    or_default(|| ffi::SQLITE_IOERR_DELETE)
}

extern "C" fn access(_: Vfs, _: *const c_char, _: c_int, exists: *mut c_int) -> c_int {
    // SAFETY: SQLite passes a place for the result.
    or_default(|| unsafe { *exists = 0 });
    ffi::SQLITE_OK
}

extern "C" fn full_name(_: Vfs, name: *const c_char, size: c_int, into: *mut c_char) -> c_int {
    // SAFETY: SQLite passes a name and `size` bytes of room.
    caught(|| unsafe { ffi::sqlite3_snprintf(size, into, c"%s".as_ptr(), name) });
    ffi::SQLITE_OK
}

/// A read-only file needs no methods that write.
static METHODS: ffi::sqlite3_io_methods = ffi::sqlite3_io_methods {
    iVersion: 1,
    xClose: Some(zero),
    xRead: Some(read),
    xWrite: None,
    xTruncate: None,
    xSync: None,
    xFileSize: Some(size),
    xLock: Some(lock),
    xUnlock: Some(lock),
    xCheckReservedLock: None,
    xFileControl: Some(control),
    xSectorSize: Some(zero),
    xDeviceCharacteristics: Some(zero),
    xShmMap: None,
    xShmLock: None,
    xShmBarrier: None,
    xShmUnmap: None,
    xFetch: None,
    xUnfetch: None,
};

extern "C" fn zero(_: File) -> c_int {
    or_default(|| 0)
}

extern "C" fn lock(_: File, _: c_int) -> c_int {
    or_default(|| ffi::SQLITE_OK)
}

extern "C" fn control(_: File, _: c_int, _: *mut c_void) -> c_int {
    or_default(|| ffi::SQLITE_NOTFOUND)
}

extern "C" fn size(_: File, size: *mut i64) -> c_int {
    code(succeeds(|call| {
        // SAFETY: SQLite passes a place for the result.
        unsafe { *size = call.pages.size().cast_signed() };
        true
    }))
}

extern "C" fn read(_: File, into: *mut c_void, size: c_int, position: i64) -> c_int {
    // SAFETY: SQLite passes `size` bytes of room.
    let into = unsafe { slice::from_raw_parts_mut(into.cast(), size.unsigned_abs() as usize) };
    code(succeeds(|call| {
        call.reads += 1;
        let has_time = !call.reads.is_multiple_of(READS_BETWEEN_LOOKS) || call.has_time();
        has_time && call.pages.read(position.cast_unsigned(), into)
    }))
}

fn code(has_succeeded: bool) -> c_int {
    if has_succeeded {
        ffi::SQLITE_OK
    } else {
        ffi::SQLITE_IOERR_READ
    }
}
