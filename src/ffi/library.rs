//! Exports the functions that need no handle.

use std::ffi::{CStr, c_char, c_int, c_uint, c_void};

use crate::engine;
use crate::error::{Error, Kind};
use crate::ffi::guard::{guard, guard_value, last_codes, last_error, with};
use crate::ffi::{alloc, args, dqlitepy_node_id};
use crate::limits;
use crate::render;

const VERSION: &CStr = match CStr::from_bytes_with_nul(concat!(env!("CARGO_PKG_VERSION"), "\0").as_bytes()) {
    Ok(version) => version,
    Err(_) => panic!("a package version holds no NUL"),
};

/// Returns the message of the last failed call of this thread: what failed, where, why, and what to do.
///
/// Reading the message does not clear it. A successful call does not change it, except that dqlitepy_node_start leaves a warning
/// with code 0 if it has moved damaged files aside.
///
/// Closing, finalizing, releasing, stopping or destroying the handle 0 keeps an earlier error and its codes, although that call
/// fails. So the error can still be read after the clean-up.
///
/// @return a copy, which the caller frees with dqlitepy_free; NULL if no call of this thread has failed yet
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_last_error() -> *mut c_char {
    last_error()
}

/// Returns the code of the last failed call of this thread; 0 if none has failed yet.
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_last_error_code() -> c_int {
    last_codes().0
}

/// Returns SQLite's extended result code of this thread's last failed call, such as 2067 for a UNIQUE constraint. Returns 0 if
/// the error did not come from SQLite.
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_last_sqlite_code() -> c_int {
    last_codes().1
}

/// Returns the versions of the embedded dqlite and SQLite, such as "dqlite 1.18.7, SQLite 3.55.0".
///
/// @return a static string, which must not be freed
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_engine_version() -> *const c_char {
    guard_value(std::ptr::null(), || Ok(engine::version().as_ptr()))
}

/// Selects the timeout of calls on nodes and sessions (default: 30000 ms) in dqlitepy_set_default_timeout.
pub const DQLITEPY_FOR_CALLS: c_int = 1;
/// Selects the timeout of calls on clients (default: 10000 ms) in dqlitepy_set_default_timeout.
pub const DQLITEPY_FOR_CLIENTS: c_int = 2;
/// Selects the timeout for starting a node (default: 30000 ms) in dqlitepy_set_default_timeout. It applies to dqlitepy_node_start
/// and the other functions that start a node.
pub const DQLITEPY_FOR_START: c_int = 3;
/// Selects the timeout for stopping a node (default: 30000 ms) in dqlitepy_set_default_timeout. It applies to dqlitepy_node_stop,
/// and to dqlitepy_node_destroy of a running node.
pub const DQLITEPY_FOR_STOP: c_int = 4;

/// Sets a process-wide default timeout for later calls. A handle's own timeout, such as one set with dqlitepy_node_set_timeout,
/// takes precedence.
///
/// @param what DQLITEPY_FOR_CALLS, DQLITEPY_FOR_CLIENTS, DQLITEPY_FOR_START or DQLITEPY_FOR_STOP
/// @param msecs milliseconds; 0 restores the default
/// @note Does not block.
/// @return DQLITEPY_OK or DQLITEPY_INVALID (`what` is none of these constants)
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_set_default_timeout(what: c_int, msecs: c_uint) -> c_int {
    guard(|| {
        let bound = match what {
            DQLITEPY_FOR_CALLS => &limits::NODE_CALL,
            DQLITEPY_FOR_CLIENTS => &limits::CLIENT_CALL,
            DQLITEPY_FOR_START => &limits::START,
            DQLITEPY_FOR_STOP => &limits::STOP,
            other => {
                return Err(Error::invalid(format!(
                    "{other} is no kind of call that has a time limit: see DQLITEPY_FOR_CALLS and those after it"
                )));
            }
        };
        bound.set(msecs);
        Ok(())
    })
}

/// Frees a string that a function of this library returned.
///
/// @param ptr the string, which must not be used again; NULL is allowed. The static result of dqlitepy_version_string is
///   left alone
///
/// # Safety
/// `ptr` is NULL or a string that this library returned and that was not freed yet.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_free(ptr: *mut c_void) {
    if ptr.cast_const() != VERSION.as_ptr().cast() {
        // SAFETY: the caller's promise.
        unsafe { alloc::free(ptr) };
    }
}

/// Derives a node id from an address. The same text always gives the same id, which is never 0, 1 or the id of
/// go-dqlite's first node.
///
/// @param address NUL-terminated UTF-8 string
/// @note Does not block.
/// @return the id; 0, with the last error set, if `address` is NULL or not UTF-8
///
/// # Safety
/// `address` is NULL or a NUL-terminated string.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_generate_node_id(address: *const c_char) -> dqlitepy_node_id {
    guard_value(0, || {
        // SAFETY: the caller's promise.
        engine::generate_id(unsafe { args::text(address, "address") }?)
    })
}

/// Returns the version of this library as major * 10000 + minor * 100 + patch.
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_version_number() -> c_int {
    const NUMBER: c_int = part(env!("CARGO_PKG_VERSION_MAJOR")) * 10_000
        + part(env!("CARGO_PKG_VERSION_MINOR")) * 100
        + part(env!("CARGO_PKG_VERSION_PATCH"));
    NUMBER
}

/// Returns the version of this library, such as "0.3.0".
///
/// @return a static string, which must not be freed
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_version_string() -> *mut c_char {
    VERSION.as_ptr().cast_mut()
}

/// Copies a JSON document of this library, and turns each integer into a string: `{"id": 1}` becomes `{"id": "1"}`.
///
/// Ids have 64 bits, which the parsers of JavaScript, Lua and PHP round. Pass the results of dqlitepy_client_cluster,
/// dqlitepy_client_status, dqlitepy_client_sessions and dqlitepy_directory_inspect through this function before such a parser.
///
/// @param json NUL-terminated UTF-8; its syntax is not checked
/// @param json_out receives a string, which the caller frees with dqlitepy_free; NULL on failure
/// @note Does not block.
/// @return DQLITEPY_OK, DQLITEPY_INVALID or DQLITEPY_NOMEM
///
/// # Safety
/// `json` is NULL or a NUL-terminated string, `json_out` is NULL or writable.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn dqlitepy_json_quote_integers(json: *const c_char, json_out: *mut *mut c_char) -> c_int {
    // SAFETY: the caller's promise.
    guard(with(unsafe { args::out_text(json_out, "json_out") }, |out| {
        // SAFETY: the caller's promise.
        let quoted = render::quote_integers(unsafe { args::text(json, "json") }?.as_bytes());
        *out =
            alloc::handed_over(quoted.ok_or_else(|| Error::new(Kind::NoMemory, "no memory for a copy of the JSON"))?)?;
        Ok(())
    }))
}

const fn part(text: &str) -> c_int {
    match c_int::from_str_radix(text, 10) {
        Ok(number) => number,
        Err(_) => panic!("a package version is made of numbers"),
    }
}
