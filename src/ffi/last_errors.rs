//! Exports the functions that return the last error of a handle to any thread.

use std::ffi::{c_char, c_int};
use std::ptr::null_mut;

use crate::client::Client;
use crate::ffi::guard::{guard_code, guard_value, last_of, last_of_any};
use crate::ffi::{alloc, dqlitepy_handle, ret};
use crate::node::Node;

/// Returns the message of the last failed call on a handle of any type. It does not matter which thread made the call.
///
/// A call that returns an error code stores the error in each handle that it was given, also if it refused an argument. The
/// exceptions are the functions that read errors, and DQLITEPY_NOMEM in a thread that has no memory for a message. A successful
/// call does not clear the error.
///
/// Statements and rows share the error of their session, so ask the session after dqlitepy_rows_close. Every other handle has its
/// own error, also a lease. A queue stores why it refused a call, but not the results of its requests.
///
/// @param handle a node, client, session, statement, rows, queue, pager or lease
/// @note Does not block.
/// @return a copy, which the caller frees with dqlitepy_free; NULL if no call has failed yet or the handle is not valid
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_handle_last_error(handle: dqlitepy_handle) -> *mut c_char {
    guard_value(null_mut(), || {
        Ok(last_of_any(handle)?.map_or(null_mut(), |last| alloc::into_c_string(last.text.into_bytes())))
    })
}

/// Returns the code of the last failed call on a handle of any type.
///
/// @param handle as for dqlitepy_handle_last_error
/// @note Does not block.
/// @return the code; DQLITEPY_OK if no call has failed yet; DQLITEPY_NOTFOUND if the handle is not valid
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_handle_error_code(handle: dqlitepy_handle) -> c_int {
    guard_code(|| Ok(last_of_any(handle)?.map_or(ret::DQLITEPY_OK, |last| last.code)))
}

/// Returns SQLite's extended result code of the last failed call on a handle of any type, such as 2067 for a UNIQUE constraint.
///
/// @param handle as for dqlitepy_handle_last_error
/// @note Does not block.
/// @return the code; 0 if the error did not come from SQLite, no call has failed yet, or the handle is not valid
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_handle_sqlite_code(handle: dqlitepy_handle) -> c_int {
    guard_value(0, || Ok(last_of_any(handle)?.map_or(0, |last| last.sqlite_code)))
}

/// Returns the message of the last failed call on this node handle. It does not matter which thread made the call.
///
/// Opening a session or a pager counts, but calls on those do not. Like dqlitepy_last_error, it also returns the warning of a
/// start.
///
/// Prefer dqlitepy_handle_last_error, which takes a handle of any type.
///
/// @param handle the node
/// @note Does not block.
/// @return a copy, which the caller frees with dqlitepy_free; NULL if no call has failed yet or the handle is not a node
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_last_error(handle: dqlitepy_handle) -> *mut c_char {
    guard_value(null_mut(), || {
        Ok(last_of::<Node>(handle)?.map_or(null_mut(), |last| alloc::into_c_string(last.text.into_bytes())))
    })
}

/// Returns the code of the last failed call on this node handle.
///
/// Prefer dqlitepy_handle_error_code, which takes a handle of any type.
///
/// @param handle the node
/// @note Does not block.
/// @return the code; DQLITEPY_OK if no call has failed yet; DQLITEPY_NOTFOUND or DQLITEPY_INVALID if the handle is not a node
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_error_code(handle: dqlitepy_handle) -> c_int {
    guard_code(|| Ok(last_of::<Node>(handle)?.map_or(ret::DQLITEPY_OK, |last| last.code)))
}

/// Returns SQLite's extended result code of the last failed call on this node handle, such as 2067 for a UNIQUE constraint.
///
/// Prefer dqlitepy_handle_sqlite_code, which takes a handle of any type.
///
/// @param handle the node
/// @note Does not block.
/// @return the code; 0 if the error did not come from SQLite, no call has failed yet, or the handle is not a node
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_node_sqlite_code(handle: dqlitepy_handle) -> c_int {
    guard_value(0, || Ok(last_of::<Node>(handle)?.map_or(0, |last| last.sqlite_code)))
}

/// Returns the message of the last failed call on this client handle. It does not matter which thread made the call.
///
/// Prefer dqlitepy_handle_last_error, which takes a handle of any type.
///
/// @param handle the client
/// @note Does not block.
/// @return a copy, which the caller frees with dqlitepy_free; NULL if no call has failed yet or the handle is not a client
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_last_error(handle: dqlitepy_handle) -> *mut c_char {
    guard_value(null_mut(), || {
        Ok(last_of::<Client>(handle)?.map_or(null_mut(), |last| alloc::into_c_string(last.text.into_bytes())))
    })
}

/// Returns the code of the last failed call on this client handle.
///
/// Prefer dqlitepy_handle_error_code, which takes a handle of any type.
///
/// @param handle the client
/// @note Does not block.
/// @return the code; DQLITEPY_OK if no call has failed yet; DQLITEPY_NOTFOUND or DQLITEPY_INVALID if the handle is not a client
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_client_error_code(handle: dqlitepy_handle) -> c_int {
    guard_code(|| Ok(last_of::<Client>(handle)?.map_or(ret::DQLITEPY_OK, |last| last.code)))
}
