//! Converts the arguments and the results of C functions.

use std::ffi::{CStr, CString, c_char, c_int, c_uint};
use std::path::Path;
use std::ptr::{null, null_mut};
use std::time::Duration;

use crate::error::{Error, Result};
use crate::ffi;

/// Turns a code into a result. It must run on the thread that made the call, because the library keeps the message there.
pub(crate) fn check(code: c_int) -> Result<()> {
    match code {
        ffi::OK => Ok(()),
        _ => Err(last_error(code)),
    }
}

pub(crate) fn last_error(code: c_int) -> Error {
    // SAFETY: the functions have no arguments, and the first one returns NULL or a string that we free.
    let (message, sqlite_code) = unsafe { (take_text(ffi::dqlitepy_last_error()), ffi::dqlitepy_last_sqlite_code()) };
    Error::new(code, sqlite_code, message)
}

/// Makes a call that writes its result through a pointer, which is valid during the call.
pub(crate) fn output<T: Default>(call: impl FnOnce(*mut T) -> c_int) -> Result<T> {
    let mut result = T::default();
    check(call(&raw mut result)).map(|()| result)
}

/// Makes a call that returns a string through a pointer, which is valid during the call. NULL becomes an empty string.
///
/// # Safety
/// On success `call` leaves NULL there, or a string that has to be freed with `dqlitepy_free`.
pub(crate) unsafe fn text_output(call: impl FnOnce(*mut *mut c_char) -> c_int) -> Result<String> {
    let mut text = null_mut();
    check(call(&raw mut text))?;
    // SAFETY: the caller's promise.
    Ok(unsafe { take_text(text) }.unwrap_or_default())
}

/// Copies a string of the library and frees it.
///
/// # Safety
/// `text` is NULL, or a string that has to be freed with `dqlitepy_free` and is not used afterwards.
pub(crate) unsafe fn take_text(text: *mut c_char) -> Option<String> {
    if text.is_null() {
        return None;
    }
    // SAFETY: the caller's promise; the string is freed after it was copied.
    unsafe {
        let copy = CStr::from_ptr(text).to_string_lossy().into_owned();
        ffi::dqlitepy_free(text.cast());
        Some(copy)
    }
}

pub(crate) fn parse_json(text: &str) -> Result<serde_json::Value> {
    serde_json::from_str(text).map_err(|_| unreadable(text))
}

pub(crate) fn unreadable(json: &str) -> Error {
    Error::internal(format!("the library's answer cannot be read: {json}"))
}

pub(crate) fn c_string(text: &str, what: &str) -> Result<CString> {
    CString::new(text).map_err(|_| Error::invalid(format!("{what} contains a NUL byte")))
}

pub(crate) fn c_path(path: &Path) -> Result<CString> {
    let text = path.to_str();
    let text = text.ok_or_else(|| Error::invalid(format!("{} is not UTF-8", path.display())))?;
    c_string(text, "the path")
}

pub(crate) fn c_members(members: &[&str]) -> Result<CString> {
    c_string(&members.join(","), "the list of members")
}

pub(crate) fn c_database(name: &str) -> Result<CString> {
    c_string(name, "the name of the database")
}

pub(crate) fn c_address(address: &str) -> Result<CString> {
    c_string(address, "the address")
}

pub(crate) fn or_null(text: Option<&CString>) -> *const c_char {
    text.map_or(null(), |text| text.as_ptr())
}

/// Returns the size of a text. Slices have no more than `isize::MAX` bytes.
pub(crate) fn size(sql: &str) -> i64 {
    sql.len() as i64
}

/// Rounds up, because the library takes 0 for its default.
pub(crate) fn milliseconds(time: Duration) -> c_uint {
    time.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(c_uint::MAX)
}
