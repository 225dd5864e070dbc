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

/// SQLite's extended codes.
const EXTENDED: &[(c_int, &CStr)] = &[
    (257, c"SQLITE_ERROR_MISSING_COLLSEQ"),
    (513, c"SQLITE_ERROR_RETRY"),
    (769, c"SQLITE_ERROR_SNAPSHOT"),
    (1025, c"SQLITE_ERROR_RESERVESIZE"),
    (1281, c"SQLITE_ERROR_KEY"),
    (1537, c"SQLITE_ERROR_UNABLE"),
    (516, c"SQLITE_ABORT_ROLLBACK"),
    (261, c"SQLITE_BUSY_RECOVERY"),
    (517, c"SQLITE_BUSY_SNAPSHOT"),
    (773, c"SQLITE_BUSY_TIMEOUT"),
    (262, c"SQLITE_LOCKED_SHAREDCACHE"),
    (518, c"SQLITE_LOCKED_VTAB"),
    (264, c"SQLITE_READONLY_RECOVERY"),
    (520, c"SQLITE_READONLY_CANTLOCK"),
    (776, c"SQLITE_READONLY_ROLLBACK"),
    (1032, c"SQLITE_READONLY_DBMOVED"),
    (1288, c"SQLITE_READONLY_CANTINIT"),
    (1544, c"SQLITE_READONLY_DIRECTORY"),
    (266, c"SQLITE_IOERR_READ"),
    (522, c"SQLITE_IOERR_SHORT_READ"),
    (778, c"SQLITE_IOERR_WRITE"),
    (1034, c"SQLITE_IOERR_FSYNC"),
    (1290, c"SQLITE_IOERR_DIR_FSYNC"),
    (1546, c"SQLITE_IOERR_TRUNCATE"),
    (1802, c"SQLITE_IOERR_FSTAT"),
    (2058, c"SQLITE_IOERR_UNLOCK"),
    (2314, c"SQLITE_IOERR_RDLOCK"),
    (2570, c"SQLITE_IOERR_DELETE"),
    (2826, c"SQLITE_IOERR_BLOCKED"),
    (3082, c"SQLITE_IOERR_NOMEM"),
    (3338, c"SQLITE_IOERR_ACCESS"),
    (3594, c"SQLITE_IOERR_CHECKRESERVEDLOCK"),
    (3850, c"SQLITE_IOERR_LOCK"),
    (4106, c"SQLITE_IOERR_CLOSE"),
    (4362, c"SQLITE_IOERR_DIR_CLOSE"),
    (4618, c"SQLITE_IOERR_SHMOPEN"),
    (4874, c"SQLITE_IOERR_SHMSIZE"),
    (5130, c"SQLITE_IOERR_SHMLOCK"),
    (5386, c"SQLITE_IOERR_SHMMAP"),
    (5642, c"SQLITE_IOERR_SEEK"),
    (5898, c"SQLITE_IOERR_DELETE_NOENT"),
    (6154, c"SQLITE_IOERR_MMAP"),
    (6410, c"SQLITE_IOERR_GETTEMPPATH"),
    (6666, c"SQLITE_IOERR_CONVPATH"),
    (6922, c"SQLITE_IOERR_VNODE"),
    (7178, c"SQLITE_IOERR_AUTH"),
    (7434, c"SQLITE_IOERR_BEGIN_ATOMIC"),
    (7690, c"SQLITE_IOERR_COMMIT_ATOMIC"),
    (7946, c"SQLITE_IOERR_ROLLBACK_ATOMIC"),
    (8202, c"SQLITE_IOERR_DATA"),
    (8458, c"SQLITE_IOERR_CORRUPTFS"),
    (8714, c"SQLITE_IOERR_IN_PAGE"),
    (8970, c"SQLITE_IOERR_BADKEY"),
    (9226, c"SQLITE_IOERR_CODEC"),
    (267, c"SQLITE_CORRUPT_VTAB"),
    (523, c"SQLITE_CORRUPT_SEQUENCE"),
    (779, c"SQLITE_CORRUPT_INDEX"),
    (270, c"SQLITE_CANTOPEN_NOTEMPDIR"),
    (526, c"SQLITE_CANTOPEN_ISDIR"),
    (782, c"SQLITE_CANTOPEN_FULLPATH"),
    (1038, c"SQLITE_CANTOPEN_CONVPATH"),
    (1294, c"SQLITE_CANTOPEN_DIRTYWAL"),
    (1550, c"SQLITE_CANTOPEN_SYMLINK"),
    (275, c"SQLITE_CONSTRAINT_CHECK"),
    (531, c"SQLITE_CONSTRAINT_COMMITHOOK"),
    (787, c"SQLITE_CONSTRAINT_FOREIGNKEY"),
    (1043, c"SQLITE_CONSTRAINT_FUNCTION"),
    (1299, c"SQLITE_CONSTRAINT_NOTNULL"),
    (1555, c"SQLITE_CONSTRAINT_PRIMARYKEY"),
    (1811, c"SQLITE_CONSTRAINT_TRIGGER"),
    (2067, c"SQLITE_CONSTRAINT_UNIQUE"),
    (2323, c"SQLITE_CONSTRAINT_VTAB"),
    (2579, c"SQLITE_CONSTRAINT_ROWID"),
    (2835, c"SQLITE_CONSTRAINT_PINNED"),
    (3091, c"SQLITE_CONSTRAINT_DATATYPE"),
    (279, c"SQLITE_AUTH_USER"),
];

/// Returns the name of a return code, such as "DQLITEPY_TIMEOUT" for 100 or "SQLITE_CONSTRAINT" for 1019.
///
/// @param code a code that a function has returned
/// @note Does not block.
/// @return a static string that must not be freed, or NULL if there is no such code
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

/// Returns the name of an extended result code of SQLite, such as "SQLITE_CONSTRAINT_UNIQUE" for 2067.
///
/// A code without a name of its own gets that of its primary code.
///
/// @param sqlite_code a code such as dqlitepy_session_sqlite_code returns
/// @note Does not block.
/// @return a static string that must not be freed, or NULL if the code is no error of SQLite
#[unsafe(no_mangle)]
pub extern "C" fn dqlitepy_sqlite_code_name(sqlite_code: c_int) -> *const c_char {
    guard_value(null(), || {
        let mut all = EXTENDED.iter().copied().chain((1..).zip(OF_SQLITE.iter().copied()));
        Ok(all
            .find(|(known, _)| sqlite_code > 0 && [sqlite_code, sqlite_code & 0xff].contains(known))
            .map_or(null(), |(_, name)| name.as_ptr()))
    })
}
