//! Implements the SQL function `regexp(pattern, text)`, which SQLite calls for `text REGEXP pattern`.

mod pattern;

use std::ffi::{c_int, c_void};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::{ptr, slice};

use libsqlite3_sys as ffi;

use crate::engine::sys;
use pattern::{Pattern, Stopped};

use crate::engine::boundary::or_default;

/// The maximum number of patterns in a connection's cache.
const KEPT: usize = 32;
/// The maximum total size of a connection's cached patterns, not counting the newest one.
const KEPT_BYTES: usize = 8 << 20;

/// A connection's cache of compiled patterns with their source texts, from least to most recently used.
#[derive(Default)]
struct Patterns(Vec<(Vec<u8>, Pattern)>);

enum Failure {
    Pattern(String),
    NoMemory,
    Stopped,
}

impl Patterns {
    fn is_match(&mut self, pattern: &[u8], text: &[u8], stop: &mut dyn FnMut() -> bool) -> Result<bool, Failure> {
        if stop() {
            return Err(Failure::Stopped);
        }
        let mut entry = match self.0.iter().rposition(|(known, _)| known == pattern) {
            Some(at) => self.0.remove(at),
            None => {
                let compiled = self.compile(pattern)?;
                (pattern.to_vec(), compiled)
            }
        };
        let found = entry.1.is_match(text, stop);
        self.0.push(entry);
        found.map_err(|Stopped| Failure::Stopped)
    }

    fn compile(&mut self, pattern: &[u8]) -> Result<Pattern, Failure> {
        while self.0.len() >= KEPT || self.0.iter().map(|(_, kept)| kept.size()).sum::<usize>() > KEPT_BYTES {
            self.0.remove(0);
        }
        // The crate ends the process if an allocation fails. A probe above 32 MiB leaves malloc's thresholds as they are.
        // SAFETY: any size is allowed.
        if !unsafe { sys::glue_memory_has(4 * pattern::LARGEST) } {
            return Err(Failure::NoMemory);
        }
        Pattern::new(pattern).map_err(Failure::Pattern)
    }
}

/// Registers the SQL function `regexp` on a connection, or removes it if `defined` is false. Returns SQLite's result code.
///
/// # Safety
/// `conn` is an open connection of the engine.
pub(super) unsafe fn define(conn: *mut ffi::sqlite3, defined: bool) -> c_int {
    // Members of other releases lack the function, so nothing that is stored may depend on it.
    let flags = ffi::SQLITE_UTF8 | ffi::SQLITE_DIRECTONLY;
    let name = c"regexp".as_ptr();
    if !defined {
        // SAFETY: the caller's promise.
        return unsafe {
            ffi::sqlite3_create_function_v2(conn, name, 2, flags, ptr::null_mut(), None, None, None, None)
        };
    }
    let patterns = Box::into_raw(Box::<Patterns>::default()).cast();
    // SAFETY: the caller's promise. SQLite owns `patterns` from now on, also after a failure, and passes it to `release` once.
    unsafe { ffi::sqlite3_create_function_v2(conn, name, 2, flags, patterns, Some(regexp), None, None, Some(release)) }
}

/// Frees a connection's pattern cache. SQLite calls this when the function is removed or the connection closes.
///
/// # Safety
/// `patterns` is the box that `define` has made, and is not used afterwards.
unsafe extern "C" fn release(patterns: *mut c_void) {
    or_default(|| {
        // SAFETY: the caller's promise.
        drop(unsafe { Box::from_raw(patterns.cast::<Patterns>()) });
    });
}

/// Implements `regexp(pattern, text)`. The result is 1 for a match, 0 for none, and NULL if an argument is NULL.
///
/// # Safety
/// SQLite calls it as `define` has registered it.
unsafe extern "C" fn regexp(context: *mut ffi::sqlite3_context, _: c_int, values: *mut *mut ffi::sqlite3_value) {
    // SAFETY: there are two values, which live through the call. A connection runs one function at a time, so nobody else uses
    // its patterns.
    let (pattern, text, patterns, conn) = unsafe {
        (
            text_of(*values),
            text_of(*values.add(1)),
            &mut *ffi::sqlite3_user_data(context).cast::<Patterns>(),
            ffi::sqlite3_context_db_handle(context),
        )
    };
    // The result is NULL. If a conversion found no memory, SQLite fails the statement by itself.
    let (Some(pattern), Some(text)) = (pattern, text) else {
        return;
    };
    // SAFETY: this thread runs the connection's statement.
    let mut stop = || unsafe { sys::glue_function_must_stop(conn.cast()) };
    let found = catch_unwind(AssertUnwindSafe(|| patterns.is_match(pattern, text, &mut stop)))
        .unwrap_or_else(|_| Err(Failure::Pattern("a bug in libdqlitepy; please report it".to_owned())));
    // SAFETY: the context is valid during the call, and SQLite copies the message.
    unsafe {
        match found {
            Ok(found) => ffi::sqlite3_result_int(context, found.into()),
            Err(Failure::NoMemory) => ffi::sqlite3_result_error_nomem(context),
            Err(Failure::Stopped) => ffi::sqlite3_result_error_code(context, ffi::SQLITE_INTERRUPT),
            Err(Failure::Pattern(reason)) => {
                let message = format!("REGEXP: {reason}");
                ffi::sqlite3_result_error(context, message.as_ptr().cast(), message.len() as c_int);
            }
        }
    }
}

/// Returns an SQL value as text, or None if it is NULL.
///
/// # Safety
/// `value` is an argument of the running function, and the result is not used after that function returns.
unsafe fn text_of<'a>(value: *mut ffi::sqlite3_value) -> Option<&'a [u8]> {
    // SAFETY: the caller's promise. The size is read after the conversion, so it is that of the text.
    unsafe {
        let text = ffi::sqlite3_value_text(value);
        (!text.is_null()).then(|| slice::from_raw_parts(text, ffi::sqlite3_value_bytes(value).unsigned_abs() as usize))
    }
}
