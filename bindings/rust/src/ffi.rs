//! The functions of include/dqlitepy.h that this crate calls. Released functions never change, so they are declared by hand
//! and users need no libclang.

use std::ffi::{c_char, c_int, c_uint, c_void};

pub(crate) const OK: c_int = 0;
pub(crate) const INVALID: c_int = 2;
pub(crate) const UNKNOWN: c_int = 101;
pub(crate) const TRANSACTION_LOST: c_int = 103;
pub(crate) const ROW: c_int = 200;
pub(crate) const DONE: c_int = 201;
pub(crate) const SQL: c_int = 1000;

pub(crate) const INTEGER: c_int = 1;
pub(crate) const FLOAT: c_int = 2;
pub(crate) const TEXT: c_int = 3;
pub(crate) const BLOB: c_int = 4;
pub(crate) const NULL: c_int = 5;
pub(crate) const UNIXTIME: c_int = 9;
pub(crate) const ISO8601: c_int = 10;
pub(crate) const BOOLEAN: c_int = 11;

pub(crate) const IMMEDIATE: c_int = 1;

pub(crate) const RESTORE_REPLACE: c_uint = 1;

/// dqlitepy_progress_callback
type Progress = Option<unsafe extern "C" fn(data: *mut c_void, done: u64, total: u64) -> c_int>;

/// dqlitepy_value
#[repr(C)]
#[derive(Clone, Copy)]
pub(crate) struct RawValue {
    pub(crate) kind: c_int,
    pub(crate) integer: i64,
    pub(crate) real: f64,
    pub(crate) data: *const c_void,
    pub(crate) size: u64,
}

#[rustfmt::skip] // one line for each function
unsafe extern "C" {
    pub(crate) fn dqlitepy_last_error() -> *mut c_char;
    pub(crate) fn dqlitepy_last_sqlite_code() -> c_int;
    pub(crate) fn dqlitepy_free(memory: *mut c_void);

    pub(crate) fn dqlitepy_node_create(id: u64, address: *const c_char, dir: *const c_char, node: *mut u64) -> c_int;
    pub(crate) fn dqlitepy_node_create_with_cluster(id: u64, address: *const c_char, dir: *const c_char, cluster: *const c_char, node: *mut u64) -> c_int;
    pub(crate) fn dqlitepy_node_start(node: u64) -> c_int;
    pub(crate) fn dqlitepy_node_handover(node: u64) -> c_int;
    pub(crate) fn dqlitepy_node_stop(node: u64) -> c_int;
    pub(crate) fn dqlitepy_node_destroy(node: u64);

    pub(crate) fn dqlitepy_session_open(node: u64, database: *const c_char, session: *mut u64) -> c_int;
    pub(crate) fn dqlitepy_session_open_addresses(addresses: *const c_char, database: *const c_char, session: *mut u64) -> c_int;
    pub(crate) fn dqlitepy_session_close(session: u64) -> c_int;
    pub(crate) fn dqlitepy_session_set_timeout(session: u64, milliseconds: c_uint) -> c_int;
    pub(crate) fn dqlitepy_session_exec(session: u64, sql: *const c_char, size: i64, last_insert_id: *mut i64, rows: *mut i64) -> c_int;
    pub(crate) fn dqlitepy_session_query(session: u64, sql: *const c_char, size: i64, rows: *mut u64) -> c_int;
    pub(crate) fn dqlitepy_session_prepare(session: u64, sql: *const c_char, size: i64, statement: *mut u64, tail: *mut u64) -> c_int;
    pub(crate) fn dqlitepy_session_begin(session: u64, mode: c_int) -> c_int;
    pub(crate) fn dqlitepy_session_commit(session: u64) -> c_int;
    pub(crate) fn dqlitepy_session_rollback(session: u64) -> c_int;

    pub(crate) fn dqlitepy_session_dump(session: u64, path: *const c_char, progress: Progress, data: *mut c_void) -> c_int;
    pub(crate) fn dqlitepy_session_restore(session: u64, path: *const c_char, flags: c_uint, safety_copy: *const c_char, progress: Progress, data: *mut c_void) -> c_int;

    pub(crate) fn dqlitepy_statement_bind_values(statement: u64, values: *const RawValue, count: u64) -> c_int;
    pub(crate) fn dqlitepy_statement_exec(statement: u64, last_insert_id: *mut i64, rows: *mut i64) -> c_int;
    pub(crate) fn dqlitepy_statement_query(statement: u64, rows: *mut u64) -> c_int;
    pub(crate) fn dqlitepy_statement_finalize(statement: u64) -> c_int;

    pub(crate) fn dqlitepy_rows_step(rows: u64) -> c_int;
    pub(crate) fn dqlitepy_rows_column_count(rows: u64, count: *mut c_int) -> c_int;
    pub(crate) fn dqlitepy_rows_row(rows: u64, values: *mut RawValue, count: u64) -> c_int;
    pub(crate) fn dqlitepy_rows_close(rows: u64) -> c_int;
}
