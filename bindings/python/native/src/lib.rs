//! The native module of the Python package: the functions of `libdqlitepy/_steps.py`, on CPython's stable ABI.
//!
//! * `python` wraps the interpreter's objects, and `library` finds the C ABI of the library that the package has loaded.
//! * `statements` binds parameters and runs changes, and `rows` runs queries.
//!
//! No Python code runs on a thread while it is in this module: neither adapters nor signal handlers nor finalizers. So each function
//! is one step for nested calls, like a call through ctypes. Other threads run wherever the library can wait.

mod library;
mod python;
mod rows;
mod statements;

use std::ffi::c_void;
use std::ptr::{null, null_mut};

use pyo3_ffi as ffi;

use crate::python::{Gil, Object, Owned, Result};

/// Increase it here and in `libdqlitepy/_native.py` when a function changes.
const INTERFACE: u64 = 3;

/// Takes the result of `dlopen` for the library. Returns whether the other functions may be used.
fn attach(gil: &Gil, [library, interface]: [Object<'_>; 2]) -> Result<Owned> {
    // SAFETY: the package passes the handle of its `ctypes.CDLL`, which is never closed.
    let is_usable =
        interface.unsigned()? == INTERFACE && unsafe { library::attach(library.unsigned()? as *mut c_void) };
    gil.integer(is_usable)
}

macro_rules! method {
    ($name:literal, $function:path) => {{
        unsafe extern "C" fn entry(
            _module: *mut ffi::PyObject,
            arguments: *mut *mut ffi::PyObject,
            count: ffi::Py_ssize_t,
        ) -> *mut ffi::PyObject {
            // SAFETY: only the interpreter calls this function, as METH_FASTCALL prescribes.
            unsafe { python::enter(arguments, count, $function) }
        }
        ffi::PyMethodDef {
            ml_name: $name.as_ptr(),
            ml_meth: ffi::PyMethodDefPointer { PyCFunctionFast: entry },
            ml_flags: ffi::METH_FASTCALL,
            ml_doc: null(),
        }
    }};
}

static mut METHODS: [ffi::PyMethodDef; 15] = [
    method!(c"attach", attach),
    method!(c"in_transaction", statements::in_transaction),
    method!(c"plain_values", statements::plain_values),
    method!(c"bind", statements::bind),
    method!(c"bind_plain", statements::bind_plain),
    method!(c"add_batch", statements::add_batch),
    method!(c"change", statements::change),
    method!(c"commit", statements::commit),
    method!(c"query", rows::query),
    method!(c"heading", rows::heading),
    method!(c"fetch", rows::fetch),
    method!(c"read", rows::read),
    method!(c"read_queued", rows::read_queued),
    method!(c"close_rows", rows::close),
    ffi::PyMethodDef::zeroed(),
];

static mut MODULE: ffi::PyModuleDef = ffi::PyModuleDef {
    m_base: ffi::PyModuleDef_HEAD_INIT,
    m_name: c"dqlitepy_python".as_ptr(),
    m_doc: null(),
    m_size: 0,
    m_methods: (&raw mut METHODS).cast(),
    m_slots: null_mut(),
    m_traverse: None,
    m_clear: None,
    m_free: None,
};

/// Returns the module's definition.
///
/// # Safety
/// The caller holds the GIL.
#[unsafe(export_name = "PyInit_dqlitepy_python")]
pub unsafe extern "C" fn initialize() -> *mut ffi::PyObject {
    // SAFETY: the definition is static, and only the interpreter accesses it.
    unsafe { ffi::PyModuleDef_Init(&raw mut MODULE) }
}
