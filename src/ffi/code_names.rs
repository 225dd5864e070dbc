//! Exports the names of the return codes.

use std::ffi::{CStr, c_char, c_int};
use std::ptr::null;

use crate::ffi::guard::guard_value;
use crate::ffi::ret;

const OWN: &[(c_int, &CStr)] = &[
    (ret::DQLITEPY_OK, c"DQLITEPY_OK"),
    (ret::DQLITEPY_NOMEM, c"DQLITEPY_NOMEM"),
    (ret::DQLITEPY_INVALID, c"DQLITEPY_INVALID"),
    (ret::DQLITEPY_NOTFOUND, c"DQLITEPY_NOTFOUND"),
    (ret::DQLITEPY_MISUSE, c"DQLITEPY_MISUSE"),
    (ret::DQLITEPY_NOLEADER, c"DQLITEPY_NOLEADER"),
    (ret::DQLITEPY_SHUTDOWN, c"DQLITEPY_SHUTDOWN"),
    (ret::DQLITEPY_STOPPED, c"DQLITEPY_STOPPED"),
    (ret::DQLITEPY_INTERNAL, c"DQLITEPY_INTERNAL"),
    (ret::DQLITEPY_TIMEOUT, c"DQLITEPY_TIMEOUT"),
    (ret::DQLITEPY_UNKNOWN, c"DQLITEPY_UNKNOWN"),
    (ret::DQLITEPY_RETRY, c"DQLITEPY_RETRY"),
    (ret::DQLITEPY_TRANSACTION_LOST, c"DQLITEPY_TRANSACTION_LOST"),
    (ret::DQLITEPY_INTERRUPTED, c"DQLITEPY_INTERRUPTED"),
    (ret::DQLITEPY_FULL, c"DQLITEPY_FULL"),
    (ret::DQLITEPY_SETTINGS_LOST, c"DQLITEPY_SETTINGS_LOST"),
    (ret::DQLITEPY_STALE, c"DQLITEPY_STALE"),
    (ret::DQLITEPY_LEASE_LOST, c"DQLITEPY_LEASE_LOST"),
    (ret::DQLITEPY_ROW, c"DQLITEPY_ROW"),
    (ret::DQLITEPY_DONE, c"DQLITEPY_DONE"),
    (ret::DQLITEPY_MORE, c"DQLITEPY_MORE"),
    (ret::DQLITEPY_SQL, c"DQLITEPY_SQL"),
];

/// SQLite's primary codes, from 1.
const OF_SQLITE: &[&CStr] = &[
    c"SQLITE_ERROR",
    c"SQLITE_INTERNAL",
    c"SQLITE_PERM",
    c"SQLITE_ABORT",
    c"SQLITE_BUSY",
    c"SQLITE_LOCKED",
    c"SQLITE_NOMEM",
    c"SQLITE_READONLY",
    c"SQLITE_INTERRUPT",
    c"SQLITE_IOERR",
    c"SQLITE_CORRUPT",
    c"SQLITE_NOTFOUND",
    c"SQLITE_FULL",
    c"SQLITE_CANTOPEN",
    c"SQLITE_PROTOCOL",
    c"SQLITE_EMPTY",
    c"SQLITE_SCHEMA",
    c"SQLITE_TOOBIG",
    c"SQLITE_CONSTRAINT",
    c"SQLITE_MISMATCH",
    c"SQLITE_MISUSE",
    c"SQLITE_NOLFS",
    c"SQLITE_AUTH",
    c"SQLITE_FORMAT",
    c"SQLITE_RANGE",
    c"SQLITE_NOTADB",
    c"SQLITE_NOTICE",
    c"SQLITE_WARNING",
];

/// Returns the name of a return code, such as "DQLITEPY_TIMEOUT" for 100 or "SQLITE_CONSTRAINT" for 1019.
///
/// @param code a code that a function has returned
/// @note Does not block.
/// @return a static string that must not be freed, or NULL if there is no such code
/// @since 0.5.0
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_code_name(code: c_int) -> *const c_char {
    guard_value(null(), || {
        let mut all = OWN
            .iter()
            .copied()
            .chain((ret::DQLITEPY_SQL + 1..).zip(OF_SQLITE.iter().copied()));
        Ok(all
            .find(|(known, _)| *known == code)
            .map_or(null(), |(_, name)| name.as_ptr()))
    })
}
