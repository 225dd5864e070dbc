//! Defines the SQL functions with which clients keep leases, and fence and replay transactions. [protocol 5.14] [protocol 5.16]
//!
//! As parts of statements they get a read's proof of leadership, and an expiry is atomic with the grant that follows from it.

use std::ffi::{CStr, c_int};
use std::time::Duration;
use std::{ptr, slice};

use libsqlite3_sys as ffi;

use super::transactions::File;
use super::vfs::glue_file_of;
use crate::boundary::caught;
use crate::since_boot;

const LONGEST_TEXT: usize = 1024;

struct Function {
    name: &'static CStr,
    arguments: c_int,
    needs_write_lock: bool,
    /// Takes the text and the time that are the arguments. Returns None if they are malformed.
    run: fn(&mut File, &[u8], Duration) -> Option<i64>,
}

static FUNCTIONS: [Function; 9] = [
    Function {
        name: c"dqlitepy_lease_fence",
        arguments: 1,
        needs_write_lock: false,
        run: |file, text, _| file.connection.lease.set(str::from_utf8(text).ok()?).then_some(1),
    },
    Function {
        name: c"dqlitepy_fence",
        arguments: 1,
        needs_write_lock: true,
        run: |file, text, _| {
            file.connection
                .fences
                .set_for_transaction(str::from_utf8(text).ok()?)
                .then_some(1)
        },
    },
    Function {
        name: c"dqlitepy_lease_renew",
        arguments: 1,
        needs_write_lock: false,
        run: |file, token, _| Some(file.storage.store.leases.renew(token, since_boot()).into()),
    },
    Function {
        name: c"dqlitepy_lease_remaining",
        arguments: 2,
        needs_write_lock: false,
        run: |file, token, length| remaining(file, token, length),
    },
    Function {
        name: c"dqlitepy_lease_expire",
        arguments: 2,
        needs_write_lock: true,
        run: |file, token, length| Some(expire(file, token, length).into()),
    },
    Function {
        name: c"dqlitepy_deleted_at",
        arguments: 0,
        needs_write_lock: false,
        run: |file, _, _| file.connection.last_deletion().0.try_into().ok(),
    },
    Function {
        name: c"dqlitepy_deletions_since",
        arguments: 0,
        needs_write_lock: false,
        run: |file, _, _| file.connection.last_deletion().1.try_into().ok(),
    },
    Function {
        name: c"dqlitepy_was_ended",
        arguments: 1,
        needs_write_lock: false,
        run: |file, writer, _| {
            let writer = str::from_utf8(writer).ok()?.parse().ok()?;
            Some(file.storage.ended_writers.lock().contains(&writer).into())
        },
    },
    Function {
        name: c"dqlitepy_leader_age",
        arguments: 0,
        needs_write_lock: false,
        run: |file, _, _| {
            file.storage
                .store
                .leases
                .leader_age(since_boot())
                .as_millis()
                .try_into()
                .ok()
        },
    },
];

fn remaining(file: &File, token: &[u8], length: Duration) -> Option<i64> {
    let remaining = file.storage.store.leases.remaining(token, length, since_boot());
    remaining.as_nanos().div_ceil(1_000_000).try_into().ok()
}

fn expire(file: &File, token: &[u8], length: Duration) -> bool {
    file.storage.store.leases.expire(token, length, since_boot())
}

/// Registers the functions, and returns SQLite's code. Those whose name `is_allowed` rejects always fail.
///
/// # Safety
/// `conn` is an open connection.
pub unsafe fn define(conn: *mut ffi::sqlite3, is_allowed: impl Fn(&[u8]) -> bool) -> c_int {
    let mut codes = FUNCTIONS.iter().map(|function| {
        let (name, count) = (function.name.as_ptr(), function.arguments);
        let (flags, data) = (
            ffi::SQLITE_UTF8 | ffi::SQLITE_DIRECTONLY,
            ptr::from_ref(function).cast_mut().cast(),
        );
        let call = if is_allowed(function.name.to_bytes()) {
            call
        } else {
            refuse
        };
        // SAFETY: the caller's promise; name and data are static.
        unsafe { ffi::sqlite3_create_function_v2(conn, name, count, flags, data, Some(call), None, None, None) }
    });
    codes.find(|code| *code != ffi::SQLITE_OK).unwrap_or(ffi::SQLITE_OK)
}

/// # Safety
/// SQLite calls it as `define` has registered it.
unsafe extern "C" fn refuse(context: *mut ffi::sqlite3_context, _: c_int, _: *mut *mut ffi::sqlite3_value) {
    const MESSAGE: &CStr = c"a restricted session or a client that may only read cannot use leases and fences";
    // SAFETY: the context is valid during the call, and SQLite copies the message.
    caught(|| unsafe { ffi::sqlite3_result_error(context, MESSAGE.as_ptr(), -1) });
}

/// # Safety
/// SQLite calls it as `define` has registered it.
unsafe extern "C" fn call(context: *mut ffi::sqlite3_context, count: c_int, values: *mut *mut ffi::sqlite3_value) {
    // SAFETY: SQLite passes `count` values and a context that are valid during the call, and copies the message.
    caught(|| unsafe {
        match evaluate(context, slice::from_raw_parts(values, count.unsigned_abs() as usize)) {
            Ok(number) => ffi::sqlite3_result_int64(context, number),
            Err(message) => ffi::sqlite3_result_error(context, message.as_ptr(), -1),
        }
    });
}

/// # Safety
/// The arguments are those of `call`.
unsafe fn evaluate(
    context: *mut ffi::sqlite3_context,
    values: &[*mut ffi::sqlite3_value],
) -> Result<i64, &'static CStr> {
    const MALFORMED: &CStr = c"the fence or the token is malformed";
    // SAFETY: the data is an element of FUNCTIONS. The connection has an open main file, and no
    // method of that file runs during an SQL function.
    unsafe {
        let function = &*ffi::sqlite3_user_data(context).cast::<Function>();
        let (conn, mut main) = (
            ffi::sqlite3_context_db_handle(context),
            ptr::null_mut::<ffi::sqlite3_file>(),
        );
        ffi::sqlite3_file_control(
            conn,
            ptr::null(),
            ffi::SQLITE_FCNTL_FILE_POINTER,
            (&raw mut main).cast(),
        );
        let file = glue_file_of(main).as_mut().ok_or(c"the database is not replicated")?;
        if function.needs_write_lock && !file.connection.has_write_lock() {
            return Err(c"this function needs a write transaction. Use BEGIN IMMEDIATE to start one");
        }
        let Some(&first) = values.first() else {
            return (function.run)(file, &[], Duration::ZERO).ok_or(MALFORMED);
        };
        let (text, size) = (
            ffi::sqlite3_value_text(first),
            ffi::sqlite3_value_bytes(first).unsigned_abs() as usize,
        );
        if text.is_null() || size > LONGEST_TEXT {
            return Err(MALFORMED);
        }
        let ms = values
            .get(1)
            .map_or(0, |value| ffi::sqlite3_value_int64(*value).unsigned_abs());
        (function.run)(file, slice::from_raw_parts(text, size), Duration::from_millis(ms)).ok_or(MALFORMED)
    }
}
