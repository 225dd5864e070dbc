//! Tests the undoing of an attempt (vendor/sqlite-amalgamation/additions.c) directly, because no SQL can make it fail.

use std::ffi::{CStr, c_int};
use std::ptr::null_mut;

use libsqlite3_sys as ffi;

/// C's `struct glue_undo`.
#[derive(Default)]
#[repr(C)]
struct Undo {
    counters: [i64; 3],
    journal_spill: c_int,
    savepoint: c_int,
    had_journal: bool,
    hidden_tables: usize,
    hidden_count: c_int,
    temporary: [u8; 3],
}

unsafe extern "C" {
    fn glue_sqlite_attempt_begin(stmt: *mut ffi::sqlite3_stmt, undo: &mut Undo);
    fn glue_sqlite_attempt_end(stmt: *mut ffi::sqlite3_stmt, undo: &Undo);
    fn glue_sqlite_abandon(stmt: *mut ffi::sqlite3_stmt, undo: &Undo) -> bool;
}

#[test]
fn a_write_that_cannot_be_undone_ends_its_transaction() {
    super::sqlite::make_ready().unwrap();
    for has_savepoint in [true, false] {
        let (mut conn, mut undo) = (null_mut(), Undo::default());
        // SAFETY: the connection and its statements are used only between their checked creation and their end.
        unsafe {
            assert_eq!(ffi::sqlite3_open(c":memory:".as_ptr(), &raw mut conn), ffi::SQLITE_OK);
            let script = c"CREATE TABLE t (n); INSERT INTO t VALUES (1); BEGIN; UPDATE t SET n = 2";
            assert_eq!(
                ffi::sqlite3_exec(conn, script.as_ptr(), None, null_mut(), null_mut()),
                ffi::SQLITE_OK
            );
            let [write, read] = [c"UPDATE t SET n = 3 RETURNING n", c"SELECT n FROM t"].map(|sql: &CStr| {
                let mut stmt = null_mut();
                assert_eq!(
                    ffi::sqlite3_prepare_v2(conn, sql.as_ptr(), -1, &raw mut stmt, null_mut()),
                    ffi::SQLITE_OK
                );
                stmt
            });
            glue_sqlite_attempt_begin(write, &mut undo);
            assert_eq!(ffi::sqlite3_step(write), ffi::SQLITE_ROW);
            if !has_savepoint {
                // Releases the savepoint, as a later SQLite might.
                glue_sqlite_attempt_end(write, &undo);
            }
            assert_eq!(glue_sqlite_abandon(write, &undo), has_savepoint);
            glue_sqlite_attempt_end(write, &undo);
            assert_eq!(ffi::sqlite3_get_autocommit(conn) == 0, has_savepoint);
            assert_eq!(ffi::sqlite3_step(read), ffi::SQLITE_ROW);
            assert_eq!(ffi::sqlite3_column_int(read, 0), if has_savepoint { 2 } else { 1 });
            ffi::sqlite3_finalize(write);
            ffi::sqlite3_finalize(read);
            assert_eq!(ffi::sqlite3_close(conn), ffi::SQLITE_OK);
        }
    }
}
