//! Declares the part of `include/dqlitepy.h` that the module uses.
//!
//! The module is not linked to the library: a process may hold several copies, and a handle means something in only one.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::OnceLock;

use crate::python::{Failure, Result};

pub(crate) const OK: c_int = 0;
pub(crate) const ROW: c_int = 200;
pub(crate) const DONE: c_int = 201;
pub(crate) const MORE: c_int = 202;

pub(crate) const INTEGER: c_int = 1;
pub(crate) const FLOAT: c_int = 2;
pub(crate) const TEXT: c_int = 3;
pub(crate) const BLOB: c_int = 4;
pub(crate) const NULL: c_int = 5;
pub(crate) const ISO8601: c_int = 10;

/// A string that ends with a NUL, or NULL.
pub(crate) type Text = *const c_char;

/// `dqlitepy_value`.
#[repr(C)]
#[derive(Default)]
pub(crate) struct Value {
    pub(crate) kind: c_int,
    pub(crate) integer: i64,
    pub(crate) real: f64,
    pub(crate) data: *const u8,
    pub(crate) size: u64,
}

/// The library checks every handle, so only the functions that take arrays are unsafe.
pub(crate) struct Library {
    address: usize,
    pub(crate) in_transaction: extern "C" fn(u64, &mut c_int) -> c_int,
    pub(crate) bind_values: unsafe extern "C" fn(u64, *const Value, u64) -> c_int,
    pub(crate) add_batch: extern "C" fn(u64) -> c_int,
    pub(crate) exec: extern "C" fn(u64, &mut i64, &mut i64) -> c_int,
    pub(crate) commit: extern "C" fn(u64) -> c_int,
    pub(crate) query: extern "C" fn(u64, &mut u64) -> c_int,
    pub(crate) query_direct: extern "C" fn(u64, u64, u64, &mut u64) -> c_int,
    pub(crate) column_count: extern "C" fn(u64, &mut c_int) -> c_int,
    pub(crate) head: unsafe extern "C" fn(u64, *mut Text, *mut Text, u64, &mut c_int, &mut c_int) -> c_int,
    pub(crate) fetch: unsafe extern "C" fn(u64, *mut Value, u64, &mut u64) -> c_int,
    pub(crate) close_rows: extern "C" fn(u64) -> c_int,
}

static LIBRARY: OnceLock<Option<Library>> = OnceLock::new();

pub(crate) fn library() -> Result<&'static Library> {
    let attached = LIBRARY.get().and_then(Option::as_ref);
    attached.ok_or(Failure::Bug(c"the native module has no library"))
}

/// Returns false if the library lacks a function, or if the module already uses another one.
///
/// # Safety
/// `dlopen` has returned `library` for libdqlitepy, which stays loaded.
pub(crate) unsafe fn attach(library: *mut c_void) -> bool {
    // SAFETY: the caller's promise, and each field has the type that the header gives its function.
    let attached = LIBRARY.get_or_init(|| unsafe {
        Some(Library {
            address: library.addr(),
            in_transaction: function(library, c"dqlitepy_session_in_transaction")?,
            bind_values: function(library, c"dqlitepy_statement_bind_values")?,
            add_batch: function(library, c"dqlitepy_statement_add_batch")?,
            exec: function(library, c"dqlitepy_statement_exec")?,
            commit: function(library, c"dqlitepy_session_commit")?,
            query: function(library, c"dqlitepy_statement_query")?,
            query_direct: function(library, c"dqlitepy_queue_statement_query_direct")?,
            column_count: function(library, c"dqlitepy_rows_column_count")?,
            head: function(library, c"dqlitepy_rows_head")?,
            fetch: function(library, c"dqlitepy_rows_fetch")?,
            close_rows: function(library, c"dqlitepy_rows_close")?,
        })
    });
    attached.as_ref().is_some_and(|it| it.address == library.addr())
}

/// # Safety
/// As `attach`, and `F` is the function's type.
unsafe fn function<F>(library: *mut c_void, name: &CStr) -> Option<F> {
    // SAFETY: the caller's promise.
    unsafe {
        let address = libc::dlsym(library, name.as_ptr());
        (!address.is_null()).then(|| std::mem::transmute_copy(&address))
    }
}
