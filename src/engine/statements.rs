//! Exposes the `statements` module to the C glue code.
//!
//! vendor/glue/rust_functions.h declares the functions as hidden, so the library does not export them. The glue passes only
//! pointers that are valid for the call, and uses a connection's state only while it holds the event loop's lock. This makes the
//! references in the signatures sound.
//!
//! When an assertion fails in dqlite's VFS, a longjmp exits the running SQLite call (vendor/glue/node/assertions.c). So no value
//! with a destructor may be alive here or in `statements` while SQLite runs.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int};
use std::ptr::{self, NonNull};
use std::slice;

use dqlitepy_common::sql::ANNOUNCED_WRITE;
use dqlitepy_core::upkeep::old_readers::{self, AfterEnd};
use libsqlite3_sys as ffi;

use super::{regexp, sql_functions};
use crate::engine::boundary::{caught, or_default, or_fail_node};
use crate::statements::authorizer::{self, Action, Verdict};
use crate::statements::bounds::Bounds;
use crate::statements::cache::{self, Cache};
use crate::statements::nested_writes::NestedWrites;
use crate::statements::program::{self, Connection, Extent, Instruction, Listing};
use crate::statements::restriction::Restriction;
use crate::statements::{hash, resets, text};

/// SQLite's optimization flag that enables the use of ANALYZE statistics.
const USE_OF_STATISTICS: c_int = 0x800;

type Statement = *mut ffi::sqlite3_stmt;

/// Caches one connection's prepared statements, and records which statements are certain to finish quickly. C sees it as the opaque
/// `struct glue_statements`.
struct Statements {
    conn: Sqlite,
    bounds: Bounds,
    cache: Cache<Statement>,
    has_regexp: bool,
}

/// A connection that stays open as long as this value exists.
struct Sqlite {
    raw: *mut ffi::sqlite3,
    /// The prepared statement that reads the schema version. NULL until first used.
    version_query: Cell<Statement>,
}

/// Borrows a C string. Returns an empty string for NULL.
///
/// # Safety
/// `text` is NULL, or ends with a NUL and stays as it is while the result is used.
unsafe fn c_str<'a>(text: *const c_char) -> &'a CStr {
    if text.is_null() {
        c""
    } else {
        // SAFETY: the caller's promise.
        unsafe { CStr::from_ptr(text) }
    }
}

/// Borrows at most the first `most` bytes of a C string. The limit avoids scanning a long SQL script to its end.
///
/// # Safety
/// As for `c_str`, but not NULL.
unsafe fn head<'a>(text: *const c_char, most: usize) -> &'a [u8] {
    // SAFETY: the caller's promise.
    unsafe { slice::from_raw_parts(text.cast(), libc::strnlen(text, most)) }
}

/// Returns the SQL text of a prepared statement, or an empty string for NULL.
///
/// # Safety
/// `stmt` is NULL, or is not finalized while the result is used.
unsafe fn text_of<'a>(stmt: Statement) -> &'a CStr {
    // SAFETY: the caller's promise. SQLite keeps the text as long as the statement.
    unsafe { c_str(ffi::sqlite3_sql(stmt)) }
}

impl Sqlite {
    /// Prepares a statement. Returns a NULL pointer on error. It is safe to pass that pointer to sqlite3_reset and
    /// sqlite3_finalize.
    fn prepare(&self, sql: &CStr, flags: u32) -> Statement {
        let mut stmt = ptr::null_mut();
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_prepare_v3(self.raw, sql.as_ptr(), -1, flags, &raw mut stmt, ptr::null_mut()) };
        stmt
    }

    fn error_message(&mut self) -> &[u8] {
        // SAFETY: the connection is open, and the message stays until its next call.
        unsafe { c_str(ffi::sqlite3_errmsg(self.raw)) }.to_bytes()
    }

    fn pattern_was_long(&mut self) -> bool {
        // SAFETY: the connection is open.
        (unsafe { ffi::sqlite3_errcode(self.raw) }) == ffi::SQLITE_ERROR
            && self.error_message() == b"LIKE or GLOB pattern too complex"
    }

    fn disable_optimizations(&self, bits: c_int) {
        // SAFETY: this operation takes a connection and a mask.
        unsafe { ffi::sqlite3_test_control(ffi::SQLITE_TESTCTRL_OPTIMIZATIONS, self.raw, bits) };
    }
}

/// Steps the statement once and returns its first column as an integer. Returns None if `stmt` is a NULL pointer or the step
/// yields no row.
///
/// # Safety
/// `stmt` is NULL or valid.
unsafe fn step_to_number(stmt: Statement) -> Option<i64> {
    // SAFETY: the caller's promise.
    unsafe {
        (!stmt.is_null() && ffi::sqlite3_step(stmt) == ffi::SQLITE_ROW).then(|| ffi::sqlite3_column_int64(stmt, 0))
    }
}

/// Reads the current row of an EXPLAIN statement.
///
/// # Safety
/// `listing` is at a row of EXPLAIN, and stays there while the result is used.
unsafe fn instruction<'a>(listing: Statement) -> Instruction<'a> {
    // SAFETY: the caller's promise.
    let number = |column| unsafe { ffi::sqlite3_column_int(listing, column) };
    // SAFETY: the caller's promise.
    let text = |column| unsafe { c_str(ffi::sqlite3_column_text(listing, column).cast()) }.to_bytes();
    Instruction {
        address: number(0),
        opcode: text(1),
        p1: number(2),
        p2: number(3),
        p3: number(4),
        p4: text(5),
        p5: number(6),
    }
}

impl Connection for Sqlite {
    fn explain(&self, sql: &CStr, visit: &mut dyn FnMut(&Instruction<'_>) -> bool) -> Listing {
        // SAFETY: the format takes one text. The new text and the statement are freed here, after their last use.
        unsafe {
            let explain = ffi::sqlite3_mprintf(c"EXPLAIN %s".as_ptr(), sql.as_ptr());
            let listing = self.prepare(c_str(explain), 0);
            ffi::sqlite3_free(explain.cast());
            if listing.is_null() {
                return Listing::NotCompiled;
            }
            let end = loop {
                match ffi::sqlite3_step(listing) {
                    ffi::SQLITE_ROW if visit(&instruction(listing)) => {}
                    ffi::SQLITE_DONE => break Listing::Complete,
                    _ => break Listing::Incomplete,
                }
            };
            ffi::sqlite3_finalize(listing);
            end
        }
    }

    fn first_number(&self, sql: &CStr) -> Option<i64> {
        let stmt = self.prepare(sql, 0);
        // SAFETY: the statement is NULL or valid, and is not used afterwards.
        unsafe {
            let number = step_to_number(stmt);
            ffi::sqlite3_finalize(stmt);
            number
        }
    }

    fn schema_version(&self) -> Option<i64> {
        if self.version_query.get().is_null() {
            let query = self.prepare(c"PRAGMA main.schema_version", ffi::SQLITE_PREPARE_PERSISTENT);
            self.version_query.set(query);
        }
        // SAFETY: the statement is NULL, or valid until glue_statements_free.
        unsafe {
            let version = step_to_number(self.version_query.get());
            ffi::sqlite3_reset(self.version_query.get());
            version
        }
    }

    fn in_transaction(&self) -> bool {
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_get_autocommit(self.raw) == 0 }
    }

    fn has_attached_databases(&self) -> bool {
        // SAFETY: the connection is open. Databases 0 and 1 are main and temp.
        !unsafe { ffi::sqlite3_db_name(self.raw, 2) }.is_null()
    }
}

impl Statements {
    /// Registers or removes the SQL function `regexp`. Returns true if the registration has changed.
    fn set_regexp(&mut self, defined: bool) -> bool {
        // SAFETY: the connection is open and the engine's.
        let changed = self.has_regexp != defined && unsafe { regexp::define(self.conn.raw, defined) } == ffi::SQLITE_OK;
        self.has_regexp ^= changed;
        changed
    }

    /// Calls `prepare` to compile a statement, and registers the SQL function `regexp` on demand. Returns SQLite's result code.
    ///
    /// If the function is missing, this registers it and retries. If SQLite reports a corrupt schema, this removes the function
    /// and retries. Removing it helps because, while `regexp` is registered as SQLITE_DIRECTONLY, SQLite rejects any schema that
    /// uses it in a CHECK constraint or an index.
    fn prepare_with_regexp(&mut self, prepare: &mut impl FnMut() -> c_int) -> c_int {
        let mut code = prepare();
        // A connection's first SELECT reads the schema only to learn the text encoding, which it knows even after a failure.
        let is_malformed =
            code == ffi::SQLITE_CORRUPT && self.conn.error_message().starts_with(b"malformed database schema");
        if code == ffi::SQLITE_CORRUPT && (self.set_regexp(false) || is_malformed) {
            code = prepare();
        }
        if code == ffi::SQLITE_ERROR
            && self
                .conn
                .error_message()
                .eq_ignore_ascii_case(b"no such function: regexp")
        {
            self.set_regexp(true);
            code = prepare();
        }
        code
    }
}

/// NULL: memory is short. The state has to be freed before the connection is closed.
// SAFETY: no other code defines the names that this file exports.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_new(conn: *mut ffi::sqlite3) -> Option<NonNull<Statements>> {
    or_default(|| {
        // SAFETY: malloc aligns a block for any type. Box::new would abort if memory is short.
        unsafe {
            let place = NonNull::new(libc::malloc(size_of::<Statements>()).cast::<Statements>())?;
            place.write(Statements {
                conn: Sqlite {
                    raw: conn,
                    version_query: Cell::new(ptr::null_mut()),
                },
                bounds: Bounds::default(),
                cache: Cache::default(),
                has_regexp: false,
            });
            Some(place)
        }
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_free(state: *mut Statements) {
    or_default(|| {
        // SAFETY: glue_statements_new has made the state, which owns these statements. The glue does not use it afterwards.
        unsafe {
            for stmt in (*state).cache.drain().chain([(*state).conn.version_query.get()]) {
                ffi::sqlite3_finalize(stmt);
            }
            libc::free(state.cast());
        }
    });
}

/// Replaces SQLite's trim, instr, replace and unhex, and removes fts3_tokenizer. Returns SQLite's code.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_define_functions(state: &Statements, restriction: Restriction) -> c_int {
    or_fail_node(|| {
        // SAFETY: the connection is open, and the name is static.
        unsafe {
            // With bound parameters it reveals and accepts addresses of code, however SQLite was compiled or configured.
            let (conn, name, flags) = (state.conn.raw, c"fts3_tokenizer".as_ptr(), ffi::SQLITE_UTF8);
            for count in [1, 2] {
                match ffi::sqlite3_create_function_v2(conn, name, count, flags, ptr::null_mut(), None, None, None, None)
                {
                    ffi::SQLITE_OK => {}
                    code => return code,
                }
            }
            match sql_functions::define(state.conn.raw) {
                ffi::SQLITE_OK => {
                    super::store::lease_functions::define(conn, |name| restriction.allows_node_function(name))
                }
                code => code,
            }
        }
    })
}

/// Hands over the kept statement for this whole text, and sets `tail` to its end. NULL: there is none.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_take(
    state: &mut Statements,
    sql: *const c_char,
    tail: *mut *const c_char,
) -> Statement {
    or_fail_node(|| {
        // SAFETY: the glue passes a text and a place for its end. The cache owns the statements in it.
        unsafe {
            let text = head(sql, cache::LONGEST + 1);
            let kept = state.cache.take(text, |kept| text_of(*kept).to_bytes() == text);
            kept.inspect(|_| *tail = sql.add(text.len())).unwrap_or(ptr::null_mut())
        }
    })
}

/// sqlite3_prepare_v2, which also defines REGEXP if the statement needs it.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_compile(
    state: &mut Statements,
    sql: *const c_char,
    size: c_int,
    stmt: *mut Statement,
    tail: *mut *const c_char,
) -> c_int {
    or_fail_node(|| {
        let conn = state.conn.raw;
        // SAFETY: the glue passes the arguments of sqlite3_prepare_v2.
        let mut prepare = || unsafe { ffi::sqlite3_prepare_v2(conn, sql, size, stmt, tail) };
        let mut code = state.prepare_with_regexp(&mut prepare);
        if code == ffi::SQLITE_ERROR && state.conn.pattern_was_long() {
            // With statistics SQLite evaluates a constant pattern while it compiles. Without them it does not need to.
            state.conn.disable_optimizations(USE_OF_STATISTICS);
            code = state.prepare_with_regexp(&mut prepare);
            state.conn.disable_optimizations(0);
        }
        // SAFETY: SQLite has written NULL or a statement there.
        let compiled = unsafe { (code == ffi::SQLITE_OK && !(*stmt).is_null()).then(|| text_of(*stmt).to_bytes()) };
        if let Some(sql) = compiled {
            // ALTER TABLE checks a new column only while it runs, and accepts functions that it does not know.
            if text::alters_with_regexp(sql) {
                state.set_regexp(true);
            }
            state.bounds.compiled(sql);
        }
        code
    })
}

/// sqlite3_finalize, which keeps the statement if its text repeats.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_release(state: &mut Statements, stmt: Statement) -> c_int {
    or_fail_node(|| {
        // SAFETY: the glue hands over a statement of this connection, and the cache owns the one that it replaces.
        unsafe {
            let Some(place) = state.cache.place_for(text_of(stmt).to_bytes()) else {
                return ffi::sqlite3_finalize(stmt);
            };
            let code = ffi::sqlite3_reset(stmt);
            ffi::sqlite3_clear_bindings(stmt);
            ffi::sqlite3_finalize(place.replace(stmt).unwrap_or(ptr::null_mut()));
            code
        }
    })
}

/// The statement is about to run.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_enter(state: &mut Statements, stmt: Statement) {
    or_fail_node(|| {
        // SAFETY: the glue passes a statement of this connection.
        state.bounds.enter(&state.conn, unsafe { text_of(stmt) }.to_bytes());
    });
}

/// Adds to the time that the open transaction has taken.
#[unsafe(no_mangle)]
extern "C" fn glue_statements_spent(state: &mut Statements, ns: u64) {
    or_fail_node(|| {
        state.bounds.spent(ns);
    });
}

/// The statement ends soon whatever the database holds. Only for one that runs at once, and has the write lock if it writes.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_is_bounded(state: &mut Statements, stmt: Statement) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes a statement of this connection.
        state.bounds.is_bounded(&state.conn, unsafe { text_of(stmt) })
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_extent(state: &Statements, stmt: Statement) -> Extent {
    caught(|| {
        // SAFETY: the glue passes a statement of this connection.
        program::extent(&state.conn, unsafe { text_of(stmt) })
    })
    .unwrap_or(Extent::Tables)
}

/// The statement is certain to write only to temporary or attached databases.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_writes_only_own(state: &Statements, stmt: Statement) -> bool {
    or_default(|| {
        // SAFETY: the glue passes a statement of this connection.
        program::writes_only_own(&state.conn, unsafe { text_of(stmt) })
    })
}

/// The connection has temporary objects or attached databases.
#[unsafe(no_mangle)]
extern "C" fn glue_statements_has_own_objects(state: &Statements) -> bool {
    or_fail_node(|| state.bounds.has_own_objects())
}

/// The database has so few pages that counting rows takes no longer than finding one.
#[unsafe(no_mangle)]
extern "C" fn glue_statements_has_small_database(state: &Statements) -> bool {
    or_fail_node(|| program::is_small_database(&state.conn))
}

/// The last failure on the connection was a pattern of LIKE or GLOB beyond the limit.
#[unsafe(no_mangle)]
extern "C" fn glue_statements_pattern_was_long(state: &mut Statements) -> bool {
    or_fail_node(|| state.conn.pattern_was_long())
}

/// Returns the same hash for statements on a database that differ only in digits and in text between single quotes.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statement_kind(stmt: Statement, database: *const c_char) -> u32 {
    or_fail_node(|| {
        // SAFETY: the glue passes a statement and a text.
        unsafe { hash::kind(text_of(stmt).to_bytes(), c_str(database).to_bytes()) }
    })
}

/// The statement may do all its work in one instruction, which nothing can interrupt.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statement_is_one_step(stmt: Statement) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes a statement.
        text::is_one_step(unsafe { text_of(stmt) }.to_bytes())
    })
}

/// Judges a statement in a transaction that the node has ended.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statement_after_end(stmt: Statement) -> AfterEnd {
    or_fail_node(|| {
        // SAFETY: the glue passes a statement.
        let sql = unsafe { text_of(stmt) }.to_bytes();
        old_readers::after_end(|word| text::begins_with(sql, word.as_bytes()))
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn glue_begins_with(stmt: Statement, word: *const c_char) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes a statement and a text.
        unsafe { text::begins_with(text_of(stmt).to_bytes(), c_str(word).to_bytes()) }
    })
}

#[unsafe(no_mangle)]
unsafe extern "C" fn glue_is_pragma(stmt: Statement, name: *const c_char) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes a statement and a text.
        unsafe { text::is_pragma(text_of(stmt).to_bytes(), c_str(name).to_bytes()) }
    })
}

/// Makes the next step of an EXPLAIN compile it under the present schema. Other statements check the schema when they run.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statement_renew_plan(stmt: Statement) {
    or_fail_node(|| {
        let conn = Sqlite {
            // SAFETY: the glue passes a statement.
            raw: unsafe { ffi::sqlite3_db_handle(stmt) },
            version_query: Cell::new(ptr::null_mut()),
        };
        // SQLite checks its schema before it reports a missing table. A query that runs would also fix the snapshot of a
        // transaction that has not read yet.
        conn.first_number(c"SELECT 1 FROM main.sqlite_missing");
        // Each change of this option, which is off, expires the connection's statements.
        for is_on in [1, 0] {
            // SAFETY: the connection is open, and this option takes a number and an optional place for one.
            unsafe {
                ffi::sqlite3_db_config(
                    conn.raw,
                    ffi::SQLITE_DBCONFIG_TRIGGER_EQP,
                    is_on,
                    ptr::null_mut::<c_int>(),
                )
            };
        }
    });
}

/// sqlite3_stmt_readonly, but false for PRAGMA optimize and for an announced write, and true for every EXPLAIN.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_stmt_readonly(stmt: Statement) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes a statement.
        unsafe {
            match ffi::sqlite3_stmt_readonly(stmt) {
                0 => ffi::sqlite3_stmt_isexplain(stmt) != 0,
                _ => !authorizer::writes_unannounced(text_of(stmt).to_bytes()),
            }
        }
    })
}

/// The client has said that the functions of this SELECT write.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_announces_write(stmt: Statement) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes NULL or a statement, whose text lasts as long as it.
        unsafe {
            let sql = ffi::sqlite3_sql(stmt);
            !sql.is_null() && head(sql, ANNOUNCED_WRITE.len()) == ANNOUNCED_WRITE.as_bytes()
        }
    })
}

/// Returns SQLITE_OK, or the code with which the SELECT has to fail. Then `message` receives a static text.
#[unsafe(no_mangle)]
extern "C" fn glue_judge_nested_writes(writes: &NestedWrites, message: &mut *const c_char) -> c_int {
    or_fail_node(|| {
        writes.refusal().map_or(ffi::SQLITE_OK, |refusal| {
            *message = refusal.message.as_ptr();
            refusal.code
        })
    })
}

/// `argument` may be NULL.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_pragma_outlasts_reset(name: *const c_char, argument: *const c_char) -> bool {
    caught(|| {
        // SAFETY: SQLite passes texts or NULL to an authorizer.
        let bytes = |text| unsafe { c_str(text) }.to_bytes();
        resets::pragma_outlasts_reset(bytes(name), (!argument.is_null()).then(|| bytes(argument)))
    })
    .unwrap_or(true)
}

/// The text begins with the verb of a statement that reads or changes rows.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_works_on_rows(sql: *const c_char) -> bool {
    or_fail_node(|| {
        // SAFETY: the glue passes a text.
        text::works_on_rows(unsafe { head(sql, text::LONGEST_ROW_VERB) })
    })
}

/// Returns the restriction that these flags of OPEN ask for.
#[unsafe(no_mangle)]
extern "C" fn glue_restriction_of_flags(flags: u64) -> Restriction {
    or_fail_node(|| Some(Restriction::of_open_flags(flags))).unwrap_or(Restriction::ReadOnly)
}

/// Takes the arguments of SQLite's authorizer.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_judge_action(
    restriction: Restriction,
    action: c_int,
    third: *const c_char,
    fourth: *const c_char,
) -> Verdict {
    caught(|| {
        // SAFETY: SQLite passes texts or NULL to an authorizer.
        let bytes = |text| unsafe { c_str(text) }.to_bytes();
        let action = match action {
            ffi::SQLITE_PRAGMA => Action::Pragma {
                name: bytes(third),
                has_argument: !fourth.is_null(),
            },
            ffi::SQLITE_FUNCTION => Action::Function { name: bytes(fourth) },
            ffi::SQLITE_READ => Action::Read { table: bytes(third) },
            ffi::SQLITE_ATTACH => Action::Attach {
                is_temporary: !third.is_null() && bytes(third).is_empty(),
            },
            _ => return Verdict::Allowed,
        };
        match restriction.allows(action, bytes(fourth)) {
            true => authorizer::judge(action),
            false => Verdict::Refused,
        }
    })
    .unwrap_or(Verdict::Refused)
}
