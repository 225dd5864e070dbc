//! Declares the parts of SQLite's C interface that this library uses.

use std::ffi::{CStr, c_char, c_int, c_void};

use crate::symbols::call_entry;

pub(crate) const OK: c_int = 0;
pub(crate) const ERROR: c_int = 1;
pub(crate) const CANTOPEN: c_int = 14;

pub(crate) type Open = unsafe extern "C" fn(*mut Vfs, *const c_char, *mut File, c_int, *mut c_int) -> c_int;
pub(crate) type FullPath = unsafe extern "C" fn(*mut Vfs, *const c_char, c_int, *mut c_char) -> c_int;
/// The entry point of an extension.
pub(crate) type Entry = unsafe extern "C" fn(*mut c_void, *mut *mut c_char, *const *const c_void) -> c_int;

/// The beginning of `sqlite3_vfs`.
#[repr(C)]
pub(crate) struct Vfs {
    sizes: [c_int; 3],
    next: *mut Self,
    pub(crate) name: *const c_char,
    pub(crate) data: *mut c_void,
    pub(crate) open: Open,
    delete_and_access: [*const c_void; 2],
    pub(crate) full_path: FullPath,
}

/// `sqlite3_file`.
#[repr(C)]
pub(crate) struct File {
    pub(crate) methods: *const Methods,
}

/// `sqlite3_io_methods` in version 3.
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct Methods {
    version: c_int,
    pub(crate) close: unsafe extern "C" fn(*mut File) -> c_int,
    pub(crate) read: unsafe extern "C" fn(*mut File, *mut c_void, c_int, i64) -> c_int,
    write_to_size: [*const c_void; 4],
    pub(crate) lock: unsafe extern "C" fn(*mut File, c_int) -> c_int,
    unlock_and_check: [*const c_void; 2],
    pub(crate) control: unsafe extern "C" fn(*mut File, c_int, *mut c_void) -> c_int,
    rest: [*const c_void; 8],
}

/// `sqlite3_api_routines` of one copy of SQLite. Except for `vfs_find`, the methods need version 3.37, as the extension does.
#[derive(Clone, Copy)]
pub(crate) struct Api(pub(crate) *const *const c_void);

/// Defines methods that each call the function at a position of the table.
macro_rules! functions {
    ($($at:literal $name:ident($($argument:ident: $type:ty),*) $(-> $result:ty)?;)*) => {$(
        /// Calls the `sqlite3_` function of the same name.
        ///
        /// # Safety
        /// As for that function.
        pub(crate) unsafe fn $name(self, $($argument: $type),*) $(-> $result)? {
            // SAFETY: sqlite3ext.h has this type at this position; the rest is the caller's promise.
            unsafe { call_entry!(self.0, $at, fn($($type),*) $(-> $result)?, $($argument),*) }
        }
    )*};
}

impl Api {
    functions! {
        58 free(memory: *mut c_char);
        141 vfs_find(name: *const c_char) -> *mut Vfs;
        187 uri_boolean(name: *const c_char, key: *const c_char, default: c_int) -> c_int;
        189 uri_parameter(name: *const c_char, key: *const c_char) -> *const c_char;
        247 filename_journal(name: *const c_char) -> *const c_char;
        248 filename_wal(name: *const c_char) -> *const c_char;
        249 create_filename(
            database: *const c_char, journal: *const c_char, wal: *const c_char, count: c_int, pairs: *const *const c_char
        ) -> *const c_char;
        250 free_filename(name: *const c_char);
    }
}

/// Borrows a C string. Returns None for NULL.
///
/// # Safety
/// `text` is NULL or NUL-terminated, and outlives the result.
pub(crate) unsafe fn text<'a>(text: *const c_char) -> Option<&'a CStr> {
    // SAFETY: the caller's promise.
    (!text.is_null()).then(|| unsafe { CStr::from_ptr(text) })
}
