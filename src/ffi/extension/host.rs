//! Declares the C interface of the host's SQLite. A process may hold several SQLites, and the engine's is another one, so every
//! call goes through the table of functions that the host has passed to the entry point.

use std::cell::Cell;
use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr;
use std::time::Duration;

use crate::extension;
use crate::log;

/// Result codes.
pub(super) mod code {
    use std::ffi::c_int;

    pub(in super::super) const OK: c_int = 0;
    pub(in super::super) const ERROR: c_int = 1;
    pub(in super::super) const BUSY: c_int = 5;
    pub(in super::super) const NOTFOUND: c_int = 12;
    pub(in super::super) const FULL: c_int = 13;
    pub(in super::super) const CANTOPEN: c_int = 14;
    pub(in super::super) const WARNING: c_int = 28;
    pub(in super::super) const IOERR_READ: c_int = 10 | 1 << 8;
    pub(in super::super) const IOERR_SHORT_READ: c_int = 10 | 2 << 8;
    pub(in super::super) const IOERR_WRITE: c_int = 10 | 3 << 8;
    pub(in super::super) const IOERR_FSYNC: c_int = 10 | 4 << 8;
    pub(in super::super) const IOERR_NOMEM: c_int = 10 | 12 << 8;
    pub(in super::super) const IOERR_LOCK: c_int = 10 | 15 << 8;
}

/// `sqlite3_file`.
#[repr(C)]
pub(super) struct RawFile {
    pub(super) methods: *const Methods,
}

/// `sqlite3_io_methods` in version 1, which has no shared memory and so no WAL.
#[repr(C)]
pub(super) struct Methods {
    pub(super) version: c_int,
    pub(super) close: unsafe extern "C" fn(*mut RawFile) -> c_int,
    pub(super) read: unsafe extern "C" fn(*mut RawFile, *mut u8, c_int, i64) -> c_int,
    pub(super) write: unsafe extern "C" fn(*mut RawFile, *const u8, c_int, i64) -> c_int,
    pub(super) truncate: unsafe extern "C" fn(*mut RawFile, i64) -> c_int,
    pub(super) sync: unsafe extern "C" fn(*mut RawFile, c_int) -> c_int,
    pub(super) size: unsafe extern "C" fn(*mut RawFile, *mut i64) -> c_int,
    pub(super) lock: unsafe extern "C" fn(*mut RawFile, c_int) -> c_int,
    pub(super) unlock: unsafe extern "C" fn(*mut RawFile, c_int) -> c_int,
    pub(super) check_reserved: unsafe extern "C" fn(*mut RawFile, *mut c_int) -> c_int,
    pub(super) control: unsafe extern "C" fn(*mut RawFile, c_int, *mut c_void) -> c_int,
    pub(super) sector_size: unsafe extern "C" fn(*mut RawFile) -> c_int,
    pub(super) characteristics: unsafe extern "C" fn(*mut RawFile) -> c_int,
}

/// `sqlite3_vfs` in version 2.
#[repr(C)]
#[derive(Clone, Copy)]
pub(super) struct RawVfs {
    pub(super) version: c_int,
    pub(super) file_size: c_int,
    pub(super) longest_path: c_int,
    pub(super) next: *mut Self,
    pub(super) name: *const c_char,
    pub(super) data: *mut c_void,
    pub(super) open: unsafe extern "C" fn(*mut Self, *const c_char, *mut RawFile, c_int, *mut c_int) -> c_int,
    pub(super) delete: unsafe extern "C" fn(*mut Self, *const c_char, c_int) -> c_int,
    pub(super) access: unsafe extern "C" fn(*mut Self, *const c_char, c_int, *mut c_int) -> c_int,
    pub(super) full_path: unsafe extern "C" fn(*mut Self, *const c_char, c_int, *mut c_char) -> c_int,
    /// Loading libraries, and randomness.
    pub(super) unchanged: [*const c_void; 5],
    pub(super) sleep: unsafe extern "C" fn(*mut Self, c_int) -> c_int,
    /// The two clocks and the last error.
    pub(super) also_unchanged: [*const c_void; 3],
}

/// `sqlite3_api_routines` of SQLite 3.37 or later. It only ever grows at its end.
#[derive(Clone, Copy)]
pub(super) struct Api(*const *const c_void);

/// Defines methods that call the function at a position of the table.
macro_rules! functions {
    ($($position:literal $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        /// # Safety
        /// As for SQLite's function of this name.
        pub(super) unsafe fn $name(self, $($argument: $type),*) -> $result {
            // SAFETY: sqlite3ext.h has this type at this position; the rest is the caller's promise.
            unsafe { self.function::<unsafe extern "C" fn($($type),*) -> $result>($position)($($argument),*) }
        }
    )*};
}

impl Api {
    /// # Safety
    /// `table` is what a SQLite has passed to an extension. Before 3.37 only `libversion_number` and `copy` may be called.
    pub(super) unsafe fn new(table: *const c_void) -> Self {
        Self(table.cast())
    }

    /// # Safety
    /// `F` is the type of the function at that position.
    unsafe fn function<F: Copy>(self, position: usize) -> F {
        // SAFETY: the table has the position; the rest is the caller's promise.
        unsafe { *self.0.add(position).cast::<F>() }
    }

    functions! {
        60 get_autocommit(connection: *mut c_void) -> c_int;
        67 libversion_number() -> c_int;
        141 vfs_find(name: *const c_char) -> *mut RawVfs;
        142 vfs_register(vfs: *mut RawVfs, is_default: c_int) -> c_int;
        152 next_stmt(connection: *mut c_void, statement: *mut c_void) -> *mut c_void;
        184 stmt_busy(statement: *mut c_void) -> c_int;
        185 stmt_readonly(statement: *mut c_void) -> c_int;
        189 uri_parameter(name: *const c_char, key: *const c_char) -> *const c_char;
        245 uri_key(name: *const c_char, position: c_int) -> *const c_char;
        247 filename_journal(name: *const c_char) -> *const c_char;
        248 filename_wal(name: *const c_char) -> *const c_char;
    }

    /// Copies a text into memory that the host frees.
    pub(super) fn copy(self, text: &str) -> *mut c_char {
        type Mprintf = unsafe extern "C" fn(*const c_char, ...) -> *mut c_char;
        // SAFETY: this is sqlite3_mprintf, and the format takes one string.
        unsafe { self.function::<Mprintf>(69)(c"%s".as_ptr(), c_text(text).as_ptr()) }
    }

    /// Writes to the host's error log (SQLITE_CONFIG_LOG).
    pub(super) fn log(self, code: c_int, text: &str) {
        type Log = unsafe extern "C" fn(c_int, *const c_char, ...);
        // SAFETY: this is sqlite3_log, and the format takes one string.
        unsafe { self.function::<Log>(167)(code, c"dqlitepy: %s".as_ptr(), c_text(text).as_ptr()) }
    }
}

fn c_text(text: &str) -> CString {
    CString::new(text.replace('\0', " ")).unwrap_or_default()
}

/// # Safety
/// `text` is NULL or NUL-terminated, and outlives the result.
pub(super) unsafe fn text<'a>(text: *const c_char) -> Option<&'a CStr> {
    // SAFETY: the caller's promise.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) })
}

thread_local! {
    /// While the busy handler is asked, its sleeps are added up here and not slept.
    static OWED_SLEEP: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// Returns false if the thread has to sleep now.
pub(super) fn defer_sleep(time: Duration) -> bool {
    let owed = OWED_SLEEP.get().map(|owed| owed + time);
    OWED_SLEEP.set(owed);
    owed.is_some()
}

/// The argument of SQLITE_FCNTL_BUSYHANDLER.
#[repr(C)]
pub(super) struct BusyHandler {
    call: Option<unsafe extern "C" fn(*mut c_void) -> c_int>,
    argument: *mut c_void,
}

/// What the host has told a file about its connection. The pointers are NULL or valid while the file is open, and the host holds the
/// connection's mutex during each call of the file.
pub(super) struct Connection {
    pub(super) api: Api,
    pub(super) handle: *const *mut c_void,
    pub(super) busy_handler: *const BusyHandler,
}

impl Connection {
    fn handle(&self) -> Option<*mut c_void> {
        // SAFETY: see the type.
        unsafe { self.handle.as_ref() }
            .copied()
            .filter(|handle| !handle.is_null())
    }
}

impl extension::Host for Connection {
    fn runs_writer(&self) -> bool {
        let Some(handle) = self.handle() else { return false };
        // SAFETY: the connection is open, and its statements stay while its mutex is held.
        unsafe {
            let next = |statement| Some(self.api.next_stmt(handle, statement)).filter(|next| !next.is_null());
            std::iter::successors(next(ptr::null_mut()), |statement| next(*statement))
                .any(|statement| self.api.stmt_busy(statement) != 0 && self.api.stmt_readonly(statement) == 0)
        }
    }

    fn is_in_transaction(&self) -> bool {
        // SAFETY: the connection is open.
        self.handle()
            .is_some_and(|handle| unsafe { self.api.get_autocommit(handle) } == 0)
    }

    fn next_wait(&self) -> Option<Duration> {
        // SAFETY: see the type.
        let handler = unsafe { self.busy_handler.as_ref() }?;
        let call = handler.call?;
        let outer = OWED_SLEEP.replace(Some(Duration::ZERO));
        // SAFETY: SQLite has offered this function with this argument for this purpose.
        let goes_on = unsafe { call(handler.argument) } != 0;
        OWED_SLEEP.replace(outer).filter(|_| goes_on)
    }

    fn warn(&self, message: &str) {
        self.api.log(code::WARNING, message);
        log::warn(format_args!("{message}"));
    }
}
