//! Declares the C API of the host (the application's own SQLite). A process may contain several copies of SQLite, including
//! dqlite's. Every call therefore goes through the function table that the host passed to the extension's entry point.

use std::ffi::{CStr, CString, c_char, c_int, c_void};

use crate::log;

/// SQLite's result codes.
pub(super) mod code {
    use std::ffi::c_int;

    pub(in super::super) const OK: c_int = 0;
    pub(in super::super) const ERROR: c_int = 1;
    pub(in super::super) const BUSY: c_int = 5;
    pub(in super::super) const INTERRUPT: c_int = 9;
    pub(in super::super) const IOERR: c_int = 10;
    pub(in super::super) const NOTFOUND: c_int = 12;
    pub(in super::super) const FULL: c_int = 13;
    pub(in super::super) const CANTOPEN: c_int = 14;
    pub(in super::super) const WARNING: c_int = 28;
    pub(in super::super) const ROW: c_int = 100;
    pub(in super::super) const IOERR_READ: c_int = 10 | 1 << 8;
    pub(in super::super) const IOERR_SHORT_READ: c_int = 10 | 2 << 8;
    pub(in super::super) const IOERR_WRITE: c_int = 10 | 3 << 8;
    pub(in super::super) const IOERR_FSYNC: c_int = 10 | 4 << 8;
    pub(in super::super) const IOERR_UNLOCK: c_int = 10 | 8 << 8;
    pub(in super::super) const IOERR_NOMEM: c_int = 10 | 12 << 8;
    pub(in super::super) const IOERR_LOCK: c_int = 10 | 15 << 8;
    pub(in super::super) const IOERR_SHMMAP: c_int = 10 | 21 << 8;
}

/// The SQLITE_OPEN_* flags that SQLite passes to a VFS's xOpen method.
pub(super) mod flag {
    use std::ffi::c_int;

    pub(in super::super) const READONLY: c_int = 0x1;
    pub(in super::super) const CREATE: c_int = 0x4;
    pub(in super::super) const MAIN_DB: c_int = 0x100;
    pub(in super::super) const MAIN_JOURNAL: c_int = 0x800;
    pub(in super::super) const SUPER_JOURNAL: c_int = 0x4000;
    pub(in super::super) const WAL: c_int = 0x8_0000;
}

/// The Rust declaration of SQLite's `sqlite3_file`.
#[repr(C)]
pub(super) struct RawFile {
    pub(super) methods: *const Methods,
}

/// The Rust declaration of SQLite's `sqlite3_io_methods`, version 3. A VFS that wraps ours may call any of these functions,
/// regardless of the `version` field.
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
    pub(super) map_shared: unsafe extern "C" fn(*mut RawFile, c_int, c_int, c_int, *mut *mut c_void) -> c_int,
    pub(super) lock_shared: unsafe extern "C" fn(*mut RawFile, c_int, c_int, c_int) -> c_int,
    pub(super) barrier: unsafe extern "C" fn(*mut RawFile),
    pub(super) unmap_shared: unsafe extern "C" fn(*mut RawFile, c_int) -> c_int,
    pub(super) fetch: unsafe extern "C" fn(*mut RawFile, i64, c_int, *mut *mut c_void) -> c_int,
    pub(super) unfetch: unsafe extern "C" fn(*mut RawFile, i64, *mut c_void) -> c_int,
}

/// The Rust declaration of SQLite's `sqlite3_vfs`, version 2.
#[repr(C)]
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
    pub(super) open_library: Option<unsafe extern "C" fn(*mut Self, *const c_char) -> *mut c_void>,
    pub(super) library_error: Option<unsafe extern "C" fn(*mut Self, c_int, *mut c_char)>,
    pub(super) find_symbol: Option<unsafe extern "C" fn(*mut Self, *mut c_void, *const c_char) -> *mut c_void>,
    pub(super) close_library: Option<unsafe extern "C" fn(*mut Self, *mut c_void)>,
    pub(super) randomness: Option<unsafe extern "C" fn(*mut Self, c_int, *mut c_char) -> c_int>,
    pub(super) sleep: unsafe extern "C" fn(*mut Self, c_int) -> c_int,
    pub(super) time_in_days: Option<unsafe extern "C" fn(*mut Self, *mut f64) -> c_int>,
    pub(super) last_error: Option<unsafe extern "C" fn(*mut Self, c_int, *mut c_char) -> c_int>,
    pub(super) time_in_ms: Option<unsafe extern "C" fn(*mut Self, *mut i64) -> c_int>,
}

/// A pointer to `sqlite3_api_routines`, the function table of the application's SQLite (3.37 or later). New versions only append
/// entries to this table.
#[derive(Clone, Copy)]
pub(super) struct Api(*const *const c_void);

/// Defines methods that each call the function at index `$position` of `sqlite3_api_routines`.
macro_rules! functions {
    ($($position:literal $name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => {$(
        /// Calls the `sqlite3_` function of the same name.
        ///
        /// # Safety
        /// As for SQLite's function of this name.
        pub(super) unsafe fn $name(self, $($argument: $type),*) -> $result {
            // SAFETY: sqlite3ext.h has this type at this position; the rest is the caller's promise.
            unsafe { self.function::<unsafe extern "C" fn($($type),*) -> $result>($position)($($argument),*) }
        }
    )*};
}

impl Api {
    /// Wraps a pointer to `sqlite3_api_routines`.
    ///
    /// # Safety
    /// `table` is the pointer that SQLite passed to the extension's entry point. If that SQLite is older than 3.37, only
    /// `libversion_number` and `copy` may be called.
    pub(super) unsafe fn new(table: *const c_void) -> Self {
        Self(table.cast())
    }

    /// Returns the function pointer at index `position` of SQLite's `sqlite3_api_routines` table.
    ///
    /// # Safety
    /// `F` is the type of the function at that position.
    unsafe fn function<F: Copy>(self, position: usize) -> F {
        // SAFETY: the table has the position; the rest is the caller's promise.
        unsafe { *self.0.add(position).cast::<F>() }
    }

    functions! {
        22 column_count(statement: *mut c_void) -> c_int;
        36 column_text(statement: *mut c_void, column: c_int) -> *const c_char;
        57 finalize(statement: *mut c_void) -> c_int;
        60 get_autocommit(connection: *mut c_void) -> c_int;
        67 libversion_number() -> c_int;
        94 step(statement: *mut c_void) -> c_int;
        116 prepare_v2(
            connection: *mut c_void, sql: *const c_char, size: c_int, statement: *mut *mut c_void, rest: *mut *const c_char
        ) -> c_int;
        127 file_control(connection: *mut c_void, schema: *const c_char, operation: c_int, argument: *mut c_void) -> c_int;
        141 vfs_find(name: *const c_char) -> *mut RawVfs;
        142 vfs_register(vfs: *mut RawVfs, is_default: c_int) -> c_int;
        152 next_stmt(connection: *mut c_void, statement: *mut c_void) -> *mut c_void;
        153 sql(statement: *mut c_void) -> *const c_char;
        180 db_filename(connection: *mut c_void, schema: *const c_char) -> *const c_char;
        184 stmt_busy(statement: *mut c_void) -> c_int;
        185 stmt_readonly(statement: *mut c_void) -> c_int;
        187 uri_boolean(name: *const c_char, key: *const c_char, default: c_int) -> c_int;
        189 uri_parameter(name: *const c_char, key: *const c_char) -> *const c_char;
        245 uri_key(name: *const c_char, position: c_int) -> *const c_char;
        247 filename_journal(name: *const c_char) -> *const c_char;
        248 filename_wal(name: *const c_char) -> *const c_char;
        264 db_name(connection: *mut c_void, position: c_int) -> *const c_char;
    }

    /// Returns `sqlite3_is_interrupted`, which SQLite has from 3.41 on.
    pub(super) fn is_interrupted(self) -> Option<unsafe extern "C" fn(*mut c_void) -> c_int> {
        // SAFETY: sqlite3ext.h of these versions has this type at this position.
        unsafe { (self.libversion_number() >= 3_041_000).then(|| self.function(266)) }
    }

    /// Copies `text` into memory from SQLite's allocator, for SQLite to free.
    pub(super) fn copy(self, text: &str) -> *mut c_char {
        type Mprintf = unsafe extern "C" fn(*const c_char, ...) -> *mut c_char;
        // SAFETY: this is sqlite3_mprintf, and the format takes one string.
        unsafe { self.function::<Mprintf>(69)(c"%s".as_ptr(), c_text(text).as_ptr()) }
    }

    /// Writes a warning to SQLite's error log and to the library's log.
    pub(super) fn warn(self, message: &str) {
        self.log(code::WARNING, message);
        log::warn(format_args!("{message}"));
    }

    /// Writes to SQLite's error log (SQLITE_CONFIG_LOG).
    pub(super) fn log(self, code: c_int, text: &str) {
        type Log = unsafe extern "C" fn(c_int, *const c_char, ...);
        // SAFETY: this is sqlite3_log, and the format takes one string.
        unsafe { self.function::<Log>(167)(code, c"dqlitepy: %s".as_ptr(), c_text(text).as_ptr()) }
    }
}

fn c_text(text: &str) -> CString {
    CString::new(text.replace('\0', " ")).unwrap_or_default()
}

/// Borrows a C string. Returns None for NULL.
///
/// # Safety
/// `text` is NULL or NUL-terminated, and outlives the result.
pub(super) unsafe fn text<'a>(text: *const c_char) -> Option<&'a CStr> {
    // SAFETY: the caller's promise.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) })
}
