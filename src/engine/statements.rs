//! Exposes the `statements` module to the C glue code.
//!
//! vendor/glue/rust_functions.h declares the functions as hidden, so the library does not export them. The glue passes only
//! pointers that are valid for the call, and uses a connection's state on one thread at a time. This makes the
//! references in the signatures sound.
//!
//! When an assertion fails in dqlite's VFS, a longjmp exits the running SQLite call (vendor/glue/node/assertions.c). So no value
//! with a destructor may be alive here or in `statements` while SQLite runs.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::{self, NonNull};
use std::slice;

use dqlitepy_common::sql::ANNOUNCED_WRITE;
use dqlitepy_core::commit::early::EarlyStatement;
use dqlitepy_core::upkeep::old_readers::{self, AfterEnd};
use libsqlite3_sys as ffi;

use super::{regexp, sql_functions};
use crate::engine::boundary::{caught, or_default, or_fail_node};
use crate::statements::admission::{self, Backoff, Candidate, Facts, Limits, Pace};
use crate::statements::authorizer::{self, Action, Verdict};
use crate::statements::cache::{self, Cache};
use crate::statements::nested_writes::NestedWrites;
use crate::statements::restriction::Restriction;
use crate::statements::{resets, text};

/// The length in bytes up to which a statement is compiled a second time to find out which databases it writes.
const LONGEST_EXAMINED: usize = 16 << 10;

type Statement = *mut ffi::sqlite3_stmt;

// vendor/glue/sqlite_additions.h documents these.
unsafe extern "C" {
    fn glue_sqlite_inspect(
        stmt: Statement,
        facts: &mut Facts,
        cost: unsafe extern "C" fn(&bool, *const c_char, bool, *const c_void) -> u16,
        has_regexp: &bool,
    );
    fn glue_sqlite_dirty_pages(conn: *mut ffi::sqlite3, most: u32) -> u32;
    fn glue_sqlite_locks_only_own(stmt: Statement) -> bool;
    fn glue_sqlite_use_samples(conn: *mut ffi::sqlite3, uses: bool);
    fn glue_sqlite_recompile(stmt: Statement) -> bool;
}

/// Caches one connection's prepared statements, and records which statements were long. C sees it as the opaque
/// `struct glue_statements`.
struct Statements {
    conn: Sqlite,
    backoff: Backoff,
    cache: Cache<Statement>,
    has_regexp: bool,
}

/// A connection that stays open as long as this value exists.
struct Sqlite {
    raw: *mut ffi::sqlite3,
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
    fn prepare(&self, sql: &CStr) -> Statement {
        let mut stmt = ptr::null_mut();
        // SAFETY: the connection is open.
        unsafe { ffi::sqlite3_prepare_v2(self.raw, sql.as_ptr(), -1, &raw mut stmt, ptr::null_mut()) };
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

    fn use_samples(&self, uses: bool) {
        // SAFETY: the connection is open.
        unsafe { glue_sqlite_use_samples(self.raw, uses) };
    }

    /// Returns true if the statement takes write locks, and none on the main database. It is compiled again, because the schema may
    /// have changed. If that takes too long for the event loop, its present program decides.
    ///
    /// # Safety
    /// `stmt` is a statement of this connection.
    unsafe fn writes_only_own(&self, stmt: Statement) -> bool {
        // SAFETY: the format takes one text. The new text and the new statement are freed here, after their last use.
        unsafe {
            let explain = ffi::sqlite3_mprintf(c"EXPLAIN %s".as_ptr(), text_of(stmt).as_ptr());
            let fresh = self.prepare(c_str(explain));
            ffi::sqlite3_free(explain.cast());
            if fresh.is_null() {
                return ffi::sqlite3_errcode(self.raw) == ffi::SQLITE_INTERRUPT && glue_sqlite_locks_only_own(stmt);
            }
            let is_own = glue_sqlite_locks_only_own(fresh);
            ffi::sqlite3_finalize(fresh);
            is_own
        }
    }
}

unsafe extern "C" fn function_cost(
    has_regexp: &bool,
    name: *const c_char,
    is_builtin: bool,
    data: *const c_void,
) -> u16 {
    caught(|| {
        // SAFETY: SQLite keeps a function's name until its connection is closed.
        let name = unsafe { c_str(name) }.to_bytes();
        let is_own =
            sql_functions::is_own(data) || name.starts_with(b"dqlitepy_") || (*has_regexp && name == b"regexp");
        admission::function_cost(name, is_builtin || is_own)
    })
    .unwrap_or(u16::MAX)
}

/// # Safety
/// `stmt` is a statement whose connection no other thread can use.
unsafe fn facts_of(stmt: Statement, has_regexp: bool) -> Facts {
    let mut facts = Facts::default();
    // SAFETY: the caller's promise.
    unsafe { glue_sqlite_inspect(stmt, &mut facts, function_cost, &has_regexp) };
    facts
}

/// Returns the limits that `judge` gives to a statement with bound parameters, which it compiles again if necessary.
///
/// # Safety
/// As for `facts_of`.
pub(super) unsafe fn limits_of(
    stmt: Statement,
    has_regexp: bool,
    judge: impl Fn(&Facts) -> Option<Limits>,
) -> Option<Limits> {
    // SAFETY: the caller's promise.
    unsafe {
        let facts = facts_of(stmt, has_regexp);
        let limits = judge(&facts)?;
        // After ANALYZE, and with LIKE, each new parameter may expire the plan.
        match facts.is_expired {
            true => glue_sqlite_recompile(stmt).then(|| judge(&facts_of(stmt, has_regexp)))?,
            false => Some(limits),
        }
    }
}

/// Replaces SQLite's trim, instr, replace and unhex, and removes fts3_tokenizer. Returns SQLite's code.
///
/// # Safety
/// `conn` is an open connection.
pub(super) unsafe fn replace_functions(conn: *mut ffi::sqlite3) -> c_int {
    // With bound parameters it reveals and accepts addresses of code, however SQLite was compiled or configured.
    let (name, flags) = (c"fts3_tokenizer".as_ptr(), ffi::SQLITE_UTF8);
    // SAFETY: the caller's promise; the name is static.
    unsafe {
        for count in [1, 2] {
            match ffi::sqlite3_create_function_v2(conn, name, count, flags, ptr::null_mut(), None, None, None, None) {
                ffi::SQLITE_OK => {}
                code => return code,
            }
        }
        sql_functions::define(conn)
    }
}

impl Statements {
    /// # Safety
    /// `stmt` is a statement of this connection, whose mutex the caller holds.
    unsafe fn facts(&self, stmt: Statement) -> Facts {
        // SAFETY: the caller's promise.
        unsafe { facts_of(stmt, self.has_regexp) }
    }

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
                conn: Sqlite { raw: conn },
                backoff: Backoff::default(),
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
            for stmt in (*state).cache.drain() {
                ffi::sqlite3_finalize(stmt);
            }
            libc::free(state.cast());
        }
    });
}

/// Defines the node's functions, also those that replace SQLite's own. Returns SQLite's code.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_define_functions(state: &Statements, restriction: Restriction) -> c_int {
    or_fail_node(|| {
        let conn = state.conn.raw;
        // SAFETY: the connection is open.
        unsafe {
            match replace_functions(conn) {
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
            // BEGIN IMMEDIATE locks the databases that it was compiled for, and ATTACH does not expire it.
            let is_current = || !text::begins_with(text, b"BEGIN") || ffi::sqlite3_db_name(state.conn.raw, 2).is_null();
            let kept = state
                .cache
                .take(text, |kept| text_of(*kept).to_bytes() == text && is_current());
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
            state.conn.use_samples(false);
            code = state.prepare_with_regexp(&mut prepare);
            state.conn.use_samples(true);
        }
        // SAFETY: SQLite has written NULL or a statement there.
        let compiled = unsafe { (code == ffi::SQLITE_OK && !(*stmt).is_null()).then(|| text_of(*stmt).to_bytes()) };
        // ALTER TABLE checks a new column only while it runs, and accepts functions that it does not know.
        if compiled.is_some_and(text::alters_with_regexp) {
            state.set_regexp(true);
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

/// Returns the limits of an attempt to run a statement whose parameters are bound. Needs the connection's mutex.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_admit(
    state: &mut Statements,
    stmt: Statement,
    is_behind: bool,
    is_unlocked: bool,
) -> Limits {
    or_default(|| {
        // SAFETY: the glue passes a statement of this connection. Its text is not used after it was compiled again.
        unsafe {
            let sql = text_of(stmt).to_bytes();
            let candidate = Candidate::of(sql).filter(|_| !state.backoff.skips(sql, is_behind))?;
            limits_of(stmt, state.has_regexp, |facts| {
                facts.limits(candidate, is_behind, is_unlocked)
            })
        }
    })
    .unwrap_or_default()
}

/// Records the outcome of an attempt.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_learn(state: &mut Statements, stmt: Statement, pace: Pace) {
    // SAFETY: the glue passes a statement of this connection.
    or_default(|| state.backoff.learn(|| unsafe { text_of(stmt) }.to_bytes(), pace));
}

/// The statement begins or ends a transaction or a savepoint.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statement_controls_transaction(stmt: Statement) -> bool {
    // SAFETY: the glue passes a statement.
    or_default(|| text::controls_transaction(unsafe { text_of(stmt) }.to_bytes()))
}

#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statement_begins_immediate(stmt: Statement) -> bool {
    // SAFETY: the glue passes a statement.
    or_default(|| text::begins_immediate(unsafe { text_of(stmt) }.to_bytes()))
}

/// Such a statement ends soon. `written` counts the changed pages outside SQLite's cache. Needs the connection's mutex.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_is_small_transaction(state: &Statements, stmt: Statement, written: u32) -> bool {
    or_default(|| {
        // SAFETY: the glue passes a statement of this connection.
        unsafe {
            let dirty = glue_sqlite_dirty_pages(state.conn.raw, admission::MANY_PAGES);
            state.facts(stmt).is_small_transaction(written.saturating_add(dirty))
        }
    })
}

/// Classifies a statement of an early transaction. `written` is as above. Needs the connection's mutex.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_classify_early(
    state: &Statements,
    stmt: Statement,
    written: u32,
    has_extensions: bool,
) -> EarlyStatement {
    or_default(|| {
        // SAFETY: the glue passes a statement of this connection.
        unsafe {
            let (sql, has_columns) = (text_of(stmt).to_bytes(), ffi::sqlite3_column_count(stmt) > 0);
            // The function of an extension could read any table.
            if text::is_blind_write(sql, has_columns) && !(has_columns && has_extensions) {
                EarlyStatement::Write
            } else if text::works_on_rows(text::from_verb(sql)) {
                EarlyStatement::Query
            } else if text::controls_transaction(sql) && glue_statements_is_small_transaction(state, stmt, written) {
                EarlyStatement::Control
            } else {
                EarlyStatement::Other
            }
        }
    })
}

/// The statement is certain to write only to temporary or attached databases.
#[unsafe(no_mangle)]
unsafe extern "C" fn glue_statements_writes_only_own(state: &Statements, stmt: Statement) -> bool {
    or_default(|| {
        // SAFETY: the glue passes a statement of this connection.
        let sql = unsafe { text_of(stmt) };
        // Many PRAGMAs take effect when they are compiled.
        if sql.count_bytes() > LONGEST_EXAMINED || text::begins_with(sql.to_bytes(), b"PRAGMA") {
            return false;
        }
        // SAFETY: as above.
        unsafe { state.conn.writes_only_own(stmt) }
    })
}

/// The last failure on the connection was a pattern of LIKE or GLOB beyond the limit.
#[unsafe(no_mangle)]
extern "C" fn glue_statements_pattern_was_long(state: &mut Statements) -> bool {
    or_fail_node(|| state.conn.pattern_was_long())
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
        };
        // SQLite checks its schema before it reports a missing table. A query that runs would also fix the snapshot of a
        // transaction that has not read yet.
        // SAFETY: the new statement is NULL or valid.
        unsafe { ffi::sqlite3_finalize(conn.prepare(c"SELECT 1 FROM main.sqlite_missing")) };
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
pub(super) unsafe extern "C" fn glue_judge_action(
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
